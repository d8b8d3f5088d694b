// The highest supported version of each library whose internals an adapter uses. docs/reference/fences.md lists them.
//
// The libraries do not report their versions, so each adapter checks for the internals that it needs.
'use strict';

const { check } = require('./arguments.js');
const { UnsafeTransactionError } = require('./sql-errors.js');

const HIGHEST = {
  pg: '8',
  mysql2: '3',
  'postgres.js': '4',
  Knex: '3',
  Drizzle: '0.45',
  Kysely: '0.29',
  Prisma: '7',
  Sequelize: '6',
  TypeORM: '1',
};

/**
 * Throws unless the library has the internals that its adapter needs to reject late statements.
 * @param {keyof typeof HIGHEST} library
 * @param {unknown} hasInternals
 */
function requireInternals(library, hasInternals) {
  if (hasInternals) return;
  const mistake = library === 'postgres.js' ? 'Bun.SQL is not supported' : 'pass the client without any wrapper or extension that replaces its transactions';
  throw new UnsafeTransactionError(
    'the fence cannot guard the statements of this database client, so a failed callback could still commit; ' +
      `use ${library} up to version ${HIGHEST[library]} (${mistake})`,
  );
}

/**
 * Throws unless an adapter has recognized the client. A newer version of a library can look like an unknown one.
 * @param {unknown} db
 * @param {unknown} isRecognized
 */
function requireSupported(db, isRecognized) {
  if (isRecognized) return;
  const libraries = Object.entries(HIGHEST).map(([library, version]) => `${library} up to version ${version}`);
  const expected =
    `an Adapter, or a client from better-sqlite3, ${libraries.join(', ')} ` +
    '(Knex and Drizzle must use pg, mysql2 or better-sqlite3; for TypeORM, pass the DataSource)';
  check('db', db, [expected, () => false]);
}

module.exports = { requireInternals, requireSupported };
