//! The code samples from docs/clients/rust.md, verbatim.

use std::time::Duration;

use plumeria::{Client, Error, Guard, Job, Lock, LockSet, Outcome, Semaphore};
use tokio::sync::{Notify, mpsc};

/// The follower has seen the leader.
static FOLLOWED: Notify = Notify::const_new();

/// Runs all samples against the cluster in `LOCK_ENDPOINTS`.
pub(crate) async fn run() -> Result<(), Error> {
    let client = &Client::new()?;
    first().await?;
    blocking()?;
    requests(client).await?;
    wait_and_try(client).await?;
    stop_after_a_loss(client).await?;
    survive_an_outage(client).await?;
    hook().await?;
    for _ in 0..2 {
        let mut body = stream(client.clone());
        body.recv().await.expect("a part")?;
        assert!(client.try_lock("chats/7").await?.is_none());
    }
    transfer(client).await?;
    for _ in 0..2 {
        semaphore_and_job(client).await?;
    }
    tokio::select! {
        led = candidate(client) => led?,
        followed = follower(client) => followed?,
    }
    test_cluster()
}

async fn first() -> Result<(), Error> {
    let client = plumeria::Client::new()?;
    client.with_lock("orders/42", async |guard| println!("I hold orders/42 with token {}", guard.token())).await?;
    Ok(())
}

fn blocking() -> Result<(), Error> {
    let client = plumeria::blocking::Client::new()?;
    client.with_lock("orders/42", |_guard| println!("shipping"))?;
    Ok(())
}

async fn transfer(client: &Client) -> Result<(), Error> {
    let ticket = client.with_lock("orders/42", async |guard| guard.park(Duration::from_secs(600)).await).await??;

    // In the worker:
    let request = Lock::new("orders/42").ticket(&ticket);
    client.with_lock(request, async |guard| ship(guard.token()).await).await?;
    Ok(())
}

async fn survive_an_outage(client: &Client) -> Result<(), Error> {
    let parts = [1, 2];
    let load = async |part| println!("loading part {part}");
    let import = async |guard: &Guard| {
        for part in parts {
            guard.confirm().await?;
            load(part).await;
        }
        Ok::<_, Error>(())
    };
    client.with_lock(Lock::new("import").outage_grace(Duration::from_secs(300)), import).await??;
    Ok(())
}

async fn requests(client: &Client) -> Result<(), Error> {
    client.with_lock(Lock::shared("rates"), async |_guard| println!("reading")).await?;
    client.with_lock(LockSet::new(["accounts/7", "accounts/3"]), async |set| println!("{set:?}")).await?;
    Ok(())
}

async fn wait_and_try(client: &Client) -> Result<(), Error> {
    let request = Lock::new("orders/42").timeout(Duration::from_secs(5));
    match client.with_lock(request, async |guard| println!("{} was free", guard.name())).await {
        Err(error) if error.is_in_use() => println!("another holder has kept it"),
        result => result?,
    }
    Ok(())
}

async fn stop_after_a_loss(client: &Client) -> Result<(), Error> {
    let work = async |guard: &Guard| {
        tokio::select! {
            () = ship(guard.token()) => {}
            _ = guard.lost() => {}
        }
    };
    client.with_lock(Lock::new("orders/42").max_hold(Duration::from_secs(60)), work).await?;
    Ok(())
}

async fn hook() -> Result<(), Error> {
    let client = Client::builder().on_revoke(async |lock| flush(lock.name.as_str()).await).build()?;
    client.with_lock("orders/42", async |guard| ship(guard.token()).await).await?;
    client.close().await?;
    Ok(())
}

async fn semaphore_and_job(client: &Client) -> Result<(), Error> {
    let encode = Semaphore::new("encode", 3);
    client.with_lock(encode, async |permit| println!("encoding on GPU {:?}", permit.slot())).await?;

    let report = Job::every("report", Duration::from_secs(3600));
    match client.run_once(&report, async |_guard| write_report().await).await? {
        Outcome::Ran(pages) => println!("wrote {pages} pages"),
        Outcome::Done(mark) => println!("{} has written it", mark.host),
        Outcome::Active(holder) => println!("still running: {holder:?}"),
    }
    Ok(())
}

async fn candidate(client: &Client) -> Result<(), Error> {
    let term = async |leader: &Guard| {
        leader.publish("10.0.0.7:8080").await?;
        tokio::select! {
            () = lead(leader.token()) => Ok(()),
            error = leader.lost() => Err(error),
        }
    };
    client.with_lock("leader", term).await??;
    Ok(())
}

async fn follower(client: &Client) -> Result<(), Error> {
    let mut watch = client.watch("leader")?;
    loop {
        follow(watch.next_value().await?);
    }
}

fn stream(client: Client) -> mpsc::Receiver<Result<u64, Error>> {
    let (parts, body) = tokio::sync::mpsc::channel(16);
    tokio::spawn(async move {
        let request = Lock::new("chats/7").timeout(Duration::from_secs(20));
        let result = tokio::select! {
            result = client.with_lock(request, async |guard| answer(guard, &parts).await) => result,
            () = parts.closed() => return,
        };
        if let Err(error) = result {
            parts.send(Err(error)).await.ok();
        }
    });
    body
}

async fn answer(guard: &Guard, parts: &mpsc::Sender<Result<u64, Error>>) {
    parts.send(Ok(guard.token())).await.expect("a reader");
    guard.lost().await;
}

fn test_cluster() -> Result<(), Error> {
    let cluster = plumeria::testing::Cluster::start(3)?;
    let client = cluster.builder().strict(true).build_blocking()?;
    cluster.stop_member(1)?;
    let result = client.with_lock("orders/42", |_guard| cluster.lose_locks(&client));
    assert!(result.is_err_and(|error| error.loss().is_some()));
    Ok(())
}

async fn ship(token: u64) {
    assert!(token > 0);
}

async fn flush(name: &str) -> std::io::Result<()> {
    println!("flushed {name}");
    Ok(())
}

async fn write_report() -> Result<u32, Error> {
    Ok(3)
}

async fn lead(_token: u64) {
    FOLLOWED.notified().await;
}

fn follow(address: Option<String>) {
    if let Some(address) = address {
        println!("following {address}");
        FOLLOWED.notify_one();
    }
}
