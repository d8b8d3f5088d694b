//! Turns flags and the configuration file into the settings of a member.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use rsm::{Backend, Durability, MemberId, NodeSettings};
use wire::secret::can_be_secret;
use wire::{Tls, TlsFiles};

use crate::{CommonSettings, MemberSettings, Program};

/// Linux hosts have a tmpfs here.
const SHARED_MEMORY: &str = "/dev/shm";

/// Maximum length of one label of a name in a certificate.
const DNS_LABEL_MAX_BYTES: usize = 63;

/// Maximum number of snapshot intervals that fit in the log. A snapshot lets the log free its older entries. The
/// replica lengthens the interval if the state is large or external.
const SNAPSHOTS_PER_LOG: u64 = 16;

impl CommonSettings {
    /// Validates the values and fills in the defaults. Returns the member's settings and the application's own, which
    /// `own` builds. An error is a one-line message that says what is wrong.
    pub(crate) fn settings<T>(
        &self,
        program: &Program,
        own: impl FnOnce() -> Result<T, String>,
    ) -> Result<(MemberSettings, T), String> {
        let id = self.id.ok_or_else(|| missing(program, "id"))?;
        let cluster = self.cluster.as_ref().ok_or_else(|| missing(program, "cluster"))?;
        let data_dir = self.data_dir.as_ref().ok_or_else(|| missing(program, "data-dir"))?;
        check_data_dir(data_dir)?;
        // `program.cluster` is the default name of a cluster, while `cluster` above is the list of members.
        let name = self.name.as_deref().unwrap_or(program.cluster);
        check_cluster_name(name)?;
        let Some(endpoint) = cluster.endpoint(MemberId(id)) else {
            return Err(format!("member {id} is not in the list {cluster}; add it to --cluster, or correct --id"));
        };

        let log_bytes = self.log_mib.map_or(program.log_mib, |mib| mib.0) << 20;
        let node = NodeSettings {
            backend: self.backend(data_dir)?,
            allow_volatile: self.allow_volatile.unwrap_or_default(),
            durability: self.durability.unwrap_or_default(),
            memory_dir: self.memory_dir.clone().unwrap_or_else(|| default_memory_dir(name, id, data_dir)),
            // The log is a ring buffer. This size applies only when the store is formatted.
            ring_bytes: log_bytes,
            snapshot_every_bytes: usize::try_from(log_bytes / SNAPSHOTS_PER_LOG).unwrap_or(usize::MAX),
            tls: self.tls(id, name)?,
            // This feature is for tests with real processes, which can allow a member to stay silent for longer.
            #[cfg(feature = "break-points")]
            timing: crate::control::timing(),
            ..NodeSettings::new(MemberId(id), name, cluster.0.clone(), data_dir)
        };
        node.check().map_err(|error| error.to_string())?;

        let own = own()?;

        let settings = MemberSettings {
            node,
            listen: self.listen.clone().unwrap_or_else(|| endpoint.clone()),
            listen_anywhere: self.insecure_listen_anywhere.unwrap_or_default(),
            metrics_listen: self.metrics_listen.clone(),
            log_format: self.log_format.unwrap_or_default(),
            otlp_endpoint: self.otlp_endpoint.clone(),
            #[cfg(feature = "break-points")]
            test_control: self.test_control.clone(),
        };
        settings.check_listen(&settings.listen).map_err(|error| error.to_string())?;
        Ok((settings, own))
    }

    fn tls(&self, id: u64, name: &str) -> Result<Option<Tls>, String> {
        let files = match (&self.tls_cert, &self.tls_key, &self.tls_ca) {
            (None, None, None) => return Ok(None),
            (Some(certificate), Some(key), Some(authority)) => TlsFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                authority: authority.clone(),
                cluster: name.to_owned(),
            },
            _ => return Err("TLS needs all of tls-cert, tls-key and tls-ca; set all three, or none".into()),
        };
        Tls::member(files, id).map(Some).map_err(|error| error.to_string())
    }

    fn backend(&self, data_dir: &Path) -> Result<Backend, String> {
        match (is_in_memory(data_dir), self.allow_volatile.unwrap_or_default()) {
            (false, _) => Ok(Backend::File),
            (true, true) if self.durability == Some(Durability::FullSs) => Ok(Backend::File),
            (true, true) => Ok(Backend::Shm),
            (true, false) => Err(format!(
                "{} is in memory, so a power failure would erase it; choose a directory on disk, or set \
                 allow-volatile to accept that risk",
                data_dir.display()
            )),
        }
    }
}

/// Fails if the directory cannot be created because its path or an ancestor is a file.
fn check_data_dir(data_dir: &Path) -> Result<(), String> {
    if let Some(existing) = data_dir.ancestors().find(|path| path.exists())
        && !existing.is_dir()
    {
        return Err(format!(
            "cannot use {} as the data directory, because {} is a file; choose another directory",
            data_dir.display(),
            existing.display()
        ));
    }
    Ok(())
}

/// Rejects a name that looks like a secret, because the name appears in logs and metrics.
fn check_cluster_name(name: &str) -> Result<(), String> {
    // A hash or a short random string may well be intended as a name.
    let is_hash = name.bytes().all(|byte| byte.is_ascii_hexdigit());
    if name.len() > DNS_LABEL_MAX_BYTES && can_be_secret(name) && !is_hash {
        return Err("the cluster name looks like a secret key; choose a short name".into());
    }
    Ok(())
}

fn missing(program: &Program, key: &str) -> String {
    let variable = program.variable(&key.to_uppercase().replace('-', "_"));
    format!(
        "the setting '{key}' is missing; pass --{key}, set {variable}, or add it to the --config file (see \
         {} --help)",
        program.name
    )
}

/// Returns the default log directory in `ring` mode. Its name depends on the data directory, so clusters with the same
/// name on one host use different directories.
fn default_memory_dir(name: &str, id: u64, data_dir: &Path) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()).hash(&mut hasher);
    Path::new(SHARED_MEMORY).join(format!("plumeria-{name}-{id}-{:016x}", hasher.finish()))
}

/// Returns whether the directory is on an in-memory file system, or would be if it were created.
pub fn is_in_memory(dir: &Path) -> bool {
    let existing = dir.ancestors().find(|dir| dir.exists()).filter(|dir| !dir.as_os_str().is_empty());
    daemon::platform::is_in_memory(existing.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tests::{PROGRAM, flags};

    const DIR: &str = env!("CARGO_MANIFEST_DIR");
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml/data");
    const LIST: &str = "1=127.0.0.1:7101,2=127.0.0.1:7102";

    fn settings(arguments: &[&str]) -> Result<MemberSettings, String> {
        let flags = flags(arguments).expect("valid flags");
        flags.settings(&PROGRAM, || Ok(())).map(|(settings, ())| settings)
    }

    #[test]
    fn incompatible_flags_are_rejected_with_the_reason() {
        let cases: &[(&[&str], &str)] = &[
            (&[], "the setting 'id' is missing; pass --id, set COUNTER_ID"),
            (&["--id", "1"], "the setting 'cluster' is missing"),
            (
                &["--id", "1", "--cluster", LIST],
                "the setting 'data-dir' is missing; pass --data-dir, set COUNTER_DATA_DIR",
            ),
            (&["--id", "1", "--cluster", LIST, "--data-dir", FILE], "Cargo.toml is a file"),
            (&["--id", "3", "--cluster", LIST, "--data-dir", DIR], "member 3 is not in the list 1=127.0.0.1:7101,2="),
            (
                &["--id", "1", "--cluster", LIST, "--data-dir", DIR, "--tls-cert", "c"],
                "TLS needs all of tls-cert, tls-key and tls-ca",
            ),
            (&["--id", "1", "--cluster", "1=a:1,2=b:2/witness", "--data-dir", DIR], "1 of 2 members are witnesses"),
            (
                &["--id", "1", "--cluster", "1=10.0.0.1:7101", "--data-dir", DIR],
                "refusing to listen on 10.0.0.1:7101 without TLS",
            ),
            (
                &["--id", "2", "--cluster", LIST, "--data-dir", DIR, "--listen", "[::]:0"],
                "refusing to listen on [::]:0",
            ),
        ];
        for (arguments, expected) in cases {
            let line = settings(arguments).expect_err("refused");
            assert!(line.contains(expected) && !line.contains('\n'), "{arguments:?}: {line}");
        }
    }

    #[test]
    fn a_member_listens_by_default_on_its_address_in_the_list() {
        let plain = ["--id", "2", "--cluster", "1=a:1, 2=b:2", "--data-dir", DIR];
        assert_eq!(settings(&plain).expect("right").listen.to_string(), "b:2");
        let other = [&plain[..], &["--listen", "c:3"]].concat();
        assert_eq!(settings(&other).expect("right").listen.to_string(), "c:3");
    }

    #[test]
    fn without_tls_an_externally_reachable_address_needs_a_flag() {
        let plain = ["--id", "1", "--cluster", "1=10.0.0.1:7101", "--data-dir", DIR];
        settings(&[&plain[..], &["--insecure-listen-anywhere"]].concat()).expect("right");
        for own in ["127.0.0.2:1", "[::1]:1", "localhost:1", "unix:/run/plumeria"] {
            settings(&[&plain[..], &["--listen", own]].concat()).expect("right");
        }
    }

    #[test]
    fn full_ss_uses_files_even_on_a_file_system_in_memory() {
        let shared = Path::new(SHARED_MEMORY);
        if !is_in_memory(shared) {
            test_size::skip("/dev/shm is not in memory");
            return;
        }
        let backend = |mode| {
            let plain = ["--id", "1", "--cluster", "1=a:1", "--allow-volatile", "--data-dir", SHARED_MEMORY];
            settings(&[&plain[..], &["--durability", mode]].concat()).expect("right").node.backend
        };
        assert_eq!((backend("nvm"), backend("full-ss")), (Backend::Shm, Backend::File));
    }

    #[test]
    fn a_data_directory_in_memory_needs_a_flag() {
        let plain = ["--id", "1", "--cluster", "1=a:1", "--data-dir", "/dev/shm/no/such/directory"];
        if is_in_memory(Path::new("/dev/shm")) {
            assert!(settings(&plain).expect_err("refused").contains("allow-volatile"));
            let allowed = [&plain[..], &["--allow-volatile"]].concat();
            assert_eq!(settings(&allowed).expect("right").node.backend, Backend::Shm);
            let taken_back = [&plain[..], &["--allow-volatile=false"]].concat();
            assert!(settings(&taken_back).expect_err("refused").contains("allow-volatile"));
        }
    }
}
