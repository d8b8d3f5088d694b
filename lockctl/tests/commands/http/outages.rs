//! Tests for callers while the cluster has no primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lock_client::blocking::block_on;
use lock_client::{Mode, RunOutcome};

use super::caller::Service;
use crate::once::latest_run;
use crate::program::{output, until};
use crate::server::Server;

#[test]
fn a_renewal_shows_the_same_token_until_the_cluster_sessions_lease_expires() {
    let (mut server, _) = Server::serving();
    let [long, short] =
        ["5m", "3s"].map(|lease| Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", lease]));
    let survivor = long.open("survivor", 3000);
    let loser = short.open("loser", 3000);
    let tokens = [long.acquire(&survivor, "a"), short.acquire(&loser, "b")];
    server.kill(0);
    let renew = || (long.of(&survivor, "PUT", "/v1/session").1, short.of(&loser, "PUT", "/v1/session").1);
    until("the shorter lease is over", || {
        let (kept, lost) = renew();
        assert_eq!(kept["held"][0]["token"], tokens[0], "{kept}");
        lost["lost"][0]["token"] == tokens[1]
    });
    server.restart(0);
    until("the cluster is back", || {
        renew();
        short.ask("GET", "/v1/locks", &[], "").0 == 200
    });
    let (kept, lost) = renew();
    assert!(kept["held"][0]["token"] == tokens[0] && lost["lost"][0]["token"] == tokens[1], "{kept} {lost}");
    assert!(short.acquire(&loser, "b") > tokens[1]);
}

#[test]
fn c6_http_and_lockctl_tries_survive_a_restart_of_the_primary() {
    let (mut server, holder) = Server::serving();
    let _held = block_on(holder.acquire("busy", Mode::Exclusive)).expect("it is free");
    let service = Service::start_without_token(&server.endpoint);
    let endpoint = server.endpoint.clone();
    service.get("/v1/locks");
    let over_http = |path: &str| {
        let (status, answer) = service.of(&service.open("trier", 60_000), "POST", path);
        (status == 409, answer.to_string())
    };
    let of_lockctl = |line: &str| {
        let (exit, _, stderr) = output(&endpoint, &line.split(' ').collect::<Vec<_>>());
        (exit == 75, stderr)
    };
    let tries: [&(dyn Fn() -> (bool, String) + Sync); 3] =
        [&|| over_http("/v1/locks?name=busy"), &|| over_http("/v1/once?name=busy&period=366d"), &|| {
            of_lockctl("run --try busy -- true")
        }];

    // Use several callers of each kind, so that the primary dies in every phase of a try-acquire.
    let answers = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        // The scope waits for the callers, so they must also stop if this thread panics.
        let running = Arc::new(());
        for attempt in tries.iter().cycle().take(12) {
            let running = Arc::downgrade(&running);
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    let began = Instant::now();
                    let (is_in_use, text) = attempt();
                    answers.fetch_add(1, Ordering::Relaxed);
                    assert!(is_in_use || began.elapsed() >= Duration::from_secs(4), "it gave up early: {text}");
                }
            });
        }
        until("the callers are trying", || answers.load(Ordering::Relaxed) >= 36);
        server.kill(0);
        drop(running);
        std::thread::sleep(Duration::from_secs(1));
        server.restart(0);
    });
}

#[test]
fn c6_a_wait_and_a_success_report_survive_an_outage() {
    let (mut server, _) = Server::serving();
    let service = Service::start_without_token(&server.endpoint);
    let job = service.open("job", 60_000);
    until("the run begins", || service.of(&job, "POST", "/v1/once?name=job&period=366d&retry=true").0 == 200);
    server.kill(0);
    let waiter = service.open("waiter", 60_000);
    std::thread::scope(|scope| {
        scope.spawn(|| service.acquire(&waiter, "a"));
        assert_eq!(service.of(&job, "PUT", "/v1/once?name=job").0, 503);
        assert_eq!(service.of(&job, "DELETE", "/v1/session").0, 200);
        server.restart(0);
    });
    until("the lock is free", || service.get("/v1/locks?name=job")["locks"][0].is_null());
    assert_eq!(latest_run(&server, "job").outcome, RunOutcome::Succeeded);
}
