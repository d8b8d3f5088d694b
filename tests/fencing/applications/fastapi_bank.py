"""A worker for test_applications.py, in FastAPI with a pool of asyncpg."""

import contextlib
import os
from collections.abc import AsyncIterator

import asyncpg
import uvicorn
from fastapi import FastAPI

import plumeria
from plumeria.sql import create_table_async, fenced


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with (
        plumeria.AsyncClient(lease=int(os.environ["LEASE_SECONDS"])) as app.state.locks,
        asyncpg.create_pool(os.environ["DATABASE_URL"]) as app.state.pool,
    ):
        async with app.state.pool.acquire() as db:
            await create_table_async(db)
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/deposits/{number}")
async def deposit(number: int) -> None:
    record = "INSERT INTO deposits VALUES ($1) ON CONFLICT DO NOTHING RETURNING true"
    async with (
        app.state.locks.lock("accounts/7", timeout=20) as held,
        app.state.pool.acquire() as db,
    ):
        async with fenced(db, held):
            balance = await db.fetchval("SELECT balance FROM accounts WHERE id = 7")
        async with fenced(db, held):
            if await db.fetchval(record, number):
                await db.execute(
                    "UPDATE accounts SET balance = $1 WHERE id = 7", balance + 1
                )


if __name__ == "__main__":
    uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), access_log=False)
