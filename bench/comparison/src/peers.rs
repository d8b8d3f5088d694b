//! Finds the other lock services in the directory that `bench/scripts/fetch-peers` fills.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::systems::{Etcd, Postgres, Valkey, ZooKeeper};

/// The services that can be started.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(crate) etcd: Option<Etcd>,
    pub(crate) zookeeper: Option<ZooKeeper>,
    pub(crate) valkey_replicated: Option<Valkey<true>>,
    pub(crate) valkey_alone: Option<Valkey<false>>,
    pub(crate) postgres: Option<Postgres>,
    pub(crate) versions: BTreeMap<&'static str, String>,
}

impl Peers {
    /// Prints a line for each service that is missing.
    pub(crate) fn find(dir: &Path) -> Peers {
        let mut versions = BTreeMap::new();
        let mut server = |name: &'static str, path: &str| -> Option<PathBuf> {
            let found = dir.join(path).canonicalize().ok().and_then(|server| Some((version(&server)?, server)));
            let Some((version, server)) = found else {
                println!("SKIPPED: {name} ({} does not run; run bench/scripts/fetch-peers)", dir.join(path).display());
                return None;
            };
            versions.insert(name, version);
            Some(server)
        };
        let valkey = server("Valkey", "valkey/bin/valkey-server");
        let postgres = server("PostgreSQL", "postgres/bin/postgres");
        Peers {
            etcd: server("etcd", "etcd/etcd").map(|server| Etcd { server }),
            zookeeper: zookeeper(dir),
            valkey_replicated: valkey.clone().map(|server| Valkey { server }),
            valkey_alone: valkey.map(|server| Valkey { server }),
            postgres: postgres.and_then(|server| Some(Postgres { programs: server.parent()?.to_owned() })),
            versions,
        }
    }
}

/// The first number with a dot in the output of `--version`.
fn version(program: &Path) -> Option<String> {
    let output = String::from_utf8(Command::new(program).arg("--version").output().ok()?.stdout).ok()?;
    let mut numbers = output.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    numbers.find(|number| number.contains('.')).map(str::to_owned)
}

fn zookeeper(dir: &Path) -> Option<ZooKeeper> {
    let jars = dir.join("zookeeper");
    let missing = match version(Path::new("java")) {
        Some(_) if jars.join("zookeeper.jar").exists() => return Some(ZooKeeper { jars }),
        Some(_) => format!("no {}; run bench/scripts/fetch-peers", jars.display()),
        None => "no java; install a Java runtime".to_owned(),
    };
    println!("SKIPPED: ZooKeeper ({missing})");
    None
}
