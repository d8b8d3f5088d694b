//! The sqlx adapter.

use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool, PgTransaction, Row};

use super::statements::CREATE_IN_SCHEMA;
use super::{Adapter, CREATE_TABLE, Fenceable, transact};
use crate::Error;

/// Like [`fenced_by`](super::fenced_by), but for an sqlx pool. Requires the `sqlx` feature.
///
/// # Errors
/// See [`fenced_by`](super::fenced_by).
pub async fn fenced<T, E: From<Error> + From<sqlx::Error>>(
    pool: &PgPool,
    held: &impl Fenceable,
    work: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
) -> Result<T, E> {
    fenced_with(pool, held, "BEGIN", work).await
}

/// Like [`fenced`], but begins with the given statement, such as `BEGIN ISOLATION LEVEL SERIALIZABLE`.
///
/// # Errors
/// See [`fenced`].
pub async fn fenced_with<T, E: From<Error> + From<sqlx::Error>>(
    pool: &PgPool,
    held: &impl Fenceable,
    begin: &'static str,
    work: impl AsyncFnOnce(&mut PgConnection) -> Result<T, E>,
) -> Result<T, E> {
    transact(&Sqlx { pool: pool.clone(), begin }, true, held, |transaction| &mut **transaction, work).await
}

struct Sqlx {
    pool: PgPool,
    begin: &'static str,
}

impl Adapter for Sqlx {
    type Transaction = PgTransaction<'static>;
    type Error = sqlx::Error;

    async fn begin(&self) -> sqlx::Result<Self::Transaction> {
        self.pool.begin_with(self.begin).await
    }

    async fn value(&self, transaction: &mut Self::Transaction, statement: String) -> sqlx::Result<Option<String>> {
        transaction.fetch_one(AssertSqlSafe(statement)).await?.try_get(0)
    }

    async fn commit(&self, transaction: Self::Transaction) -> sqlx::Result<()> {
        transaction.commit().await
    }

    fn sqlstate(error: &sqlx::Error) -> Option<String> {
        error.as_database_error()?.code().map(Into::into)
    }

    /// Clones of a pool share its options.
    fn identity(&self) -> usize {
        std::ptr::from_ref(self.pool.options()).addr()
    }
}

/// Creates the `plumeria_fences` table, unless the pool's connections can already see one.
///
/// # Errors
/// Fails on a database error, or if the table exists in a schema outside the connections' search path.
pub async fn create_table(pool: &PgPool) -> Result<(), sqlx::Error> {
    pool.execute(CREATE_TABLE).await.map(drop)
}

/// Creates a separate fence table for a tenant with its own schema and data.
///
/// # Errors
/// Fails on a database error, or if the name contains a quote, a backslash or `$`.
pub async fn create_table_in(pool: &PgPool, schema: &str) -> Result<(), sqlx::Error> {
    if schema.contains(['"', '\'', '\\', '$']) {
        let message = format!("the schema name must not contain quotes, backslashes or $, but is {schema:?}");
        return Err(sqlx::Error::InvalidArgument(message));
    }
    // IF NOT EXISTS on its own needs the CREATE privilege, and fails if two workers race.
    let create = format!(
        "DO $$ BEGIN IF to_regclass('{{schema}}.plumeria_fences') IS NOT NULL THEN RETURN; END IF;
        {CREATE_IN_SCHEMA};
        EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$"
    );
    pool.execute(AssertSqlSafe(create.replace("{schema}", &format!("\"{schema}\"")))).await.map(drop)
}
