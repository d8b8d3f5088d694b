//! A member that is too old to be asked for its status may belong to a cluster that grants locks.

use std::path::Path;

use plumeria_tests::lab::{Cluster, StopSignal, run_test};
use test_cluster::wait::until_some;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const OTHER_CLUSTER: u128 = 7;

/// Accepts a caller while posing as an outdated member 2 of another cluster. See `crates/wire/src/hello.rs` for the
/// layout.
async fn welcome_as_outdated(mut caller: TcpStream) -> std::io::Result<()> {
    let mut hello = [0; 51];
    caller.read_exact(&mut hello).await?;
    let magic_and_version = &hello[..10];
    let accepted = [0];
    let member = 2_u64.to_le_bytes();
    let length = 4_u16.to_le_bytes();
    let revision = (wire::REVISION_MIN - 1).to_le_bytes();
    let welcome = [magic_and_version, &accepted, &OTHER_CLUSTER.to_le_bytes(), &member, &length, &revision].concat();
    caller.write_all(&welcome).await
}

#[test]
fn a_member_does_not_start_while_an_outdated_member_of_another_cluster_answers() {
    run_test(async {
        let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 3)?;
        cluster.agree_on_any_view().await?;
        for id in cluster.live() {
            cluster.stop(id, StopSignal::Kill).await?;
        }
        let listener = TcpListener::bind(cluster.endpoint(2)).await?;
        let outdated = tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(welcome_as_outdated(caller));
            }
        });

        cluster.launch(1)?;
        let reason = "another cluster could grant the same locks";
        until_some("the reason in the log", async || std::fs::read_to_string(cluster.log(1)).ok()?.find(reason)).await;
        assert!(cluster.status(1).await.is_none());

        // Such an answer does not prove that the cluster was replaced, so the member starts once the outdated one is
        // gone.
        outdated.abort();
        drop(outdated.await);
        (2..=3).try_for_each(|id| cluster.launch(id))?;
        until_some("member 1 serves", async || cluster.status(1).await.filter(|status| status.serving)).await;
        Ok(())
    });
}
