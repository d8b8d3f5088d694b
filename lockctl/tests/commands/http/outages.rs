//! Callers while the cluster has no primary.

use lock_client::RunOutcome;

use super::caller::Service;
use crate::once::latest;
use crate::program::until;
use crate::server::Server;

#[test]
fn a_renewal_shows_the_same_token_until_the_lease_of_the_cluster_session_is_over() {
    let (mut server, _) = Server::serving();
    let [long, short] =
        ["5m", "3s"].map(|lease| Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", lease]));
    let (survivor, loser) = (long.open("survivor", 3000), short.open("loser", 3000));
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
fn c6_a_wait_and_the_report_of_a_success_outlast_an_outage() {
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
    assert_eq!(latest(&server, "job").outcome, RunOutcome::Succeeded);
}
