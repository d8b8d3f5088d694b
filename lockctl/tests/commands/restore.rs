//! Tests for operator commands after a restore.

use test_cluster::{Launcher, Program};

use crate::program::{output, until};
use crate::server::{Server, ThisProgram};

#[test]
fn a_restore_on_the_last_surviving_host_needs_the_suggested_command_and_old_tickets_are_spent() {
    let mut server = Server::start_members(3);
    let ticket = server.cluster.dir.path().join("ticket").display().to_string();
    server.text(&["members", "wait"]);
    server.text(&["run", "--lease=2s", "--transfer", &ticket, "--within=10m", "a", "--", "true"]);
    server.text(&["members", "wait"]);
    for member in 0..3 {
        server.kill(member);
    }
    let old = format!("--old-data-dir={}", server.cluster.data_dir(1).display());
    let flags = ["restore", "--max-lease=3s", &old].map(str::to_owned);
    let mut restore = server.cluster.program.command(1, &[&flags[..], &server.cluster.arguments(1)].concat());
    let said = String::from_utf8(restore.output().expect("it runs").stderr).expect("text");
    assert!(said.contains("warning: the restore drops 1 parked lock (a)"), "{said}");
    server.restart(0);

    let lockctl = |words: &str| output(&server.endpoint, &words.split(' ').collect::<Vec<_>>());
    let named = "'lockctl members remove 2 3 --data-destroyed'";
    until("the status names the command", || lockctl("status").1.contains(named));
    for (words, status, expected) in [
        ("run --connect-timeout=2s a -- true", 69, named),
        ("members add 4 unix:/nowhere/4", 2, named),
        ("members remove 2 9", 2, "no member 9"),
        ("members remove 2 2", 2, "more than once"),
        ("members remove 2 3", 2, "member 2 has not joined the restored cluster"),
        ("members replace 3 unix:/nowhere/3", 2, "--data-destroyed only if"),
        ("members replace 3 unix:/nowhere/3 --data-destroyed", 0, ""),
        ("members remove 2 3 --data-destroyed", 0, ""),
        (&format!("run --connect-timeout=60s --ticket {ticket} a -- true"), 0, ""),
        (&format!("run --claim {ticket} a -- true"), 2, "another cluster"),
    ] {
        let (exit, _, stderr) = lockctl(words);
        assert!(exit == status && stderr.contains(expected), "{words}: {exit}: {stderr}");
    }
}

#[test]
fn a_restore_from_a_backup_alone_waits_for_the_members_that_the_configuration_lacks() {
    let mut server = Server::start_members(5);
    server.text(&["members", "wait"]);
    let file = server.cluster.dir.path().join("saved").display().to_string();
    server.text(&["snapshot", "save", &file]);
    for id in 1..=5 {
        server.cluster.kill(id);
        std::fs::remove_dir_all(server.cluster.data_dir(id)).expect("removed");
    }
    server.cluster.endpoints.truncate(3);
    let flags = ["restore", &file, "--max-lease=0s"].map(str::to_owned);
    let mut restore = server.cluster.program.command(1, &[&flags[..], &server.cluster.arguments(1)].concat());
    let restored = restore.output().expect("it runs");
    let said = String::from_utf8([restored.stdout, restored.stderr].concat()).expect("text");
    assert!(said.contains("lacks member 5") && said.contains("at the time of the backup"), "{said}");
    for id in 1..=2 {
        server.cluster.spawn(id);
    }
    until("it waits", || output(&server.endpoint, &["--json", "status"]).1.contains("waiting for members 3, 4, 5"));
    assert_eq!(output(&server.endpoint, &["run", "--connect-timeout=2s", "a", "--", "true"]).0, 69);
    server.cluster.spawn(3);
    server.text(&["run", "--connect-timeout=60s", "a", "--", "true"]);
}

#[test]
fn a_restore_from_a_file_on_new_hosts_prints_no_warning() {
    let old = Server::start_members(3);
    old.text(&["members", "wait"]);
    let file = old.cluster.dir.path().join("saved").display().to_string();
    old.text(&["snapshot", "save", &file]);
    // The installation has started the member, which leaves an empty store behind.
    let mut new = Launcher::<ThisProgram>::stopped(3);
    new.spawn(1);
    until("it waits for the others", || output(&new.endpoints[0].to_string(), &["status"]).1.contains("not formed"));
    new.kill(1);
    let own = format!("--old-data-dir={}", new.data_dir(1).display());
    let flags = ["restore", &file, &own, "--max-lease=15s"].map(str::to_owned);
    let restored = new.program.command(1, &[&flags[..], &new.arguments(1)].concat()).output().expect("it runs");
    assert_eq!((restored.status.code(), String::from_utf8_lossy(&restored.stderr).as_ref()), (Some(0), ""));
    let said = String::from_utf8(restored.stdout).expect("text");
    for expected in
        [" ago; later changes are lost", "waiting period of 15 s", "must never start again", "'lockctl status'"]
    {
        assert!(said.contains(expected), "{expected}: {said}");
    }
}

#[test]
fn a_restored_cluster_in_its_waiting_period_is_not_serving_but_its_operator_can_work() {
    let mut cluster = Launcher::<ThisProgram>::stopped(1);
    let arguments = [vec!["restore".to_owned()], cluster.arguments(1)].concat();
    cluster.program.command(1, &arguments).output().expect("it runs");
    cluster.spawn(1);
    let server = Server { endpoint: cluster.endpoints[0].to_string(), cluster };
    until("it waits", || output(&server.endpoint, &["status"]).1.contains("not accepting clients"));
    for arguments in [&["status"][..], &["status", "--json"]] {
        let (exit, stdout, stderr) = output(&server.endpoint, arguments);
        let said = stdout + &stderr;
        assert!(exit == 69 && said.contains("not serving: waiting after a restore"), "{exit}: {said}");
        assert!(said.contains("1 of 1 members in sync"), "{said}");
    }
    assert!(server.text(&["members", "wait"]).starts_with("not serving"));
    server.text(&["snapshot", "save", &server.cluster.dir.path().join("saved").display().to_string()]);
}

#[test]
fn a_wait_that_is_too_long_is_corrected_only_from_the_original_sources() {
    let mut server = Server::start_members(1);
    server.text(&["run", "--lease=2s", "--once-per=365d", "a", "--", "true"]);
    let dir = server.cluster.data_dir(1);
    let restore = |server: &mut Server, lease: &str, source: &str| {
        let flags = ["restore", "--max-lease", lease, "--old-data-dir", source].map(str::to_owned);
        let mut command = server.cluster.program.command(1, &[&flags[..], &server.cluster.arguments(1)].concat());
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        server.cluster.spawn(1);
        String::from_utf8(output.stdout).expect("text")
    };
    server.cluster.kill(1);
    let said = restore(&mut server, "1h", &dir.display().to_string());
    let original = said.lines().find_map(|line| line.strip_prefix("the old files are now in ")).expect("a line");
    let advice = "restore again from the original sources";
    until("the status names the way", || output(&server.endpoint, &["--json", "status"]).1.contains(advice));

    server.cluster.kill(1);
    let said = restore(&mut server, "2s", &dir.display().to_string());
    assert!(said.contains("waiting period of 59 min") || said.contains("waiting period of 1 h"), "{said}");

    server.cluster.kill(1);
    for entry in std::fs::read_dir(&dir).expect("listed").flatten() {
        if !entry.file_name().to_string_lossy().starts_with("before-restore-") {
            std::fs::remove_file(entry.path()).or_else(|_| std::fs::remove_dir_all(entry.path())).expect("removed");
        }
    }
    assert!(restore(&mut server, "2s", original).contains("waiting period of 2 s"));
    let job = ["run", "--connect-timeout=60s", "--once-per=365d", "a", "--", "echo", "ran"];
    let (exit, stdout, stderr) = output(&server.endpoint, &job);
    assert_eq!((exit, stdout.as_str()), (0, ""), "{stderr}");
}

#[test]
fn the_members_in_the_backup_file_of_another_cluster_count_in_a_restore() {
    let [mut grown, earlier] = [3, 1].map(Server::start_members);
    let [timer_file, named] = [&grown, &earlier].map(|server| {
        let file = server.cluster.dir.path().join("saved").display().to_string();
        server.text(&["members", "wait"]);
        server.text(&["snapshot", "save", &file]);
        file
    });
    grown.kill(0);
    std::fs::remove_dir_all(grown.cluster.data_dir(1)).expect("removed");
    let all = grown.cluster.endpoints.clone();
    grown.cluster.endpoints.truncate(1);
    let flags = ["restore", &named, "--backup-file", &timer_file].map(str::to_owned);
    let mut restore = grown.cluster.program.command(1, &[&flags[..], &grown.cluster.arguments(1)].concat());
    let output = restore.output().expect("it runs");
    let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(said.contains("lacks member 3") && said.contains("2 of the 3 members"), "{said}");

    // A list without an unknown address needs no action.
    for id in 2..=3 {
        grown.cluster.kill(id);
    }
    std::fs::remove_dir_all(grown.cluster.data_dir(1)).expect("removed");
    grown.cluster.endpoints = all;
    let mut restore = grown.cluster.program.command(1, &[&flags[..], &grown.cluster.arguments(1)].concat());
    let output = restore.output().expect("it runs");
    let warnings = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success() && !warnings.contains("lists the members"), "{warnings}");
}
