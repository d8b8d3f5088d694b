//! Runs the lines of the scenarios in tests/fencing with sqlx. The argument `checks` runs the other tests,
//! and `import` the job of the outage tests.

mod checks;
mod import;

use std::env;

use futures::TryStreamExt;
use plumeria::sql::{Fenceable, fenced_with};
use plumeria::{Client, ErrorKind, LockSet};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Row};
use tokio::sync::Notify;

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let client = Client::new()?;
    let url = env::var("DATABASE_URL")?;
    let connect = || PgPoolOptions::new().test_before_acquire(false).connect_lazy(&url);
    let arguments: Vec<String> = env::args().collect();
    let mut pool = connect()?;
    let mut guard = None;
    if let [_, "import", name, lease_ms, grace_ms] = *Vec::from_iter(arguments.iter().map(String::as_str)) {
        return import::run(&pool, name, lease_ms, grace_ms).await;
    }
    if env::args().any(|argument| argument == "checks") {
        // A spawned future must be Send, like the handler of a web server.
        return tokio::spawn(checks::run(client, pool)).await?;
    }
    let strict = Client::builder().strict(true).build()?;
    while let Some((verb, argument)) = next_line().await {
        let step = async {
            match verb.as_str() {
                "reset" => pool = connect()?,
                "lock" => guard = Some(client.lock(argument.as_str()).await?),
                "strict" => guard = Some(strict.lock(argument.as_str()).await?),
                "unlock" => guard = None,
                "begin" => block(&pool, guard.as_ref().ok_or("no lock")?, &argument).await?,
                "all" => block(&pool, &client.lock(LockSet::new(argument.split(' '))).await?, "").await?,
                "plain" => transact(&mut *pool.acquire().await?, &pool).await?,
                "enclose" => return Ok("unsupported".to_owned()),
                _ => return statement(&mut *pool.acquire().await?, &verb, &argument).await,
            }
            Ok("ok".to_owned())
        };
        match step.await {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error {} {error}", kind(&error)),
        }
    }
    Ok(())
}

async fn next_line() -> Option<(String, String)> {
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await.ok()??.ok()?;
    let (verb, argument) = line.split_once(' ').unwrap_or((&line, ""));
    Some((verb.to_owned(), argument.to_owned()))
}

async fn block(pool: &PgPool, guard: &impl Fenceable, level: &str) -> Result<(), Failure> {
    let begin = if level.is_empty() { "BEGIN" } else { format!("BEGIN ISOLATION LEVEL {level}").leak() };
    let cancel = Notify::new();
    tokio::select! {
        outcome = fenced_with(pool, guard, begin, async |db| lines(db, pool, &cancel).await) => outcome,
        () = cancel.notified() => Err("cancelled".into()),
    }
}

/// Runs a plain or nested transaction.
async fn transact(db: &mut PgConnection, pool: &PgPool) -> Result<(), Failure> {
    let mut transaction = db.begin().await?;
    Box::pin(lines(&mut transaction, pool, &Notify::new())).await?;
    Ok(transaction.commit().await?)
}

async fn lines(db: &mut PgConnection, pool: &PgPool, cancel: &Notify) -> Result<(), Failure> {
    println!("ok");
    loop {
        let (verb, argument) = next_line().await.ok_or("the input has ended")?;
        match verb.as_str() {
            "end" => return Ok(()),
            // The transaction is borrowed, so no task can use it after this block.
            "throw" | "abandon" => return Err("thrown".into()),
            "nest" => println!("ok {}", transact(db, pool).await.is_ok()),
            "traffic" => {
                futures::future::join_all((0..10).map(|_| pool.execute("SELECT 1"))).await;
                println!("ok");
            }
            "cancel" => {
                cancel.notify_one();
                std::future::pending::<()>().await;
            }
            _ => println!("{}", statement(db, &verb, &argument).await?),
        }
    }
}

async fn statement(db: &mut PgConnection, verb: &str, argument: &str) -> Result<String, Failure> {
    let sql = match verb {
        "read" => {
            let balance: i64 = db.fetch_one("SELECT balance FROM accounts WHERE id = 7").await?.get(0);
            return Ok(format!("ok {balance}"));
        }
        "stream" | "cursor" => {
            let mut rows = db.fetch(AssertSqlSafe(argument));
            let mut sum = 0;
            while let Some(row) = rows.try_next().await?.filter(|_| verb == "stream") {
                sum += i64::from(row.get::<i32, _>(0));
            }
            return Ok(format!("ok {sum}"));
        }
        "write" => format!("UPDATE accounts SET balance = {argument} WHERE id = 7"),
        "sql" | "try" => argument.to_owned(),
        _ => verb.to_owned(),
    };
    match db.execute(AssertSqlSafe(sql)).await {
        Err(error) if verb != "try" => Err(error.into()),
        _ => Ok("ok".to_owned()),
    }
}

fn kind(error: &Failure) -> &'static str {
    match error.downcast_ref().map(plumeria::Error::kind) {
        Some(ErrorKind::Lost) => "lost",
        Some(ErrorKind::Invalid) => "unsafe",
        Some(ErrorKind::Other) => "regressed",
        _ => "other",
    }
}
