//! `slow-bucket DIR DELAY_MS` serves a bucket that delays each request, for `bench/run yfs`.
//!
//! It prints its endpoint and then, for each line on stdin, the number of requests and the bytes in both directions. It
//! exits when stdin is closed.

use std::time::Duration;

use test_bucket::{Fault, Proxy, S3Server};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, dir, delay_ms] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: slow-bucket DIR DELAY_MS".into());
    };
    let delay = Duration::from_millis(delay_ms.parse()?);
    let server = S3Server::start(dir.as_ref());
    let proxy = Proxy::in_front_of(&server.endpoint());
    proxy.set_rule(move |_| Some(Fault::Delay(delay)));
    println!("{}", proxy.endpoint());
    for _ in std::io::stdin().lines() {
        let counts = proxy.counts();
        println!("{} {}", counts.requests.values().sum::<u64>(), counts.sent_bytes + counts.received_bytes);
    }
    Ok(())
}
