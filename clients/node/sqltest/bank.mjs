// The Express application of tests/fencing/test_applications.py.

import express from 'express';
import pg from 'pg';
import { connect } from '../index.js';
import { fenced } from '../sql.js';

const locks = await connect({ lease: Number(process.env.LEASE_SECONDS) * 1000 });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL }).on('error', console.error);

express()
  .post('/deposits/:id', async (request, response) => {
    await locks.request('accounts/7', async (lock) => {
      const { rows } = await fenced(pool, lock, (tx) => tx.query('SELECT balance FROM accounts WHERE id = 7'));
      await fenced(pool, lock, async (tx) => {
        const { rowCount } = await tx.query('INSERT INTO deposits VALUES ($1) ON CONFLICT DO NOTHING', [request.params.id]);
        if (rowCount) await tx.query('UPDATE accounts SET balance = $1 WHERE id = 7', [Number(rows[0].balance) + 1]);
      });
    });
    response.end();
  })
  .listen(Number(process.env.PORT), '127.0.0.1');
