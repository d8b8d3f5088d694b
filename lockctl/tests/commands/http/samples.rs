//! Runs the samples for reservations in `docs/clients/http.md` and `lockctl/http/examples`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::caller::Service;
use super::is_installed;
use super::reservations::{call, connected};
use crate::server::Server;

/// The first sample in this language.
fn sample(language: &str) -> String {
    test_cluster::manual::samples("docs/clients/http.md", language).remove(0)
}

/// Runs a program, which must succeed or fail with this text in its output.
fn check(service: &Service, dir: &Path, language: &str, program: &str, expected: Result<&str, &str>) {
    fs::write(dir.join("program"), program).expect("written");
    let mut command = Command::new(language);
    command.arg("program").current_dir(dir).env("LOCK_URL", &service.url).env("DATABASE_DSN", "sqlite:bank");
    let output = command.output().expect("it runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    let (Ok(part) | Err(part)) = expected;
    assert!(output.status.success() == expected.is_ok() && text.contains(part), "{expected:?}: {text}");
}

/// `price` is the sample's slow step. `overtake` records the token of a later holder, and `balance` prints the balance.
fn withdraws_only_under_the_lock(language: &str, sample: &str, [setup, price, overtake, balance]: [&str; 4]) {
    let server = Server::start();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let service = connected(&server);
    let run = |program: &str, expected| check(&service, dir.path(), language, program, expected);
    let with = |step: &str| sample.replace(price, &format!("{step}; {price}"));
    run(setup, Ok(""));
    run(sample, Ok("done"));
    run(sample, Ok("done"));
    run(&with("sleep(1)").replace("30s", "1s"), Err("no longer valid"));
    run(&with(overtake), Err("greater token"));
    assert_eq!(call(&service, "GET", "", 200)["reservations"], json!([]));
    call(&service, "POST", "name=accounts/7&holder=alice&for=1h", 200);
    run(&sample.replace("5s", "0s"), Err("reserved by alice"));
    run(balance, Ok("80"));
}

#[test]
fn the_three_calls_of_curl_take_extend_and_free() {
    if is_installed("curl") && is_installed("jq") {
        let server = Server::start();
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let service = connected(&server);
        check(&service, dir.path(), "sh", &sample("sh"), Ok(r#""valid_ms":27000"#));
        assert_eq!(call(&service, "GET", "", 200)["reservations"], json!([]));
    }
}

#[test]
fn the_sample_in_php_withdraws_only_under_the_lock() {
    if is_installed("php") {
        let setup = "<?php (new PDO('sqlite:bank'))->exec('CREATE TABLE accounts (id INT, balance INT, token BIGINT);
            INSERT INTO accounts VALUES (7, 100, 0)');";
        let overtake = "$db->exec('UPDATE accounts SET token = token + 1')";
        let balance = "<?php echo (new PDO('sqlite:bank'))->query('SELECT balance FROM accounts')->fetchColumn();";
        withdraws_only_under_the_lock("php", &sample("php"), [setup, "$price = 10", overtake, balance]);
    }
}

#[test]
fn the_sample_in_ruby_withdraws_only_under_the_lock() {
    if is_installed("ruby") {
        let balance = "require 'pstore'; PStore.new('account-7.pstore').transaction { |account| p account[:balance] }";
        let example = include_str!("../../../http/examples/withdraw.rb");
        withdraws_only_under_the_lock("ruby", example, ["", "price = 10", "fenced(held['token'] + 1) {}", balance]);
    }
}
