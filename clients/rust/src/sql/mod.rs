//! Fenced transactions for PostgreSQL. The `sqlx` feature provides `fenced`; other drivers need an [`Adapter`].
//!
//! The database rejects a holder whose lock has passed to another client. The libraries for all languages share the
//! `plumeria_fences` table.
//!
//! That table is the *fence*: it has one row per lock or permit slot, storing the highest fencing tokens seen. A
//! *presentation* is the token a holder presents for a row, which then stays locked until the transaction ends. The
//! *tag* is the database's transaction ID, as returned by `CHECK`. See `spec/fence.sql` for the statements.

mod examination;
mod holders;
mod statements;
#[cfg(feature = "sqlx")]
mod with_sqlx;

use futures::FutureExt;

use crate::{Error, ErrorKind};
pub(crate) use examination::Examination;
pub use holders::Fenceable;
use holders::sealed::{Presentation, Presenter};
pub use statements::CREATE_TABLE;
use statements::{CHECK, EXAMINE, RAISE};
#[cfg(feature = "sqlx")]
pub use with_sqlx::{create_table, create_table_in, fenced, fenced_with};

/// Connects the fence to a PostgreSQL driver.
pub trait Adapter: Sync {
    /// An open transaction. Dropping it must roll it back, without waiting for the connection's next use.
    type Transaction: Send;
    /// The driver's error type.
    type Error: Send;

    /// Begins the outermost transaction.
    fn begin(&self) -> impl Future<Output = Result<Self::Transaction, Self::Error>> + Send;

    /// Runs a parameterless statement that returns one row with a single, nullable text column.
    fn value(
        &self,
        transaction: &mut Self::Transaction,
        statement: String,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;

    /// Commits the transaction.
    fn commit(&self, transaction: Self::Transaction) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the error's SQLSTATE code.
    fn sqlstate(error: &Self::Error) -> Option<String>;

    /// Identifies the pool, so that nested calls can be rejected. Defaults to the adapter's address.
    fn identity(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

/// Runs `work` in a new transaction, fenced so that no earlier holder of the lock can commit after it.
///
/// The transaction commits if `work` succeeds, even if it only reads. It rolls back on an error or panic, or if the
/// future is dropped; do not use values read by a failed transaction. Only statements on the transaction passed to
/// `work` are fenced. A suspended guard is confirmed first.
///
/// # Errors
/// Returns an error from `work` or the database, or an [`Error`] of one of these kinds:
///
/// - [`ErrorKind::Lost`]: the lock is invalid.
/// - [`ErrorKind::Invalid`]: `work` ended the transaction or ignored a failed statement, the call is nested in another
///   on the same pool, or the table or adapter is faulty. A [strict](crate::Builder::strict) client also returns this
///   if `work` never used the transaction.
/// - [`ErrorKind::Other`]: the lock is valid, but the fence has a higher token. An operator must intervene.
pub async fn fenced_by<A: Adapter, T, E: From<Error> + From<A::Error>>(
    adapter: &A,
    held: &impl Fenceable,
    work: impl AsyncFnOnce(&mut A::Transaction) -> Result<T, E>,
) -> Result<T, E> {
    transact(adapter, false, held, |transaction| transaction, work).await
}

/// Passes the fence, runs `work` and commits, as [`fenced_by`] describes. Each early return drops the transaction,
/// which rolls it back. `is_trusted` is true for this crate's own adapter.
///
/// `lend` selects the argument to pass to `work`. If `work` were wrapped in an async closure instead, callers could not
/// spawn the future.
async fn transact<A: Adapter, C, T, E: From<Error> + From<A::Error>>(
    adapter: &A,
    is_trusted: bool,
    held: &impl Fenceable,
    lend: fn(&mut A::Transaction) -> &mut C,
    work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
) -> Result<T, E> {
    let presentations = held.presentations();
    // This fails if the lock is lost, and waits while it is suspended during an outage (C14).
    held.confirm_step().await?;
    // A guard can report token 0 if its token is first read after its release.
    if presentations.iter().any(|presentation| presentation.token == 0) {
        return Err(Error::new(ErrorKind::Lost, TOKEN_ZERO).into());
    }

    // A nested call on the same pool could wait forever for the row that its caller has locked.
    let mut open = OPEN_POOLS.try_with(Vec::clone).unwrap_or_default();
    if open.contains(&adapter.identity()) {
        return Err(Error::invalid(ENCLOSED).into());
    }
    open.push(adapter.identity());

    let (mut transaction, tag) = begin_fenced::<A, E>(adapter, held, &presentations).await?;
    if !is_trusted {
        // If a faulty adapter runs each statement in its own transaction, the rows are already unlocked.
        let current_tag = adapter.value(&mut transaction, CHECK.to_owned()).await?;
        if current_tag.as_ref() != Some(&tag) {
            return Err(Error::invalid(NO_TRANSACTION).into());
        }
    }

    // Work that uses another connection by mistake is not fenced, and adds no activity to this transaction. Reading the
    // activity is slow on a busy server, so only a sample of the calls to `work` is examined. A strict client, which is
    // meant for tests, examines all of them. An acquisition that allows `Warning::NoTable` is never examined.
    let examination = held.examination();
    let is_examined = examination.should_examine_next();

    let result = OPEN_POOLS.scope(open, work(lend(&mut transaction))).await?;

    let check = if is_examined {
        // An adapter reads only one column.
        format!("SELECT mark || ' ' || activity FROM ({EXAMINE}) AS examined")
    } else {
        CHECK.to_owned()
    };
    if check_still_open::<A, E>(adapter, &mut transaction, &tag, check).await? == "0" {
        // This is an error for a strict client, and otherwise a warning.
        examination.report(&presentations[0].name)?;
    }
    adapter.commit(transaction).await?;
    Ok(result)
}

/// Begins a transaction and passes the fence with a valid lock. Returns the transaction and its tag.
///
/// Retries after a conflict with another transaction, and after an outage has suspended the lock.
async fn begin_fenced<A: Adapter, E: From<Error> + From<A::Error>>(
    adapter: &A,
    held: &impl Presenter,
    presentations: &[Presentation],
) -> Result<(A::Transaction, String), E> {
    let mut conflicts = 0;
    loop {
        let mut transaction = adapter.begin().await?;
        match present(adapter, &mut transaction, held, presentations).await {
            Ok(Ok(tag)) => {
                // A later holder may have passed the fence in a transaction that rolled back, so the lock needs another
                // check. That check completes immediately unless the lock is suspended.
                if let Some(confirmed) = held.confirm_step().now_or_never() {
                    confirmed?;
                    return Ok((transaction, tag));
                }
            }
            Ok(Err(refusal)) => return Err(refusal.into()),
            Err(error) if has_sqlstate::<A>(&error, &CONFLICTS) && conflicts + 1 < ATTEMPTS_MAX => conflicts += 1,
            Err(error) => {
                if has_sqlstate::<A>(&error, &[UNDEFINED_TABLE]) {
                    tracing::warn!(target: "plumeria", "{NO_TABLE}");
                }
                return Err(error.into());
            }
        }

        // Roll back first, so that no row stays locked while waiting for a suspended lock.
        drop(transaction);
        held.confirm_step().await?;
    }
}

/// Checks that the work has neither ended the transaction with this tag, nor ignored a statement that aborted it.
/// Returns the word that follows the tag in the result of `check`, if any.
async fn check_still_open<A: Adapter, E: From<Error> + From<A::Error>>(
    adapter: &A,
    transaction: &mut A::Transaction,
    tag: &str,
    check: String,
) -> Result<String, E> {
    match adapter.value(transaction, check).await {
        Ok(text) => {
            let text = text.unwrap_or_default();
            let (current_tag, rest) = text.split_once(' ').unwrap_or((&text, ""));
            if current_tag == tag { Ok(rest.to_owned()) } else { Err(Error::invalid(ENDED).into()) }
        }
        Err(error) if has_sqlstate::<A>(&error, &[IN_FAILED_TRANSACTION]) => Err(Error::invalid(ABORTED).into()),
        Err(error) => Err(error.into()),
    }
}

/// Locks each presentation's row, and raises it to the presentation's token. The outer error comes from the database.
/// The inner result is the transaction's tag, or the fence's rejection.
async fn present<A: Adapter>(
    adapter: &A,
    transaction: &mut A::Transaction,
    held: &impl Presenter,
    presentations: &[Presentation],
) -> Result<Result<String, Error>, A::Error> {
    match adapter.value(transaction, raise_statement(presentations)).await {
        Ok(rows) => Ok(check_rows(held, presentations, &rows.unwrap_or_default())),
        Err(error) if has_sqlstate::<A>(&error, &[CARDINALITY_VIOLATION]) => Ok(Err(Error::invalid(WRONG_TABLE))),
        Err(error) => Err(error),
    }
}

/// The statement that raises all rows. The names in a set are distinct, so no row changes twice. It returns one line
/// for each row, which is unambiguous because names have no control characters.
///
/// A statement without parameters does not need to be prepared, so it takes one round trip and works with any
/// PgBouncer.
fn raise_statement(presentations: &[Presentation]) -> String {
    let rows = presentations.iter().map(|Presentation { name, slot, token, is_reader }| {
        let hex = name.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        let written = if *is_reader { 0 } else { *token };
        format!("(convert_from(decode('{hex}', 'hex'), 'UTF8'), {slot}, {token}, {written})")
    });
    let raise = RAISE.replace("($1, $2, $3, $4)", &Vec::from_iter(rows).join(", "));
    let line = "concat_ws(' ', seen, written, mark, name)";
    // An adapter reads only one row.
    let text = if presentations.len() == 1 { line.to_owned() } else { format!("string_agg({line}, chr(10))") };
    format!("WITH raised AS ({raise}) SELECT {text} FROM raised")
}

/// Checks each presentation against its line in the result of [`raise_statement`]. Returns the transaction's tag.
fn check_rows(held: &impl Presenter, presentations: &[Presentation], rows: &str) -> Result<String, Error> {
    let mut lines = rows.split('\n');
    let mut tag = "";
    for presentation in presentations {
        let line = lines.next().ok_or_else(|| Error::invalid(WRONG_TABLE))?;
        let [seen, written, id, name] = *Vec::from_iter(line.splitn(4, ' ')) else {
            return Err(Error::invalid(NO_ROW));
        };
        // A reader conflicts only with later writers. A writer conflicts with all later holders.
        let greatest = if presentation.is_reader { written } else { seen };
        let Ok(greatest) = greatest.parse::<i64>() else { return Err(Error::invalid(NO_ROW)) };

        // A case-insensitive table, for example, can return another lock's row.
        if name != presentation.name {
            return Err(Error::invalid(WRONG_TABLE));
        }
        if greatest > presentation.token {
            return Err(rejection_error(held, presentation, greatest));
        }
        tag = id;
    }
    Ok(tag.to_owned())
}

fn has_sqlstate<A: Adapter>(error: &A::Error, states: &[&str]) -> bool {
    A::sqlstate(error).is_some_and(|state| states.contains(&state.as_str()))
}

/// The error for a token that the fence has rejected. Usually the lock is lost. If it is still valid afterwards, it was
/// also valid when it was rejected, and an operator must find the cause.
fn rejection_error(held: &impl Presenter, Presentation { name, token, .. }: &Presentation, greatest: i64) -> Error {
    if let Err(loss) = held.check() {
        let message = format!("{loss}; the fence has token {greatest} for '{name}', and this lock had token {token}");
        return loss.with_message(message);
    }
    let message = format!(
        "'{name}': the database has already seen token {greatest}, but this lock is valid and has the lower token \
         {token}. If the lock cluster has lost its data, restore it with 'lock-server restore --token-floor N', where \
         N is the highest value of plumeria_fences.seen. Otherwise, check whether two clusters share that table, or \
         someone has just run 'lockctl force-release --now'"
    );
    Error::new(ErrorKind::Other, message)
}

tokio::task_local! {
    /// The pools used by enclosing calls.
    static OPEN_POOLS: Vec<usize>;
}

/// Whether the calling task is running inside a fenced transaction, where the library must not wait (C14).
pub(crate) fn is_in_transaction() -> bool {
    OPEN_POOLS.try_with(|_| ()).is_ok()
}

/// Maximum number of attempts at a transaction when the fence's own statements run into a conflict.
const ATTEMPTS_MAX: u32 = 100;
/// The SQLSTATE codes for a serialization failure and a deadlock.
const CONFLICTS: [&str; 2] = ["40001", "40P01"];
/// The SQLSTATE code for a statement that would change the same row twice.
const CARDINALITY_VIOLATION: &str = "21000";
const UNDEFINED_TABLE: &str = "42P01";
const IN_FAILED_TRANSACTION: &str = "25P02";

const TOKEN_ZERO: &str =
    "the lock was released before its fencing token was read; run the fenced transaction before you release the lock";
const ENCLOSED: &str = "the fenced transaction must be the outermost one, but a transaction is already open; run \
    these statements in the open transaction instead";
const ENDED: &str = "the transaction was committed or rolled back inside the closure, so later statements were not \
    fenced and may have been committed; remove the commit or rollback";
const ABORTED: &str = "a statement failed inside the fenced transaction, so nothing was committed; let the error \
    propagate, or wrap the statement in a savepoint";
const WRONG_TABLE: &str =
    "the plumeria_fences table must compare names byte by byte; match the definition in create_table()";
const NO_TABLE: &str = "the plumeria_fences table was not found; create it with create_table, or in a migration";
const NO_ROW: &str = "the adapter's `value` method must return the text that its statement selects";
const NO_TRANSACTION: &str =
    "the adapter runs its statements outside a transaction; `begin` must begin one, and `value` must use it";
