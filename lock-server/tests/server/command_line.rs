//! The command line: errors, exit statuses, and `dev`.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::cluster::{
    Client, Cluster, damage, directory, free_ports, is_free, lock_server, output, run, signal, token,
};
use rustix::process::Signal;
use test_cluster::secrets::{assert_rejected_without_leak, mistyped_paths, secrets};

/// Returns the single error line of a process that exited with status 2.
fn usage_error(output: &Output) -> String {
    error_with_status(2, output)
}

fn error_with_status(status: i32, output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(status), "{stderr}");
    assert!(output.stdout.is_empty());
    let lines: Vec<_> = stderr.lines().filter(|line| line.starts_with("lock-server: ")).collect();
    let [line] = lines[..] else { panic!("not one line: {stderr}") };
    line.to_owned()
}

fn member_error(cluster: &Cluster, id: usize) -> String {
    usage_error(&lock_server().env("RUST_LOG", "off").args(cluster.arguments(id)).output().expect("it runs"))
}

#[test]
fn an_invalid_command_line_prints_one_line_and_exits_with_2() {
    let dir = directory();
    let at = dir.path().join("1").display().to_string();
    for (arguments, expected) in [
        (&["--lunch"][..], "unexpected argument '--lunch'"),
        (&["--id", "4", "--cluster", "1=127.0.0.1:1", "--data-dir", &at], "member 4 is not in the list"),
        (&["--id", "1", "--cluster", "1=nowhere", "--data-dir", &at], "use HOST:PORT"),
        (&["--id", "1", "--cluster", "1=a:1,1=a:2", "--data-dir", &at], "twice"),
        (
            &["--id", "1", "--cluster", "1=127.0.0.1:1", "--data-dir", &at, "--durability", "epoch"],
            "choose one of nvm, full-ss, epoch-ss, ring",
        ),
        (&["--id", "1", "--cluster", "1=0.0.0.0:0", "--data-dir", &at], "--insecure-listen-anywhere"),
        (&["--id", "1", "--cluster", "1=127.0.0.1:0", "--data-dir", "/dev/null/x"], "/dev/null/x"),
    ] {
        let output = output(arguments);
        assert!(usage_error(&output).contains(expected), "{output:?}");
    }
    assert!(!dir.path().join("1").exists(), "the directory was created");
}

#[test]
fn a_file_alone_configures_a_member_and_check_config_describes_it() {
    let mut cluster = Cluster::stopped(1);
    let [_, id, _, list, _, data_dir, ..] = &cluster.arguments(1)[..] else { panic!("not as it was") };
    let text = format!("id = {id}\ncluster = \"{list}\"\ndata-dir = \"{data_dir}\"\nlog-mib = 8\n");
    let file = cluster.dir.path().join("plumeria.toml").display().to_string();
    std::fs::write(&file, &text).expect("written");

    let checked = output(&["check-config", &file]);
    assert_eq!(checked.status.code(), Some(0), "{checked:?}");
    let said = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert!(said.starts_with("ok: member 1 of cluster 'plumeria'\n") && said.contains("8 MiB"), "{said}");
    let in_environment = lock_server().env("LOCK_SERVER_NAME", "other").args(["check-config", &file]).output();
    let said = String::from_utf8_lossy(&in_environment.expect("it runs").stdout).into_owned();
    assert!(said.starts_with("ok: member 1 of cluster 'other'\n"), "{said}");
    assert!(!cluster.data_dir(1).exists(), "the check created the directory");

    let file_alone = vec!["--config".to_owned(), file.clone()];
    cluster.spawn_with(1, &file_alone);
    run(async { assert_eq!(cluster.primary().await, 1) });
    cluster.terminate(1);

    std::fs::write(&file, text.replace("log-mib", "lunch")).expect("written");
    for arguments in [["check-config", &file], ["--config", &file]] {
        let line = usage_error(&output(&arguments));
        assert!(
            ["plumeria.toml:4: unknown setting `lunch`", "`data-dir`", "`no-bootstrap`", "correct this line"]
                .iter()
                .all(|part| line.contains(part)),
            "{line}"
        );
    }
}

#[test]
fn an_error_repeats_a_mistyped_path_but_no_secret() {
    let dir = directory();
    let file = dir.path().join("plumeria.toml");
    let check_config = |text: &str| {
        let plain = "id = 1\ndata-dir = '/'\ntls-key = '/dev/null'\ntls-ca = '/dev/null'";
        std::fs::write(&file, format!("{plain}\n{text}\n")).expect("written");
        let mut process = lock_server();
        process.arg("check-config").arg(&file).env("LOCK_SERVER_CLUSTER", "1=127.0.0.1:1");
        process
    };
    for secret in secrets() {
        let check = |setting: &str, output: std::io::Result<Output>| {
            assert_rejected_without_leak(&secret, setting, &output.expect("it runs"));
        };
        for key in ["tls-cert", "id", "cluster", "listen", "durability", "otlp-endpoint", "log-mib", "tokens"] {
            let name = format!("LOCK_SERVER_{}", key.to_uppercase().replace('-', "_"));
            check(&name, check_config("").env(&name, &secret).output());
            check(key, check_config(&format!("{key} = {secret:?}")).output());
        }
        if secret.contains("MIG") {
            let output = check_config("").env("LOCK_SERVER_NAME", &secret).output().expect("it runs");
            assert!(usage_error(&output).ends_with("looks like a secret key; choose a short name"), "{output:?}");
        }
        check("a line of the file", check_config(&secret).output());
        for flag in ["--config", "--id", "--cluster"] {
            check(flag, lock_server().args([flag, &secret]).output());
        }
        check("a command", lock_server().arg(&secret).output());
    }
    let token = "marmalade on toast";
    assert_rejected_without_leak(token, "the token", &output(&["dev", "--web-token", token]));
    for path in mistyped_paths() {
        let output = check_config(&format!("tls-cert = '{path}'")).output().expect("it runs");
        assert!(usage_error(&output).contains(&format!("{path}: No such file")), "{output:?}");
    }
}

#[test]
fn an_empty_variable_counts_as_unset_and_a_flag_takes_precedence() {
    let cluster = Cluster::stopped(1);
    let [_, id, _, list, _, data_dir, ..] = &cluster.arguments(1)[..] else { panic!("other arguments") };
    let file = cluster.dir.path().join("plumeria.toml").display().to_string();
    std::fs::write(&file, format!("id = {id}\ncluster = \"{list}\"\ndata-dir = \"{data_dir}\"\n")).expect("written");
    let names =
        ["ID", "CLUSTER", "DATA_DIR", "NAME", "DURABILITY", "MEMORY_DIR", "ALLOW_VOLATILE", "LISTEN", "TLS_CERT"];
    let names = names.iter().chain(&["TLS_KEY", "TLS_CA", "ACCESS_RULES", "INSECURE_LISTEN_ANYWHERE"]);
    let names: Vec<_> = names.chain(&["METRICS_LISTEN", "LOG_FORMAT", "OTLP_ENDPOINT", "LOG_MIB", "CONFIG"]).collect();
    let with_all = |value: &str| {
        let mut process = lock_server();
        process.envs(names.iter().map(|name| (format!("LOCK_SERVER_{name}"), value.to_owned())));
        process
    };
    for empty in ["", "\r", "\"\""] {
        let checked = with_all(empty).args(["check-config", &file]).output().expect("it runs");
        assert!(checked.status.success(), "{checked:?}");
    }
    // Each invalid value is rejected by name, unless a flag or argument overrides it. Any text is a valid cluster name.
    let wrong = "~/\u{1}";
    for name in names.iter().filter(|name| ***name != "NAME") {
        let variable = format!("LOCK_SERVER_{name}");
        let arguments = if **name == "CONFIG" { vec!["--id", "1"] } else { vec!["check-config", &file] };
        let checked = lock_server().env(&variable, wrong).args(arguments).output().expect("it runs");
        let line = usage_error(&checked);
        assert!(line.contains(&format!("environment variable {variable}: ")), "{line}");
    }
    let checked = lock_server().env("LOCK_SERVER_CONFIG", wrong).args(["check-config", &file]).output();
    assert!(checked.expect("it runs").status.success());
    let flags = ["--id", id, "--cluster", list, "--data-dir", "/dev/null/x"];
    let started = lock_server().env("LOCK_SERVER_ID", wrong).env("LOCK_SERVER_DATA_DIR", wrong).args(flags).output();
    assert!(usage_error(&started.expect("it runs")).contains("/dev/null/x"));
}

#[test]
fn check_config_refuses_a_prefix_with_a_star() {
    let dir = directory();
    let check = |prefix: &str| {
        let rule = format!("[[rule]]\nclient = \"*\"\nprefix = \"{prefix}\"\nmay = [\"list\"]\n");
        std::fs::write(dir.path().join("access.toml"), rule).expect("written");
        lock_server().current_dir(dir.path()).args(["check-config", "plumeria.toml"]).output().expect("it runs")
    };
    let certs = lock_server().current_dir(dir.path()).args(["certs", "tls", "--member", "1"]).output();
    assert!(certs.expect("it runs").status.success());
    let text = "id = 1\ncluster = '1=127.0.0.1:1'\ndata-dir = 'data'\nallow-volatile = true\naccess-rules = 'access.toml'\n\
                tls-cert = 'tls/member-1.crt'\ntls-key = 'tls/member-1.key'\ntls-ca = 'tls/ca.crt'\n";
    std::fs::write(dir.path().join("plumeria.toml"), text).expect("written");
    assert!(check("backup/").status.success());
    for prefix in ["backup/*", "*", "a/*/b"] {
        let line = usage_error(&check(prefix));
        assert!(line.contains("access.toml: rule 1: ") && line.contains("must not contain '*'"), "{line}");
    }
}

#[test]
fn an_existing_data_directory_is_used_regardless_of_its_name() {
    let dir = directory();
    let data = dir.path().join("$NAME of \u{201c}data\u{201d} ");
    let file = dir.path().join("plumeria.toml").display().to_string();
    let text = format!("id = 1\ncluster = \"1=127.0.0.1:1\"\ndata-dir = '{}'\n", data.display());
    std::fs::write(&file, text).expect("written");
    assert!(usage_error(&output(&["check-config", &file])).contains("variables are not expanded"));
    std::fs::create_dir(&data).expect("created");
    assert!(output(&["check-config", &file]).status.success());
}

#[test]
fn writing_to_a_closed_pipe_is_not_an_error_but_losing_output_is() {
    let cluster = Cluster::stopped(1);
    let [_, id, _, list, _, data_dir, ..] = &cluster.arguments(1)[..] else { panic!("other arguments") };
    let file = cluster.dir.path().join("plumeria.toml").display().to_string();
    std::fs::write(&file, format!("id = {id}\ncluster = \"{list}\"\ndata-dir = \"{data_dir}\"\n")).expect("written");
    for arguments in [&["check-config", &file][..], &["--help"]] {
        let (reader, writer) = UnixStream::pair().expect("a pair");
        drop(reader);
        let closed = lock_server().args(arguments).stdout(OwnedFd::from(writer)).output().expect("it runs");
        assert!(closed.status.success() && closed.stderr.is_empty(), "{closed:?}");

        // Every write to a full socket fails, as on a full disk.
        let (_reader, mut writer) = UnixStream::pair().expect("a pair");
        writer.set_nonblocking(true).expect("set");
        while writer.write(&[0; 4096]).is_ok() {}
        let full = lock_server().args(arguments).stdout(OwnedFd::from(writer)).output().expect("it runs");
        assert_eq!(full.status.code(), Some(1), "{full:?}");
        assert!(String::from_utf8_lossy(&full.stderr).contains("cannot write the output"), "{full:?}");
    }
}

/// Runs the binary after this shell command.
fn with_shell_setup(setup: &str, arguments: &[String]) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{setup}; exec \"$@\"")).arg("sh").arg(env!("CARGO_BIN_EXE_lock-server"));
    shell.args(arguments).env("LOCK_SERVER_AUTO_INIT", "true");
    shell
}

#[test]
fn only_the_owner_can_read_a_new_store() {
    run(async {
        let cluster = Cluster::stopped(1);
        let mut member =
            with_shell_setup("umask 0", &cluster.arguments(1)).stderr(Stdio::null()).spawn().expect("it starts");
        cluster.primary().await;
        let mode = |path: &Path| std::fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
        let dir = cluster.data_dir(1);
        let files: Vec<_> =
            std::fs::read_dir(&dir).expect("listed").map(|entry| entry.expect("an entry").path()).collect();
        let modes: Vec<_> = files.iter().map(|path| format!("{:o} {}", mode(path), path.display())).collect();
        signal(member.id(), Signal::TERM);
        member.wait().expect("ended");
        assert_eq!(mode(&dir), 0o700);
        assert!(!modes.is_empty() && modes.iter().all(|mode| mode[1..].starts_with("00 ")), "{modes:?}");
    });
}

#[test]
fn an_existing_directory_that_all_users_can_read_gives_a_warning() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        let dir = cluster.data_dir(1);
        std::fs::create_dir(&dir).expect("created");
        for (mode, is_public) in [(0o750, false), (0o755, true)] {
            std::fs::set_permissions(&dir, Permissions::from_mode(mode)).expect("set");
            cluster.spawn(1);
            cluster.primary().await;
            cluster.terminate(1);
            assert_eq!(cluster.read_log(1).contains("run: chmod -R o= "), is_public, "{mode:o}");
        }
    });
}

#[test]
fn a_port_in_use_prints_one_line_exits_with_1_and_creates_no_store() {
    let mut cluster = Cluster::stopped(1);
    let held = TcpListener::bind(cluster.endpoints[0].to_string()).expect("bound");
    let port = held.local_addr().expect("an address").port();
    let ended = lock_server().env("RUST_LOG", "off").args(cluster.arguments(1)).output().expect("it runs");
    assert!(error_with_status(1, &ended).contains("is in use; stop the process that uses it"));
    assert!(!cluster.data_dir(1).exists());
    drop(held);
    let deadline = Instant::now() + crate::cluster::DEADLINE;
    while !is_free(port) {
        assert!(Instant::now() < deadline, "another process listens there");
        std::thread::yield_now();
    }
    cluster.spawn(1);
    run(async { assert_eq!(cluster.primary().await, 1) });
}

#[test]
fn each_command_rejects_a_huge_unrelated_file_without_reading_it() {
    let dir = directory();
    let rejection = |arguments: &str| {
        let script = format!(r#"ulimit -v 2000000; exec "$0" {arguments}"#);
        let program = env!("CARGO_BIN_EXE_lock-server");
        usage_error(
            &Command::new("sh").args(["-c", &script, program]).current_dir(dir.path()).output().expect("it runs"),
        )
    };
    let setup = "setup locks --cluster 1=127.0.0.1:7101";
    let made = lock_server().args(setup.split(' ')).current_dir(dir.path()).output().expect("it runs");
    assert!(made.status.success(), "{made:?}");
    for file in ["huge", "locks/ca/ca.key"] {
        // The file is sparse, so it takes no space.
        std::fs::File::create(dir.path().join(file)).and_then(|file| file.set_len(3 << 30)).expect("created");
    }
    for (arguments, expected) in [
        ("show huge", "is not a backup"),
        ("show - < huge", "is not a backup"),
        (
            "restore huge --id 1 --cluster 1=127.0.0.1:7101 --data-dir new --allow-volatile --max-lease 1s",
            "is not a backup",
        ),
        ("check-config huge", "is larger than"),
        ("certs locks/ca --client shop", "is larger than"),
        (setup, "is larger than"),
        (&format!("show huge {}", "a".repeat(256)), "at most 255 bytes"),
    ] {
        let line = rejection(arguments);
        assert!(line.contains(expected), "{arguments}: {line}");
    }
}

#[test]
fn a_member_that_is_waiting_to_start_survives_a_reload() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        std::fs::create_dir_all(cluster.data_dir(1)).expect("created");
        std::fs::write(cluster.data_dir(1).join("replaced"), "another cluster").expect("written");
        cluster.spawn(1);
        test_cluster::wait::until("the member waits", || cluster.read_log(1).contains("stays stopped")).await;
        signal(cluster.pid(1), Signal::HUP);
        assert_eq!(cluster.terminate(1).code(), Some(0));
    });
}

#[test]
fn an_unusable_store_gives_a_one_line_error() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        let mut client = Client::open(&cluster, Duration::from_secs(60)).await;
        token(&client.acquire("a-name-to-find").await);
        let listen = format!("127.0.0.1:{}", free_ports(1)[0]);
        cluster.extra_arguments[0] = vec!["--listen".into(), listen];
        let line = member_error(&cluster, 1);
        assert!(line.contains("in use by process") && line.contains("stop that process first"), "{line}");

        cluster.terminate(1);
        let endpoint = cluster.endpoints[0].to_string();
        let dir = cluster.data_dir(1);
        let other =
            output(&["--id", "2", "--cluster", &format!("2={endpoint}"), "--data-dir", &dir.display().to_string()]);
        let line = usage_error(&other);
        assert!(line.contains("belongs to member 1, not 2"), "{line}");

        assert!(damage(&dir, b"a-name-to-find") > 0);
        let line = member_error(&cluster, 1);
        assert!(line.contains("is damaged") && line.contains("move the directory away"), "{line}");
    });
}

#[test]
fn dev_exits_with_its_commands_status_even_if_the_caller_ignores_sigchld() {
    let dir = directory();
    let program = lock_server();
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' CHLD; exec \"$0\" dev --base-port 0 --replicas 1 --exec 'exit 5'"]);
    let output = shell.arg(program.get_program()).env("TMPDIR", dir.path()).output().expect("it runs");
    assert_eq!(output.status.code(), Some(5), "{output:?}");
}

#[test]
fn dev_exits_with_its_commands_status() {
    let dir = directory();
    let script = "test -n \"$LOCK_ENDPOINTS\" && echo \"$LOCK_ENDPOINTS\" && exit 7";
    let mut dev = lock_server();
    dev.args(["dev", "--base-port", "0", "--exec", script]).env("TMPDIR", dir.path());
    let started = Instant::now();
    let output = dev.output().expect("it runs");
    println!("measured: {:?} for dev with three members, start to end", started.elapsed());
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    let endpoints = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(endpoints.trim().split(',').count(), 3, "{endpoints}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0, "its directory is left");
}

#[test]
fn sigterm_to_dev_stops_its_commands_processes_and_waits_for_their_cleanup() {
    let dir = directory();
    let program = "trap 'sleep 0.5; echo cleaned; exit' TERM; echo $$; for n in $(seq 100); do sleep 0.1; done";
    let mut dev = lock_server();
    dev.args(["dev", "--base-port=0", "--replicas=1", "--exec", "sh -c \"$PROGRAM\"; echo next"]);
    let mut dev =
        dev.env("PROGRAM", program).env("TMPDIR", dir.path()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(dev.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
    let pid = lines.next().expect("the program starts").parse().expect("a process id");
    signal(dev.id(), Signal::TERM);
    assert_eq!((dev.wait().expect("ended").code(), is_gone(pid)), (Some(143), true));
    assert_eq!(lines.collect::<Vec<_>>(), ["cleaned"]);
}

#[test]
fn dev_prints_instructions_reports_a_death_and_stops_on_a_signal() {
    let dir = directory();
    let mut dev = lock_server();
    dev.args(["dev", "--base-port", "0", "--metrics-base-port", "0"]).env("TMPDIR", dir.path());
    let mut dev = dev.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let lines: Vec<String> = BufReader::new(dev.stdout.take().expect("piped"))
        .lines()
        .map(|line| line.expect("text"))
        .take_while(|line| !line.contains("Ctrl-C"))
        .collect();
    assert!(lines.iter().any(|line| line.starts_with("export LOCK_ENDPOINTS=127.0.0.1:")), "{lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("lockctl run ")), "{lines:?}");
    let pids: Vec<u32> = lines.iter().filter_map(|line| line.split_once(": kill -9 ")?.1.parse().ok()).collect();
    assert_eq!(pids.len(), 3);
    let watched = lines.iter().filter(|line| line.starts_with("# metrics of member ") && line.ends_with("/metrics"));
    assert_eq!(watched.count(), 3, "{lines:?}");
    // `lockctl` may not have been built.
    let is_page = |line: &&String| line.starts_with("# web page and HTTP API: http://127.0.0.1:");
    assert!(lines.iter().any(|line| is_page(&line) || line.starts_with("# no web page: ")), "{lines:?}");
    // Without certificates, SIGHUP must have no effect.
    signal(pids[0], Signal::HUP);

    signal(pids[1], Signal::KILL);
    let mut stderr = BufReader::new(dev.stderr.take().expect("piped"));
    let mut line = String::new();
    stderr.read_line(&mut line).expect("a line");
    assert!(line.starts_with("member 2 was killed by signal 9; start it again with: "), "{line}");
    assert!(line.contains("--id=2") && line.contains("--cluster=1="), "{line}");

    signal(dev.id(), Signal::TERM);
    assert_eq!(dev.wait().expect("ended").code(), Some(0));
    let mut rest = String::new();
    stderr.read_to_string(&mut rest).expect("text");
    assert_eq!(rest, "");
    assert!(pids.iter().all(|pid| is_gone(*pid)));
}

#[test]
fn the_members_exit_when_dev_is_killed() {
    let dir = directory();
    let mut dev = lock_server();
    let mut dev = dev
        .args(["dev", "--base-port", "0"])
        .env("TMPDIR", dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let pids: Vec<u32> = BufReader::new(dev.stdout.take().expect("piped"))
        .lines()
        .map(|line| line.expect("text"))
        .filter_map(|line| line.split_once(": kill -9 ")?.1.parse().ok())
        .take(3)
        .collect();
    dev.kill().expect("killed");
    dev.wait().expect("ended");
    let deadline = Instant::now() + crate::cluster::DEADLINE;
    while !pids.iter().all(|pid| is_gone(*pid)) {
        assert!(Instant::now() < deadline, "they still run");
        std::thread::yield_now();
    }
}

#[test]
fn dev_on_a_port_in_use_gives_a_one_line_error() {
    let port = free_ports(1)[0];
    let _held = TcpListener::bind(("127.0.0.1", port)).expect("bound");
    let output = output(&["dev", "--replicas", "1", "--base-port", &port.to_string()]);
    assert!(usage_error(&output).contains(&format!("port {port} is in use")), "{output:?}");
}

#[test]
fn dev_warns_if_its_directory_was_created_with_other_flags() {
    let dir = directory();
    let ports = free_ports(2);
    let stderr_with = |port: u16| {
        let mut dev = lock_server();
        dev.args(["dev", "--replicas=1", &format!("--base-port={port}"), "--exec=true", "--data-dir"]).arg(dir.path());
        let output = dev.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert_eq!(stderr_with(ports[0]), "");
    let warning = stderr_with(ports[1]);
    assert!(warning.contains(&format!("was created with '--replicas 1 --base-port {}'", ports[0])), "{warning}");
    assert_eq!(stderr_with(ports[0]), "");
}

/// Returns whether a process has exited. Its parent may not have reaped it yet.
fn is_gone(pid: u32) -> bool {
    match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with(['Z', 'X'])),
        Err(_) => true,
    }
}

/// Runs `check-config` for a single member with these additional settings.
fn check_settings(settings: &str) -> Output {
    let dir = directory();
    let file = dir.path().join("plumeria.toml").display().to_string();
    std::fs::write(&file, format!("id = 1\ncluster = '1=127.0.0.1:1'\nallow-volatile = true\n{settings}\n"))
        .expect("written");
    output(&["check-config", &file])
}

#[test]
fn check_config_warns_of_each_directory_that_the_member_cannot_write() {
    let said = |settings: &str| {
        let checked = check_settings(settings);
        assert!(checked.status.success(), "{checked:?}");
        String::from_utf8_lossy(&checked.stdout).into_owned()
    };
    let ring = "data-dir = '/var/lib/plumeria'\ndurability = 'ring'";
    for (settings, expected) in [
        ("data-dir = '/var/lib/plumeria-2'", "plumeria.service cannot write to the data-dir"),
        ("data-dir = '/dev/shm/../../opt/a'", "plumeria.service cannot write to the data-dir"),
        (&format!("{ring}\nmemory-dir = '/run/a'"), "plumeria.service cannot write to the memory-dir"),
        ("data-dir = '/proc/self/a'", "this user cannot write to the data-dir"),
    ] {
        assert!(said(settings).contains(expected), "{}", said(settings));
    }
    assert!(!said(ring).contains("warning"), "{}", said(ring));
    assert!(!said("data-dir = '/srv/a/b'\nmemory-dir = '/run/a'").contains("plumeria.service"));
}

#[test]
fn an_unquoted_bootstrap_code_is_rejected_with_a_hint_and_not_echoed() {
    for code in ["1234567890123456", "12345678901234e5"] {
        let line = usage_error(&check_settings(&format!("bootstrap-code = {code}")));
        assert!(line.contains("toml:4: put the bootstrap code in quotes") && !line.contains("2345678"), "{line}");
    }
}

#[test]
fn a_file_from_a_template_is_accepted_with_quotes_and_capitals() {
    let settings = "data-dir = '/var/lib/plumeria'\ndurability = 'NVM'\ntokens = 'Counter'\nlog-mib = '8'\n\
                    metrics-names = '5'\nno-bootstrap = 'false'";
    let checked = check_settings(settings);
    let said = String::from_utf8_lossy(&checked.stdout);
    assert!(
        said.contains("nvm, with a log of 8 MiB") && said.contains("by lockctl init, with counter tokens"),
        "{checked:?}"
    );
}

#[test]
fn auto_init_is_rejected_together_with_a_setting_that_restricts_cluster_creation() {
    for (setting, name) in
        [("no-bootstrap = true", "no-bootstrap"), ("bootstrap-code = '0123456789abcdef'", "bootstrap-code")]
    {
        let line = usage_error(&check_settings(&format!("data-dir = '/'\nauto-init = true\n{setting}")));
        assert!(line.contains("auto-init") && line.contains(name) && line.contains("remove one of them"), "{line}");
    }
}
