//! Fenced transactions in PostgreSQL, with sqlx. This module needs the feature `sqlx`.
//!
//! The database refuses a holder whose lock has passed to another client. The libraries of all languages
//! share its table `plumeria_fences`.

use futures::FutureExt;
use futures::future::BoxFuture;
use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool, Row};

use crate::engine::Held;
use crate::{Error, ErrorKind, Form, Guard, GuardSet, Mode, Revocation};
use sealed::{Claim, Claims};

/// Runs `work` in a new transaction that no earlier holder of the lock can follow.
///
/// The transaction commits if `work` succeeds, also if it only read. It rolls back after an error, a panic
/// or the drop of the future. Do not use values that a failed transaction has read. Only the statements on
/// the connection that `work` gets are fenced. If the guard is suspended, the call confirms it first.
///
/// # Errors
/// The error of `work` or of the database, or an [`Error`] of one of these kinds:
///
/// - [`ErrorKind::Lost`]: the lock is invalid.
/// - [`ErrorKind::Invalid`]: `work` has ended the transaction or ignored a failed statement, the call is
///   inside another one on this pool, or the table has a wrong definition.
/// - [`ErrorKind::Other`]: the fence has a greater token than a valid lock. An operator must act.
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
    let claims = held.claims();
    held.confirm_step().await?;
    if claims.iter().any(|claim| claim.token == 0) {
        return Err(Error::new(ErrorKind::Lost, "the token 0 belongs to no grant").into());
    }
    // The clones of a pool share its options.
    let identity = std::ptr::from_ref(pool.options()).addr();
    let mut open = OPEN_POOLS.try_with(Vec::clone).unwrap_or_default();
    if open.contains(&identity) {
        return Err(Error::invalid(ENCLOSED).into());
    }
    open.push(identity);

    let (mut transaction, mark) = loop {
        // Its drop rolls back.
        let mut transaction = pool.begin_with(begin).await?;
        let mut mark = String::new();
        for claim in &claims {
            let row = transaction.fetch_one(raise(claim)).await?;
            if row.try_get::<&str, _>("name")? != claim.name {
                return Err(Error::invalid(WRONG_TABLE).into());
            }
            let greatest = row.try_get(if claim.is_reader { "written" } else { "seen" })?;
            if greatest > claim.token {
                return Err(refusal(held, claim, greatest).into());
            }
            mark = row.try_get("mark")?;
        }
        // A later holder can have passed the fence in a transaction that rolled back.
        if let Some(confirmed) = held.confirm_step().now_or_never() {
            confirmed?;
            break (transaction, mark);
        }
        transaction.rollback().await?;
        held.confirm_step().await?;
    };

    let result = OPEN_POOLS.scope(open, work(&mut transaction)).await?;
    let row = match transaction.fetch_one(CHECK).await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(IN_FAILED_TRANSACTION) => {
            return Err(Error::invalid(ABORTED).into());
        }
        row => row?,
    };
    if row.try_get::<Option<String>, _>("mark")? != Some(mark) {
        return Err(Error::invalid(ENDED).into());
    }
    transaction.commit().await?;
    Ok(result)
}

/// Creates the table `plumeria_fences`, unless the pool's connections see one.
///
/// # Errors
/// The database fails, or has the table in a schema that the connections do not search.
pub async fn create_table(pool: &PgPool) -> Result<(), sqlx::Error> {
    pool.execute(CREATE).await.map(drop)
}

/// Creates a further table for a tenant that has its own schema and data.
///
/// # Errors
/// The database fails, or the name contains a quote, a backslash or `$`.
pub async fn create_table_in(pool: &PgPool, schema: &str) -> Result<(), sqlx::Error> {
    if schema.contains(['"', '\'', '\\', '$']) {
        let message = "the name of a schema must not contain a quote, a backslash or $";
        return Err(sqlx::Error::InvalidArgument(message.to_owned()));
    }
    // IF NOT EXISTS alone needs the privilege CREATE, and fails in a race of two workers.
    let create = format!(
        "DO $$ BEGIN IF to_regclass('{{schema}}.plumeria_fences') IS NOT NULL THEN RETURN; END IF;
        {CREATE_IN_SCHEMA};
        EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$"
    );
    pool.execute(AssertSqlSafe(create.replace("{schema}", &format!("\"{schema}\"")))).await.map(drop)
}

/// A [`Guard`], a [`GuardSet`], or the [`Revocation`] that a revoke hook gets.
pub trait Fenceable: Claims {}

impl<F: Form> Fenceable for Guard<F> {}
impl<F: Form> Fenceable for GuardSet<F> {}
impl Fenceable for Revocation {}

#[allow(unreachable_pub, reason = "it seals a public trait")]
mod sealed {
    /// What a holder presents for one row of the table.
    pub struct Claim {
        pub name: String,
        pub slot: i32,
        pub token: i64,
        pub is_reader: bool,
    }

    pub trait Claims: Sync {
        /// The order of the names keeps two sets from deadlocking.
        fn claims(&self) -> Vec<Claim>;

        fn check(&self) -> Result<(), crate::Error>;

        /// Waits while the holder is suspended.
        fn confirm_step(&self) -> futures::future::BoxFuture<'_, Result<(), crate::Error>> {
            Box::pin(std::future::ready(self.check()))
        }
    }
}

fn claim(name: &str, slot: Option<u32>, token: u64, mode: Mode) -> Claim {
    Claim {
        name: name.to_owned(),
        slot: slot.map_or(LOCK_SLOT, u32::cast_signed),
        token: token.cast_signed(),
        is_reader: slot.is_none() && mode == Mode::Shared,
    }
}

impl<F: Form> Claims for Guard<F> {
    fn claims(&self) -> Vec<Claim> {
        vec![claim(self.name(), self.slot(), self.token(), self.mode())]
    }

    fn check(&self) -> Result<(), Error> {
        Guard::check(self)
    }

    fn confirm_step(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.confirm_with(Held::confirm_step).boxed()
    }
}

impl<F: Form> Claims for GuardSet<F> {
    fn claims(&self) -> Vec<Claim> {
        self.iter().flat_map(Claims::claims).collect()
    }

    fn check(&self) -> Result<(), Error> {
        GuardSet::check(self)
    }

    fn confirm_step(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            for guard in self.iter() {
                guard.confirm_step().await?;
            }
            Ok(())
        })
    }
}

impl Claims for Revocation {
    fn claims(&self) -> Vec<Claim> {
        vec![claim(self.name.as_str(), None, self.token.0, self.from)]
    }

    fn check(&self) -> Result<(), Error> {
        if self.valid_for().is_zero() {
            return Err(Error::new(ErrorKind::Lost, "the lock of this revoke hook is lost").about(&self.name));
        }
        Ok(())
    }
}

/// A statement without parameters needs no preparation. So it takes one round trip, and passes any PgBouncer.
fn raise(Claim { name, slot, token, is_reader }: &Claim) -> AssertSqlSafe<String> {
    let hex = name.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    let written = if *is_reader { 0 } else { *token };
    let values = format!("convert_from(decode('{hex}', 'hex'), 'UTF8'), {slot}, {token}, {written}");
    AssertSqlSafe(RAISE.replace("$1, $2, $3, $4", &values))
}

/// A lock that is valid after the refusal was valid at the refusal.
fn refusal(held: &impl Claims, Claim { name, token, .. }: &Claim, greatest: i64) -> Error {
    if let Err(loss) = held.check() {
        let message = format!("{loss}; the fence has token {greatest}, and this lock had token {token}");
        return loss.with_message(message);
    }
    let message = format!(
        "'{name}': the fence has token {greatest}, but this lock is valid and has token {token}. If the lock cluster \
         lost its data, replace it with 'lock-server restore --token-floor N', where N is the greatest value of \
         plumeria_fences.seen. Other causes: two clusters use this table, or an operator has just run \
         'lockctl force-release --now'"
    );
    Error::new(ErrorKind::Other, message)
}

tokio::task_local! {
    /// Pools of the enclosing calls. A nested call could wait forever for the row that its caller has locked.
    static OPEN_POOLS: Vec<usize>;
}

/// Whether the calling task runs the work of a fenced transaction.
pub(crate) fn is_open() -> bool {
    OPEN_POOLS.try_with(|_| ()).is_ok()
}

/// Slot in the row of a lock. A semaphore of the same name has the slots from 0.
const LOCK_SLOT: i32 = -1;
const IN_FAILED_TRANSACTION: &str = "25P02";

const ENCLOSED: &str =
    "a transaction is already open, and the fenced transaction must be the outermost one; use the open one instead";
const ENDED: &str = "the fenced transaction ended inside its block, so the statements after that point had no fence \
    and may have been committed; remove the commit or rollback from the block";
const ABORTED: &str = "a statement failed inside the fenced transaction, so nothing was committed; let the error \
    leave the block, or put the statement into a savepoint";
const WRONG_TABLE: &str =
    "the table plumeria_fences must keep names apart byte by byte; create_table has the right definition";

// Copies of the statements in spec/fence.sql, which explains them.
const CREATE: &str = "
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
const CREATE_IN_SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS {schema}.plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))";
const RAISE: &str = "
INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES ($1, $2, $3, $4)
ON CONFLICT (name, slot) DO UPDATE SET seen = GREATEST(f.seen, excluded.seen),
    written = GREATEST(f.written, excluded.written)
RETURNING name, seen, written, CAST(txid_current() AS TEXT) AS mark";
const CHECK: &str = "SELECT CAST(txid_current_if_assigned() AS TEXT) AS mark";
