//! What is sent to `tracing`. The conformance suite checks most listener events.

use std::io::{Read, Seek};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use plumeria::listener::{self, Event, Outcome};
use tracing::Instrument;
use tracing::instrument::WithSubscriber;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::cluster;

crate::trials![a_dropped_wait_is_traced_under_its_callers_span_and_reported_as_cancelled];

async fn a_dropped_wait_is_traced_under_its_callers_span_and_reported_as_cancelled() {
    let cluster = cluster(1);
    let events = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&events);
    let builder = cluster.builder().listener(move |event| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        heard.lock().expect("no panic").push(event.clone());
    });
    let client = builder.build().expect("a client");
    let guard = client.lock("a").await.expect("the lock");
    let file = Arc::new(tempfile::tempfile().expect("a file"));
    let log = tracing_subscriber::fmt().with_ansi(false).with_span_events(FmtSpan::NEW).with_writer(Arc::clone(&file));
    // With a single subscriber, tracing lets another test's thread disable a span for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let steps = async {
        assert!(client.lock("a").instrument(tracing::info_span!("request")).now_or_never().is_none());
        let mut waiting = client.lock("a").boxed();
        assert!((&mut waiting).now_or_never().is_none());
        let current = || Vec::from_iter(client.current_uses().iter().map(|it| it.is_granted));
        assert_eq!(current(), [true, false]);
        drop((waiting, guard));
        assert!(current().is_empty());
        client.close().await.expect("it closes");
        assert_eq!(events.lock().expect("no panic").last(), Some(&Event::State(listener::Change::Closed)));
        for event in events.lock().expect("no panic").iter() {
            listener::trace(event);
        }
    };
    steps.with_subscriber(log.finish()).await;

    let outcome = |event: &Event| if let Event::Use(ended) = event { Some(ended.outcome) } else { None };
    let outcomes: Vec<_> = events.lock().expect("no panic").iter().filter_map(outcome).collect();
    assert_eq!(outcomes, [Outcome::Cancelled, Outcome::Cancelled, Outcome::Released]);
    let mut text = String::new();
    (&*file).rewind().and_then(|()| (&*file).read_to_string(&mut text)).expect("the log");
    assert!(text.contains(r#"request:plumeria.wait{plumeria.name="a" plumeria.kind="lock"}"#), "{text}");
    assert!(text.contains(r#"plumeria.outcome="cancelled" plumeria.client.wait.duration="#), "{text}");
}
