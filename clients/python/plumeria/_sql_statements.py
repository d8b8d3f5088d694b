"""Copies of the statements in spec/fence.sql, which explains them."""

POSTGRESQL_CREATE = """\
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
END $$"""

POSTGRESQL_CREATE_IN_SCHEMA = """\
CREATE TABLE IF NOT EXISTS {schema}.plumeria_fences (
    name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))"""

POSTGRESQL_RAISE = """\
INSERT INTO plumeria_fences AS f (name, slot, seen, written)
VALUES (:name, :slot, :token, :written)
ON CONFLICT (name, slot) DO UPDATE SET seen = GREATEST(f.seen, excluded.seen),
    written = GREATEST(f.written, excluded.written)
RETURNING name, seen, written, CAST(txid_current() AS TEXT) AS mark"""

POSTGRESQL_CHECK = "SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark"

POSTGRESQL_EXAMINE = """\
SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark, COUNT(*) AS activity
FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384
    AND mode <> 'SIReadLock' AND NOT EXISTS (SELECT FROM pg_catalog.pg_class AS c
        WHERE c.oid = relation AND (c.relkind IN ('i', 'I')
            OR c.relname = 'plumeria_fences' AND mode = 'RowExclusiveLock'))"""

MYSQL_FIND = """\
SELECT COUNT(*) AS found FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = 'plumeria_fences'"""

MYSQL_CREATE = """\
CREATE TABLE IF NOT EXISTS plumeria_fences (
    name VARBINARY(255) NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, uses BIGINT NOT NULL,
    PRIMARY KEY (name, slot)) ENGINE=InnoDB"""

MYSQL_OUTERMOST = """\
SET /*!50720 @@transaction_read_only = @@transaction_read_only */
    /*M! @@tx_read_only = @@tx_read_only */"""

MYSQL_ACTIVITY = "SHOW SESSION STATUS LIKE 'Questions'"

MYSQL_LOCK = """\
INSERT INTO plumeria_fences (name, slot, seen, written, uses)
VALUES (:name, :slot, 0, 0, 0)
ON DUPLICATE KEY UPDATE slot = slot"""

MYSQL_READ = """\
SELECT name, seen, written, uses, @@autocommit AS autocommit,
    (SELECT COUNT(*) FROM information_schema.tables WHERE engine = 'InnoDB'
        AND table_schema = DATABASE() AND table_name = 'plumeria_fences') AS is_innodb
FROM plumeria_fences WHERE name = :name AND slot = :slot"""

MYSQL_RAISE = """\
UPDATE plumeria_fences SET seen = GREATEST(seen, :token),
    written = GREATEST(written, :written), uses = uses + 1
WHERE name = :name AND slot = :slot AND uses = :uses"""

SAVEPOINT_MARK = "SAVEPOINT plumeria_fenced"

SAVEPOINT_CHECK = "RELEASE SAVEPOINT plumeria_fenced"

SQLITE_CREATE = """\
CREATE TABLE IF NOT EXISTS plumeria_fences (
    name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))"""

SQLITE_RAISE = """\
INSERT INTO plumeria_fences AS f (name, slot, seen, written)
VALUES (:name, :slot, :token, :written)
ON CONFLICT (name, slot) DO UPDATE SET seen = MAX(f.seen, excluded.seen),
    written = MAX(f.written, excluded.written)"""

SQLITE_READ = """\
SELECT name, seen, written FROM plumeria_fences WHERE name = :name AND slot = :slot"""
