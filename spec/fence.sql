-- The statements of the SQL fence. Each library has a copy, which tests/fencing/test_source.py compares with this file.
--
-- The table has one row for each lock (slot -1) and for each slot of a semaphore. Each holder raises `seen` to its
-- token. A writer also raises `written`, and a shared holder passes 0 for it. A writer needs a token of at least
-- `seen`, and a shared holder one of at least `written`. The row stays locked until the transaction ends.
--
-- A fenced transaction has these steps:
--
-- 1. Read the tokens, refuse an invalid lock and the token 0, and sort the rows by the name's UTF-8 bytes,
--    and then by slot. Holders that lock their rows in one order cannot deadlock in the fence.
-- 2. Begin the outermost transaction, and make an ORM forget the objects that it has loaded.
-- 3. Raise each row, and refuse a token that is too small. Then check the locks again, because a later holder
--    can have passed the fence in a transaction that rolled back.
--    If the database reports a conflict in this step, roll back and begin again, for at most 100 attempts.
--    A conflict is SQLSTATE 40001 or 40P01, or in MySQL error 1020 or 1213.
-- 4. Mark the transaction, run the application's code, and check the mark.
-- 5. Commit, also if the code only read. Roll back after any failure.
--
-- An examination reports a block that has added nothing to the activity of its transaction. In PostgreSQL, `examine`
-- replaces `check`, and the fence's own activity is 0. In MySQL, read the activity after setting the mark and after
-- checking it. A strict client examines each block. Otherwise the library examines the first 100 blocks of its process
-- and then every 101st, because these statements are slow on a busy server. SQLite needs no examination, because no
-- other connection can write during the block. Neither do a revoke hook and a use that allows `no-table`.
--
-- A line with "name:" begins a statement, and lists its parameters.

-- name: postgresql.create
-- The advisory lock orders two roles that would each create a table in their own schema. Its key spells "plumeria".
-- Above READ COMMITTED, the snapshot is older than that lock, so such a race can still create two tables.
DO $$ DECLARE other TEXT; BEGIN
    IF to_regclass('plumeria_fences') IS NOT NULL THEN RETURN; END IF;
    PERFORM pg_advisory_xact_lock(8100978942446561633);
    SELECT CAST(relnamespace AS regnamespace) INTO other FROM pg_catalog.pg_class
        WHERE relname = 'plumeria_fences' AND relpersistence <> 't';
    IF other IS NULL THEN
        CREATE TABLE plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
            seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot));
    ELSIF to_regclass('plumeria_fences') IS NULL THEN
        RAISE EXCEPTION USING MESSAGE = 'plumeria_fences exists in the schema ' || other
            || ', and all holders must use one table. Grant access to it, and add '
            || 'its schema to search_path. For a tenant with separate data, name '
            || 'the schema when you create the table';
    END IF;
EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
END $$;

-- name: postgresql.create_in_schema
-- The library replaces {schema} with a quoted identifier.
CREATE TABLE IF NOT EXISTS {schema}.plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot));

-- name: postgresql.raise (name, slot, token, written)
-- A separate SELECT could scan the table, so that serializable transactions under different locks would conflict.
-- The mark is the id of the transaction.
--
-- To raise several rows, a library repeats the parameters in VALUES, for at most 64 rows. The invariant is that this
-- locks the same rows in the same order, and judges each token by the same values, as one statement per row would:
--
-- - PostgreSQL inserts and returns a VALUES list in the order given. The statement must not sort or group, because
--   the database's collation can differ from the clients' order.
-- - A statement can change a row only once, so a second token for a row begins the next statement.
-- - Each token is judged by the returned row at its position, which must have its name. Another name or number of
--   rows, or SQLSTATE 21000, means that the table treats different names as equal.
--
-- An adapter in Go or Rust reads only one row, so these libraries aggregate the result.
INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES (?, ?, ?, ?)
ON CONFLICT (name, slot) DO UPDATE SET seen = GREATEST(f.seen, excluded.seen),
    written = GREATEST(f.written, excluded.written)
RETURNING name, seen, written, CAST(txid_current() AS TEXT) AS mark;

-- name: postgresql.check
-- It returns another mark or NULL in another transaction, and fails with SQLSTATE 25P02 in an aborted one.
SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark;

-- name: postgresql.examine
-- Like postgresql.check, and counts the transaction's locks other than the fence's own. A statement locks each table
-- that it uses, and the objects of users have ids from 16384. A predicate lock can belong to an earlier transaction.
SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark, COUNT(*) AS activity
FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384
    AND mode <> 'SIReadLock' AND NOT EXISTS (SELECT FROM pg_catalog.pg_class AS c
        WHERE c.oid = relation AND (c.relkind IN ('i', 'I')
            OR c.relname = 'plumeria_fences' AND mode = 'RowExclusiveLock'));

-- name: mysql.find
-- CREATE fails with error 1142 for lack of the privilege, even if the table exists. This tells whether it exists.
-- It must not run otherwise, because it can begin a transaction.
SELECT COUNT(*) AS found FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = 'plumeria_fences';

-- name: mysql.create
-- MySQL compares text without regard to case, accents or trailing spaces.
CREATE TABLE IF NOT EXISTS plumeria_fences (name VARBINARY(255) NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, uses BIGINT NOT NULL, PRIMARY KEY (name, slot)) ENGINE=InnoDB;

-- name: mysql.outermost
-- BEGIN would commit an open transaction. This fails in one with error 1568, and leaves it open. It keeps the
-- session's access mode. MySQL runs only the first comment, and MariaDB only the second.
SET /*!50720 @@transaction_read_only = @@transaction_read_only */ /*M! @@tx_read_only = @@tx_read_only */;

-- name: mysql.lock (name, slot)
-- It runs for all rows before the first SELECT makes a snapshot. It must not change a row, because a transaction
-- sees its own changes in any snapshot.
INSERT INTO plumeria_fences (name, slot, seen, written, uses) VALUES (?, ?, 0, 0, 0)
ON DUPLICATE KEY UPDATE slot = slot;

-- name: mysql.read (name, slot)
SELECT name, seen, written, uses, @@autocommit AS autocommit,
    (SELECT COUNT(*) FROM information_schema.tables WHERE engine = 'InnoDB'
        AND table_schema = DATABASE() AND table_name = 'plumeria_fences') AS is_innodb
FROM plumeria_fences WHERE name = ? AND slot = ?;

-- name: mysql.raise (token, written, name, slot, uses)
-- An UPDATE reads the newest row. So it changes no row if the snapshot lacks an earlier fenced transaction.
UPDATE plumeria_fences SET seen = GREATEST(seen, ?), written = GREATEST(written, ?), uses = uses + 1
WHERE name = ? AND slot = ? AND uses = ?;

-- name: mysql.mark
SAVEPOINT plumeria_fenced;

-- name: mysql.check
-- It fails with error 1305 if the transaction has ended.
RELEASE SAVEPOINT plumeria_fenced;

-- name: mysql.activity
-- The check of the mark and this statement add 2.
SHOW SESSION STATUS LIKE 'Questions';

-- name: sqlite.create
CREATE TABLE IF NOT EXISTS plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot));

-- name: sqlite.raise (name, slot, token, written)
-- RETURNING would need SQLite 3.35.
INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES (?, ?, ?, ?)
ON CONFLICT (name, slot) DO UPDATE SET seen = MAX(f.seen, excluded.seen), written = MAX(f.written, excluded.written);

-- name: sqlite.read (name, slot)
SELECT name, seen, written FROM plumeria_fences WHERE name = ? AND slot = ?;

-- name: sqlite.mark
SAVEPOINT plumeria_fenced;

-- name: sqlite.check
-- It fails with "no such savepoint" if the transaction has ended.
RELEASE SAVEPOINT plumeria_fenced;
