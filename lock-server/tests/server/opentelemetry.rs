//! Spans that arrive at an OpenTelemetry collector.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use crate::cluster::{Client, Cluster, DEADLINE, run};

/// Starts a collector on loopback, and returns its address and the bodies of its requests. It responds with these
/// statuses in turn, and then keeps repeating the last one.
fn collector(statuses: &'static [&'static str]) -> (String, Receiver<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("its address").to_string();
    let (sender, bodies) = channel();
    std::thread::spawn(move || {
        let last = statuses.last().into_iter().cycle();
        for (stream, status) in listener.incoming().zip(statuses.iter().chain(last)) {
            // An incomplete request is not an export.
            if let Ok(body) = stream.and_then(|stream| handle_export(stream, status))
                && sender.send(body).is_err()
            {
                return;
            }
        }
    });
    (address, bodies)
}

/// Reads one span export and responds to it.
fn handle_export(stream: TcpStream, status: &str) -> std::io::Result<Vec<u8>> {
    let mut reader = BufReader::new(stream);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if reader.read_until(b'\n', &mut head)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    let head = String::from_utf8_lossy(&head).to_lowercase();
    assert!(head.starts_with("post /v1/traces http/1.1\r\n"), "{head}");
    assert!(head.contains("content-type: application/x-protobuf\r\n"), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
    let mut body = vec![0; length.parse().expect("a number")];
    reader.read_exact(&mut body)?;
    reader.into_inner().write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
    Ok(body)
}

/// A field of a protobuf message.
#[derive(Debug)]
enum Field {
    Number(u64),
    Bytes(Vec<u8>),
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..).step_by(7) {
        let (first, rest) = bytes.split_first().expect("a number to its end");
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            break;
        }
    }
    value
}

fn fields(mut bytes: &[u8]) -> Vec<(u64, Field)> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes);
        let length = match key & 7 {
            0 => {
                found.push((key >> 3, Field::Number(varint(&mut bytes))));
                continue;
            }
            1 => 8,
            2 => varint(&mut bytes) as usize,
            5 => 4,
            kind => panic!("a field of kind {kind}"),
        };
        let (field, rest) = bytes.split_at(length);
        found.push((key >> 3, Field::Bytes(field.to_vec())));
        bytes = rest;
    }
    found
}

/// Returns the messages in this field.
fn messages(bytes: &[u8], number: u64) -> Vec<Vec<u8>> {
    let of_number = fields(bytes).into_iter().filter(|(found, _)| *found == number);
    of_number.filter_map(|(_, field)| if let Field::Bytes(bytes) = field { Some(bytes) } else { None }).collect()
}

fn text(bytes: &[u8], number: u64) -> String {
    messages(bytes, number).first().map(|text| String::from_utf8_lossy(text).into_owned()).unwrap_or_default()
}

/// Returns the keys and values of the attributes in this field.
fn attributes(bytes: &[u8], number: u64) -> Vec<(String, String)> {
    let value = |attribute: &[u8]| match messages(attribute, 2).first().map(|value| fields(value)).as_deref() {
        Some([(1, Field::Bytes(text)), ..]) => String::from_utf8_lossy(text).into_owned(),
        Some([(_, Field::Number(number)), ..]) => number.to_string(),
        other => format!("{other:?}"),
    };
    messages(bytes, number).iter().map(|attribute| (text(attribute, 1), value(attribute))).collect()
}

/// Name and attributes of a span, and the attributes of its process.
type Span = (String, Vec<(String, String)>, Vec<(String, String)>);

fn spans(body: &[u8]) -> Vec<Span> {
    let mut found = Vec::new();
    for resource_spans in messages(body, 1) {
        let resource = messages(&resource_spans, 1).first().map(|resource| attributes(resource, 1)).unwrap_or_default();
        for span in messages(&resource_spans, 2).iter().flat_map(|scope| messages(scope, 2)) {
            found.push((text(&span, 5), attributes(&span, 9), resource.clone()));
        }
    }
    found
}

fn has(attributes: &[(String, String)], key: &str, value: &str) -> bool {
    attributes.iter().any(|(found, is)| found == key && is == value)
}

/// Starts a member that exports its spans immediately.
async fn start_exporting_member(address: &str, variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::stopped(1);
    cluster.environment.extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
    cluster.extra_arguments[0].extend(["--otlp-endpoint".into(), format!("http://{address}")]);
    cluster.environment.push(("OTEL_BSP_SCHEDULE_DELAY".into(), "50".into()));
    cluster.spawn(1);
    cluster.primary().await;
    cluster
}

#[test]
fn a_request_arrives_at_the_collector_as_a_span() {
    run(async {
        let (address, bodies) = collector(&["200 OK"]);
        let cluster = start_exporting_member(&address, &[]).await;
        let mut client = Client::open(&cluster, Duration::from_secs(60)).await;
        client.acquire("orders/1").await;
        let session = client.session.to_string();
        let until = Instant::now() + DEADLINE;
        let mut seen: Vec<Span> = Vec::new();
        let is_it = |(name, attributes, resource): &Span| {
            name == "submit"
                && has(attributes, "session", &session)
                && has(attributes, "requests", "1")
                && has(attributes, "view", "1")
                && has(resource, "service.name", "lock-server")
                && has(resource, "service.instance.id", "1")
                && has(resource, "plumeria.cluster", "plumeria")
        };
        while !(seen.iter().any(is_it) && seen.iter().any(|(name, ..)| name == "RPC")) {
            assert!(Instant::now() < until, "{seen:?}");
            if let Ok(body) = bodies.recv_timeout(Duration::from_millis(100)) {
                seen.extend(spans(&body));
            }
        }
    });
}

#[test]
fn service_name_variables_follow_the_specified_precedence() {
    run(async {
        let attributes = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=b,service.instance.id=db-1");
        for (name, expected) in [("a", "a"), ("", "b")] {
            let (address, bodies) = collector(&["200 OK"]);
            let variables = [("OTEL_SERVICE_NAME", name), attributes, ("OTEL_TRACES_SAMPLER", "ALWAYS_ON")];
            let _cluster = start_exporting_member(&address, &variables).await;
            let (_, _, resource) = spans(&bodies.recv_timeout(DEADLINE).expect("an export")).remove(0);
            assert!(has(&resource, "service.name", expected), "{resource:?}");
            assert!(has(&resource, "service.instance.id", "db-1"), "{resource:?}");
        }
    });
}

#[test]
fn locks_are_served_while_the_collector_refuses_spans_or_is_down() {
    run(async {
        let (address, bodies) = collector(&["503 Service Unavailable"]);
        let cluster = start_exporting_member(&address, &[]).await;
        let mut client = Client::open(&cluster, Duration::from_secs(60)).await;
        client.acquire("orders/1").await;
        bodies.recv_timeout(DEADLINE).expect("an export");
        drop(bodies);
        for number in 0..20 {
            client.acquire(&format!("orders/gone/{number}")).await;
        }
    });
}

#[test]
fn a_busy_collector_gets_the_same_spans_again() {
    run(async {
        let (address, bodies) = collector(&["503 Service Unavailable", "200 OK"]);
        let _cluster = start_exporting_member(&address, &[]).await;
        let first = bodies.recv_timeout(DEADLINE).expect("an export");
        let second = bodies.recv_timeout(DEADLINE).expect("another export");
        assert!(first == second, "the refused spans are lost");
    });
}

#[test]
fn the_exporter_waits_as_long_as_a_busy_collector_asks() {
    run(async {
        let (address, bodies) = collector(&["429 Too Many Requests\r\nRetry-After: 6", "200 OK"]);
        let began = Instant::now();
        let _cluster = start_exporting_member(&address, &[]).await;
        bodies.recv_timeout(DEADLINE).expect("an export");
        bodies.recv_timeout(DEADLINE).expect("another export");
        assert!(began.elapsed() >= Duration::from_secs(6));
    });
}

#[test]
fn a_collector_configured_only_by_a_variable_is_reported() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        cluster.environment.push(("OTEL_EXPORTER_OTLP_ENDPOINT".into(), collector(&["200 OK"]).0));
        cluster.spawn(1);
        cluster.primary().await;
        let log = cluster.read_log(1);
        assert!(log.contains("ignoring OTEL_EXPORTER_OTLP_ENDPOINT: spans are sent only to"), "{log}");
    });
}

#[test]
fn a_collector_listening_on_only_one_of_its_names_addresses_gets_spans() {
    run(async {
        let (address, bodies) = collector(&["200 OK"]);
        let port = address.rsplit(':').next().expect("a port");
        // localhost may resolve to ::1 first, where nothing is listening.
        let _cluster = start_exporting_member(&format!("localhost:{port}"), &[]).await;
        bodies.recv_timeout(DEADLINE).expect("an export");
    });
}

#[test]
fn compression_is_set_by_a_variable_and_an_empty_value_is_harmless() {
    run(async {
        for value in ["gzip", "", "none"] {
            let (address, bodies) = collector(&["200 OK"]);
            let _cluster = start_exporting_member(&address, &[("OTEL_EXPORTER_OTLP_COMPRESSION", value)]).await;
            let body = bodies.recv_timeout(DEADLINE).expect("an export");
            assert!(body.starts_with(&[0x1f, 0x8b]), "not gzip with '{value}'");
        }
    });
}

#[test]
fn a_span_queue_too_large_for_memory_is_reported_and_the_member_still_serves() {
    run(async {
        let (address, bodies) = collector(&["200 OK"]);
        let cluster = start_exporting_member(&address, &[("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999999")]).await;
        bodies.recv_timeout(DEADLINE).expect("an export");
        let log = cluster.read_log(1);
        assert!(log.contains("ignoring OTEL_BSP_MAX_QUEUE_SIZE="), "{log}");
    });
}

#[test]
fn invalid_span_and_log_variables_are_reported_and_the_member_still_serves() {
    run(async {
        let (address, _bodies) = collector(&["200 OK"]);
        let variables =
            [("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", "1%"), ("RUST_LOG", "info;x")];
        let cluster = start_exporting_member(&address, &variables).await;
        let log = cluster.read_log(1);
        for expected in [
            "ignoring OTEL_TRACES_SAMPLER_ARG='1%': it must be a number from 0 to 1",
            "ignoring RUST_LOG, because 'info;x' contains ';' (character 5)",
        ] {
            assert!(log.contains(expected), "wanted: {expected}\n{log}");
        }
    });
}
