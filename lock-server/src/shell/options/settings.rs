//! Validates a lock server's settings, and fills in their defaults.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use rsm_service::{BootstrapPolicy, MemberSettings};

use crate::shell::edge::access::Access;
use crate::shell::options::history::HistorySettings;
use crate::shell::options::table::LockSettings;
use crate::shell::program::PROGRAM;

/// The settings that are specific to a lock server.
#[derive(Clone, Default)]
pub(crate) struct ResolvedLockSettings {
    /// The rules file, if there is one.
    pub(crate) access: Option<Access>,
    /// Number of threads for clients, in addition to the runtime that the server starts in.
    pub(crate) network_threads: usize,
    pub(crate) history: HistorySettings,
    pub(crate) bootstrap: BootstrapPolicy,
    /// The source of the fields above, and of the settings that need no validation.
    pub(crate) table: LockSettings,
}

/// Combines flags, variables and the configuration file, in this order of precedence.
pub(crate) fn resolve(
    flags: LockSettings,
    file: Option<PathBuf>,
) -> Result<(MemberSettings, ResolvedLockSettings), String> {
    let (settings, admission) = PROGRAM.resolve(flags, file, |table| {
        Ok(ResolvedLockSettings {
            access: access(table)?,
            network_threads: network_threads(table.network_threads)?,
            history: HistorySettings::new(table)?,
            bootstrap: table.bootstrap_policy()?,
            table: table.clone(),
        })
    })?;
    if let Some(address) = &admission.table.forward_listen {
        settings.check_listen(address).map_err(|error| format!("forward-listen: {error}"))?;
        if [Some(&settings.listen), settings.metrics_listen.as_ref()].contains(&Some(address)) {
            return Err(format!("forward-listen: this member already uses {address}; choose another port"));
        }
    }
    Ok((settings, admission))
}

/// The replica becomes the bottleneck before this many threads do. Each thread uses four of the file descriptors that a
/// member reserves for itself.
const NETWORK_THREADS_MAX: usize = 8;

fn network_threads(wanted: Option<usize>) -> Result<usize, String> {
    match wanted.unwrap_or_else(default_network_threads) {
        count @ ..=NETWORK_THREADS_MAX => Ok(count),
        count => Err(format!("network-threads is {count}, but must be from 0 to {NETWORK_THREADS_MAX}")),
    }
}

/// The other cores are for the replica, the log and the kernel. Even a single core gets a thread, because an election
/// can stall while the members' messages queue behind those of clients.
fn default_network_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (cores / 2).clamp(1, NETWORK_THREADS_MAX)
}

fn access(table: &LockSettings) -> Result<Option<Access>, String> {
    match (&table.access_rules, &table.common.tls_cert) {
        (None, _) => Ok(None),
        (Some(path), Some(_)) => Access::read(path).map(Some),
        (Some(_), None) => Err(
            "access-rules need TLS, because they identify clients by their certificates; set tls-cert too, or leave \
             out access-rules"
                .into(),
        ),
    }
}

/// Describes the member that these settings start.
pub(crate) fn describe(settings: &MemberSettings, admission: &ResolvedLockSettings) -> String {
    let ResolvedLockSettings { access, history, table, .. } = admission;
    let mut text = format!(
        "{}bootstrap   {}\nhistory     {history}\n",
        settings.describe(),
        table.describe_bootstrap(admission.bootstrap)
    );
    if let Some(address) = &table.forward_listen {
        let spares = if table.allows_forwarded_spares() { ", with spare connections" } else { "" };
        text += &format!("forwards    {address}, to the primary{spares}\n");
    } else if table.allows_forwarded_spares() {
        text += "warning     forward-spares has no effect without forward-listen\n";
    }
    let preferred = table.preferred_primaries();
    if !preferred.ids().is_empty() {
        text += &format!("primary     preferably one of {preferred}\n");
    }
    if let Some(access) = access {
        text += "access      controlled by the access-rules file\n";
        text.extend(access.warnings().iter().map(|warning| format!("warning     access {warning}\n")));
    } else if settings.node.tls.is_some() {
        text += "access      default: only the client 'operator' and the members can manage the cluster\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::*;
    use crate::shell::options::flags::Flags;

    const EXAMPLE: &str = include_str!("../../../plumeria.toml.example");
    const PLAIN: &str = "id = 2\ncluster = \"1=a:1,2=b:2\"\ndata-dir = \"/\"\n";

    fn with_file(text: &[u8]) -> Result<MemberSettings, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("plumeria.toml");
        std::fs::write(&path, text).expect("written");
        resolve(LockSettings::default(), Some(path)).map(|(settings, _)| settings)
    }

    /// Returns each key in the example with its line, whether it is set or commented out.
    fn example_keys() -> Vec<(&'static str, &'static str)> {
        let lines = EXAMPLE.lines().map(|line| line.strip_prefix('#').unwrap_or(line));
        let keys = lines.filter_map(|line| line.split_once(" = ").map(|(key, _)| (key, line)));
        keys.filter(|(key, _)| !key.is_empty() && key.bytes().all(|b| b.is_ascii_lowercase() || b == b'-')).collect()
    }

    #[test]
    fn the_example_shows_every_flag_once_and_nothing_else() {
        let command = Flags::command();
        let not_in_files = ["config", "test-control", "help", "version"];
        let flags = command.get_arguments().filter_map(|argument| argument.get_long());
        let flags: BTreeSet<&str> = flags.filter(|flag| !not_in_files.contains(flag)).collect();
        let keys: Vec<&str> = example_keys().iter().map(|(key, _)| *key).collect();
        assert_eq!(keys.iter().copied().collect::<BTreeSet<_>>(), flags);
        assert_eq!(keys.len(), flags.len(), "a key twice: {keys:?}");
    }

    #[test]
    fn the_example_is_valid_as_it_is_and_with_every_key_set() {
        with_file(EXAMPLE.as_bytes()).expect("right");
        let (tls, rest): (Vec<_>, Vec<_>) =
            example_keys().into_iter().partition(|(key, _)| key.starts_with("tls-") || *key == "access-rules");
        let lines = |keys: &[(&str, &str)]| keys.iter().map(|(_, line)| format!("{line}\n")).collect::<String>();
        let line = with_file(lines(&rest).as_bytes()).expect_err("refused");
        assert!(line.contains("plumeria.toml: refusing to listen on 0.0.0.0:7101"), "{line}");
        let open = lines(&rest).replace("listen-anywhere = false", "listen-anywhere = true");
        with_file(open.as_bytes()).expect("right");
        let all = lines(&[rest, tls].concat());
        let line = with_file(all.as_bytes()).expect_err("there are no such files here");
        assert!(line.contains("/etc/plumeria/tls/member-1.crt: No such file"), "{line}");
    }

    #[test]
    fn the_description_has_the_warnings_about_access_rules() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("access.toml");
        std::fs::write(&path, "[[rule]]\nclient = \"*.a\"\nmay = [\"list\"]\n").expect("written");
        let settings = with_file(PLAIN.as_bytes()).expect("right");
        let text = describe(
            &settings,
            &ResolvedLockSettings {
                access: Some(Access::read(&path).expect("valid")),
                ..ResolvedLockSettings::default()
            },
        );
        assert!(text.contains("warning     access rule 1: the client '*.a' contains '*'"), "{text}");
    }

    #[test]
    fn access_rules_without_tls_are_refused() {
        let line = with_file(format!("{PLAIN}access-rules = \"r\"").as_bytes()).expect_err("refused");
        assert!(line.contains("plumeria.toml: access-rules need TLS"), "{line}");
    }
}
