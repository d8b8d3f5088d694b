//! Copies of the statements in spec/fence.sql, which explains them.

/// Creates the `plumeria_fences` table, unless the connection can already see one.
pub const CREATE_TABLE: &str = "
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
END $$";
#[cfg(feature = "sqlx")]
pub(super) const CREATE_IN_SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS {schema}.plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))";
pub(super) const RAISE: &str = "
INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES ($1, $2, $3, $4)
ON CONFLICT (name, slot) DO UPDATE SET seen = GREATEST(f.seen, excluded.seen),
    written = GREATEST(f.written, excluded.written)
RETURNING name, seen, written, CAST(txid_current() AS TEXT) AS mark";
pub(super) const CHECK: &str = "SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark";
pub(super) const EXAMINE: &str = "
SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark, COUNT(*) AS activity
FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384
    AND mode <> 'SIReadLock' AND NOT EXISTS (SELECT FROM pg_catalog.pg_class AS c
        WHERE c.oid = relation AND (c.relkind IN ('i', 'I')
            OR c.relname = 'plumeria_fences' AND mode = 'RowExclusiveLock'))";
