//! `ring` mode with real processes: hosts crash while a client holds locks, and their members come back under the same
//! incarnation.

use std::path::Path;

use plumeria_tests::lab::{Checked, Cluster, ExpectedView, Keeper, StopSignal, has_shared_memory, run_test, views};
use rsm::Durability;

/// Three members with their mirrors, and a client that holds a lock. `None` if this machine has no
/// shared memory.
async fn start_with_mirrors() -> Checked<Option<(Cluster, Keeper)>> {
    if !has_shared_memory() {
        test_size::skip("no shared memory");
        return Ok(None);
    }
    let server = Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"));
    let mut cluster = Cluster::new(server, Cluster::loopback(3)?)?;
    cluster.set_durability(Durability::Ring)?;
    for id in 1..=3 {
        cluster.launch(id)?;
    }
    cluster.agree(&in_sync_with_any_primary()).await?;
    let keeper = Keeper::start(&cluster).await?;
    Ok(Some((cluster, keeper)))
}

/// All members are in sync, with any primary. A slow machine may change the primary unexpectedly.
fn in_sync_with_any_primary() -> ExpectedView {
    views(1..=99, [1, 2, 3])
}

/// Waits until all members have mirrors, and then crashes these hosts at once, with all their processes.
async fn crash(cluster: &mut Cluster, ids: &[u64]) -> Checked<()> {
    cluster.await_mirrors().await?;
    ids.iter().try_for_each(|id| cluster.send(*id, StopSignal::Kill))?;
    for id in ids {
        cluster.wait_for_exit(*id).await?;
        cluster.wipe_memory(*id)?;
    }
    Ok(())
}

/// What a member logged about its store at its last start.
fn last_start(cluster: &Cluster, id: u64) -> Checked<String> {
    let log = std::fs::read_to_string(cluster.log(id))?;
    let is_about_store = |line: &&str| line.contains("log and state");
    Ok(log.lines().rfind(is_about_store).unwrap_or_default().to_owned())
}

#[test]
fn a_member_whose_host_crashed_returns_with_its_incarnation() {
    run_test(async {
        let Some((mut cluster, mut keeper)) = start_with_mirrors().await? else { return Ok(()) };
        for id in [2, 3] {
            crash(&mut cluster, &[id]).await?;
            keeper.is_served().await?;
            cluster.launch(id)?;
            cluster.agree(&in_sync_with_any_primary()).await?;
            let line = last_start(&cluster, id)?;
            assert!(line.contains("log and state were restored from the mirror"), "{line}");
            keeper.check_still_holds(&cluster).await?;
        }
        keeper.hand_over(&cluster).await
    });
}

#[test]
fn after_two_of_three_hosts_crash_every_lock_still_has_its_holder() {
    run_test(async {
        let Some((mut cluster, mut keeper)) = start_with_mirrors().await? else { return Ok(()) };
        crash(&mut cluster, &[1, 2]).await?;
        // Member 3 is member 1's mirror. Member 2's mirror was member 1, whose memory is gone, so member 2 comes back
        // as a new incarnation.
        cluster.launch(1)?;
        cluster.launch(2)?;
        keeper.is_served().await?;
        keeper.check_still_holds(&cluster).await?;
        cluster.agree(&in_sync_with_any_primary()).await?;
        let lines = [last_start(&cluster, 1)?, last_start(&cluster, 2)?];
        assert!(lines[0].contains("log and state were restored from the mirror"), "{lines:?}");
        assert!(lines[1].contains("starting with an empty log and state"), "{lines:?}");
        keeper.hand_over(&cluster).await
    });
}
