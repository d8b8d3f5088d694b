//! Tests with a versioned bucket, and with a bucket whose requests fail.

use std::assert_matches;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use lock_journal::object_store::ObjectStoreExt;
use lock_journal::{Error, Journal};
use test_bucket::{ACCESS_KEY, BUCKET, Fault, Proxy, REGION, S3Server, SECRET_KEY};

use crate::client::{begin, read};
use crate::faults::{FaultPlan, run_banks};
use crate::setup::{Setup, files, open_store};

pub(crate) fn a_versioned_bucket_is_rejected_unless_the_application_allows_it(setup: Setup) {
    // The other tests share a bucket without versioning.
    let server = S3Server::start(files());
    let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--noproxy", "*", "-XPUT", "-Hx-amz-content-sha256: UNSIGNED-PAYLOAD", "-d", body]);
    curl.args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3"), "-u", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
    assert!(curl.arg(format!("{}/{BUCKET}?versioning=", server.endpoint())).status().expect("curl runs").success());
    let store = open_store(&server.endpoint());
    setup.run(async {
        let opened = Journal::open(setup.locks(), Arc::clone(&store), "shop").await;
        assert_matches!(opened, Err(Error::Versioned(_)));
        let journal = Journal::open_versioned(setup.locks(), store, "shop").await.expect("it opens");
        begin(&journal, "a=1").await.expect("locked").commit().await.expect("committed");
        assert_eq!(read(&journal, "a").await.expect("read"), "a=1");
    });
}

pub(crate) fn a_changed_upload_is_not_confirmed(setup: Setup) {
    let proxy = Proxy::in_front_of(&setup.storage);
    setup.run(async {
        let journal = Journal::open(setup.locks(), open_store(&proxy.endpoint()), &setup.name).await.expect("it opens");
        begin(&journal, "a=1").await.expect("locked").commit().await.expect("committed");
        proxy.fail_once(Fault::ChangeUpload, |request| request.method == "PUT");
        let flushed = journal.flush().await;
        let Err(Error::Damaged(version)) = flushed else { panic!("{flushed:?}") };
        setup.store.delete(&version).await.expect("deleted");

        proxy.fail_once(Fault::ChangeUpload, |request| request.method == "PUT");
        let committed = begin(&journal, "a=2").await.expect("locked").commit().await;
        let Err(Error::Uncertain(cause)) = committed else { panic!("{committed:?}") };
        let Error::Damaged(entry) = *cause else { panic!("{cause:?}") };
        setup.store.delete(&entry).await.expect("deleted");
        assert_eq!(read(&setup.open().await, "a").await.expect("read"), "a=1");
    });
}

pub(crate) fn one_corrupt_response_is_not_reported_as_damage(setup: Setup) {
    let proxy = Proxy::in_front_of(&setup.storage);
    setup.run(async {
        let writer = setup.open().await;
        let cases = [
            (Fault::ChangeAnswer, "/format"),
            (Fault::ChangeAnswer, "/a/0"),
            (Fault::Reject(404, "NoSuchKey"), "/a/0"),
        ];
        for (round, (fault, file)) in (1..).zip(cases) {
            let value = format!("a={round}");
            begin(&writer, &value).await.expect("locked").commit().await.expect("committed");
            proxy.fail_once(fault, move |request| request.method == "GET" && request.target.contains(file));
            let reader =
                Journal::open(setup.locks(), open_store(&proxy.endpoint()), &setup.name).await.expect("it opens");
            assert_eq!((read(&reader, "a").await.expect("read"), proxy.counts().faults), (value, round));
        }
    });
}

/// `JOURNAL_FAULT_SECONDS` sets the duration.
pub(crate) fn request_failures_preserve_the_total_and_every_confirmed_transfer(mut setup: Setup) {
    let seconds = std::env::var("JOURNAL_FAULT_SECONDS").map_or(20, |text| text.parse().expect("a number"));
    let proxy = Proxy::in_front_of(&setup.storage);
    let seed = test_size::seed();
    proxy.fail_at_random(seed, 40, &Fault::TRANSIENT);
    // The tellers go through the proxy, while the audit uses the store that the setup opened.
    setup.storage = proxy.endpoint();
    setup.has_faults = true;
    let plan = FaultPlan { faults: 3, min_duration: Duration::from_secs(seconds) };
    run_banks(&setup, 1, plan, || proxy.heal());
    let counts = proxy.counts();
    eprintln!("seed {seed}: {counts:?}");
    assert!(counts.faults > 0);
}
