//! The `setup` command, which writes a ready-to-use directory for each member and client of a cluster.
//!
//! It never modifies an existing member or client directory, and each directory appears either completely or not at
//! all. The same command can therefore also add a member, or recreate a deleted directory with a new certificate.
//!
//! **Only the first run creates a bootstrap code.** `lockctl init` deletes its file, and members that are written after
//! that get `no-bootstrap`.
//!
//! **A run without `--name`, `--address` or `--preferred-primaries` keeps the earlier choice.** Otherwise, for example,
//! a new member would not forward, and the single address would depend on the original members.

use std::fmt::Display;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use clap::Args;
use rsm::{Kind, MemberId, NodeSettings};
use rsm_service::certificates::{Authority, Holder};
use rsm_service::{MemberList, client_name, create_private_directory, create_private_file, path};
use wire::Endpoint;
use wire::credentials::Credentials;
use wire::input::read_text;

use crate::shell::edge::access::built_in::OPERATOR;
use crate::shell::options::preferred::PreferredPrimaries;
use crate::shell::options::table::BootstrapCode;
use crate::shell::program::PROGRAM;

/// Largest accepted file with a single value, such as the name of the cluster.
const VALUE_MAX_BYTES: u64 = 64 << 10;
/// Directory of the CA. No client can have this name.
const AUTHORITY_DIR: &str = "ca";
/// File in that directory with the name of the cluster. All other directories are deleted for a renewal.
const NAME_FILE: &str = "cluster-name";
/// Optional files in that directory, each with the last value of the flag of this name.
const ADDRESS_FILE: &str = "address";
const PREFERRED_FILE: &str = "preferred-primaries";
const CODE_FILE: &str = "bootstrap-code";
/// Distance between a member's port and the port of its metrics.
const METRICS_PORT_OFFSET: u16 = 10;
/// The same for its port `forward-listen`.
const FORWARD_PORT_OFFSET: u16 = 20;

#[derive(Debug, Args)]
pub(crate) struct SetupFlags {
    /// Output directory, created if missing. Existing member and client directories are left unchanged.
    #[arg(value_parser = path())]
    dir: PathBuf,
    /// List of all members: 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT. Append /witness to a witness's address.
    #[arg(long, value_name = "LIST")]
    cluster: MemberList,
    /// A client's DNS name or URI, as used in access rules. Repeat the flag for each client. The first run
    /// always creates a client named operator.
    #[arg(long = "client", value_name = "NAME", value_parser = client_name, default_value = OPERATOR)]
    clients: Vec<String>,
    /// Address of a load balancer or tunnel, used by all new clients except operator. New members get a
    /// forward-listen address on their own port plus 20. Remembered for later runs in this directory.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<Endpoint>,
    /// Ids of the members preferred as primary, such as 1,2. Remembered for later runs in this directory.
    #[arg(long, value_name = "LIST")]
    preferred_primaries: Option<PreferredPrimaries>,
    /// Cluster name, plumeria by default. Later runs in this directory keep the original name.
    #[arg(long)]
    name: Option<String>,
    /// Certificate lifetime in days. A new CA is valid for ten years.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Whether new members get `forward-listen`.
    #[arg(skip)]
    forwards: bool,
}

/// The path of a file in its directory, its text and its mode.
type File = (String, String, u32);

/// A directory that `setup` creates, unless it exists.
struct Directory {
    path: PathBuf,
    /// What the operator should do with the new directory.
    advice: String,
    files: Vec<File>,
}

pub(crate) fn setup(mut flags: SetupFlags) -> ExitCode {
    match flags.write_all() {
        Ok(lines) => PROGRAM.print(&lines),
        Err(line) => PROGRAM.complain(&line),
    }
}

/// The keys of a member's configuration file that show the choices of an earlier call.
#[derive(serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MemberChoices {
    preferred_primaries: Option<PreferredPrimaries>,
    forward_listen: Option<String>,
}

impl SetupFlags {
    /// Creates the directories that are missing. Returns the text for the operator, with one line for each.
    fn write_all(&mut self) -> Result<String, String> {
        let authority_dir = self.dir.join(AUTHORITY_DIR);
        let code_file = self.dir.join(CODE_FILE);
        let existing_authority = Authority::read(&authority_dir)?;
        let is_new_cluster = existing_authority.is_none();
        let name = self.cluster_name(&authority_dir.join(NAME_FILE), is_new_cluster)?;
        self.check_members(&name)?;

        // Existing directories would not accept certificates from a new CA.
        if is_new_cluster && fs::read_dir(&self.dir).is_ok_and(|mut entries| entries.next().is_some()) {
            let dir = self.dir.display();
            let authority_dir = authority_dir.display();
            return Err(format!(
                "{dir} is not empty, but has no CA; restore {authority_dir}, or choose a new directory"
            ));
        }
        let authority = existing_authority.map_or_else(Authority::new, Ok).map_err(|error| error.to_string())?;
        // The code authorises creating the cluster. It is `None` after `lockctl init` has deleted its file.
        let code = if is_new_cluster { Some(BootstrapCode::random()) } else { read_value(&code_file)? };

        // Some flags are stored next to the CA for later runs. `choices` holds the ones passed in this run, which are
        // stored below. `load_saved_choices` then fills in the omitted ones from earlier runs.
        let choices = self.choices();
        self.load_saved_choices(&authority_dir)?;

        // Prepare all content before the first write, so that an invalid flag leaves no files behind.
        let mut directories = Vec::new();
        if is_new_cluster {
            directories.push(self.authority_directory(&name, &authority));
        }
        directories.extend(self.member_directories(&name, &authority, code)?);
        directories.extend(self.client_directories(&name, &authority, is_new_cluster)?);

        if is_new_cluster && let Some(code) = code {
            create_private_file(&code_file, &format!("{code}\n"), 0o600).map_err(path_error(&code_file))?;
        }
        let mut lines = create_missing(directories)?;
        for (flag, value) in choices {
            let file = authority_dir.join(flag);
            // A failure is only a warning: the directories are complete, and the CA's directory may be read-only.
            if let Err(error) = write_value(&file, &value) {
                lines += &format!("{}: {error}; pass --{flag} again each time you run setup\n", file.display());
            }
        }
        if code.is_some() {
            lines +=
                &format!("once all members are running, create the cluster: lockctl init {}\n", code_file.display());
        }
        Ok(lines)
    }

    fn authority_directory(&self, name: &str, authority: &Authority) -> Directory {
        let issued = authority.issued().clone();
        let files = vec![
            ("ca.crt".into(), issued.certificate, 0o644),
            ("ca.key".into(), issued.key, 0o600),
            (NAME_FILE.into(), format!("{name}\n"), 0o644),
        ];
        Directory {
            path: self.dir.join(AUTHORITY_DIR),
            advice: "the CA; keep it private, and do not copy it to any member or client".into(),
            files,
        }
    }

    fn member_directories(
        &self,
        name: &str,
        authority: &Authority,
        code: Option<BootstrapCode>,
    ) -> Result<Vec<Directory>, String> {
        let mut directories = Vec::new();
        for (id, endpoint, _) in &self.cluster.0 {
            let holder = Holder::Member(id.0, name.to_owned());
            let mut files = self.client_files(name, authority, &holder)?;
            files.push(("plumeria.toml".into(), self.member_config(name, *id, endpoint, code)?, 0o644));
            files.push(("install".into(), include_str!("install.sh").into(), 0o755));

            let (host, _) = split(endpoint)?;
            let advice = format!("copy it to {host}, and run its script 'install' there as root");
            directories.push(Directory { path: self.dir.join(holder.file_stem()), advice, files });
        }
        Ok(directories)
    }

    /// A directory for each `--client`. A new cluster always gets one for [`OPERATOR`], which must create the cluster.
    fn client_directories(
        &self,
        name: &str,
        authority: &Authority,
        is_new_cluster: bool,
    ) -> Result<Vec<Directory>, String> {
        let mut clients = self.clients.clone();
        if is_new_cluster && !clients.iter().any(|client| client == OPERATOR) {
            clients.insert(0, OPERATOR.to_owned());
        }

        let mut directories = Vec::new();
        for client in clients {
            let holder = Holder::Client(client);
            let advice = format!(
                "for a client of {}; set LOCK_CREDENTIALS to the line in its file 'credentials'",
                self.endpoints(&holder)
            );
            let files = self.client_files(name, authority, &holder)?;
            directories.push(Directory { path: self.dir.join(holder.file_stem()), advice, files });
        }
        Ok(directories)
    }

    /// The flags that later calls must remember, each with its value.
    fn choices(&self) -> Vec<(&'static str, String)> {
        let list = |it: &PreferredPrimaries| it.ids().iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        let address = self.address.iter().map(|address| (ADDRESS_FILE, address.to_string()));
        address.chain(self.preferred_primaries.iter().map(|ids| (PREFERRED_FILE, list(ids)))).collect()
    }

    /// Fills missing flags from earlier calls. An earlier version has left its choices only in the members'
    /// directories.
    fn load_saved_choices(&mut self, authority_dir: &Path) -> Result<(), String> {
        let configs = self.cluster.0.iter().map(|(id, ..)| self.dir.join(format!("member-{id}/plumeria.toml")));
        let members: Vec<MemberChoices> = configs.filter_map(|file| PROGRAM.read_toml(&file).ok()).collect();
        if self.address.is_none() {
            self.address = read_value(&authority_dir.join(ADDRESS_FILE))?;
        }
        if self.preferred_primaries.is_none() {
            let of_members = members.iter().find_map(|member| member.preferred_primaries.clone());
            self.preferred_primaries = read_value(&authority_dir.join(PREFERRED_FILE))?.or(of_members);
        }
        self.forwards = self.address.is_some() || members.iter().any(|member| member.forward_listen.is_some());
        Ok(())
    }

    /// Members refuse certificates for another name, so only the first run chooses it.
    fn cluster_name(&self, file: &Path, is_new_cluster: bool) -> Result<String, String> {
        if is_new_cluster {
            return Ok(self.name.as_deref().unwrap_or(PROGRAM.cluster).to_owned());
        }
        let text = read_text(file, VALUE_MAX_BYTES)
            .map_err(|error| format!("{}: {error}; this file must contain the cluster's name", file.display()))?;
        let first = text.trim();
        match self.name.as_deref().filter(|name| *name != first) {
            None => Ok(first.to_owned()),
            Some(name) => Err(format!(
                "{} is for the cluster '{first}', not '{name}'; leave out --name, or choose a new directory",
                self.dir.display()
            )),
        }
    }

    /// Refuses what would keep a member from starting.
    fn check_members(&self, name: &str) -> Result<(), String> {
        // The cluster's name becomes part of the DNS names in the members' certificates.
        if !is_dns_name(name) {
            return Err(wire::TlsError::Cluster(name.to_owned()).to_string());
        }
        // The client's directory would have the same path as the file with the bootstrap code.
        if self.clients.iter().any(|client| client == CODE_FILE) {
            return Err(format!("the name '{CODE_FILE}' is reserved; choose another name for the client"));
        }

        for id in self.preferred_primaries.iter().flat_map(PreferredPrimaries::ids) {
            let is_replica = self.cluster.0.iter().any(|(member, _, kind)| member.0 == id && *kind == Kind::Replica);
            if !is_replica {
                return Err(format!("member {id} cannot be a preferred primary: it is a witness, or not in --cluster"));
            }
        }

        // Each member makes the same check at startup.
        for (id, ..) in &self.cluster.0 {
            let settings = NodeSettings::new(*id, name, self.cluster.0.clone(), &self.dir);
            settings.check().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Operators and backups ask each member itself.
    fn endpoints(&self, holder: &Holder) -> String {
        match (&self.address, holder) {
            (Some(address), Holder::Client(name)) if name != OPERATOR => address.to_string(),
            _ => self.cluster.0.iter().map(|(_, endpoint, _)| endpoint.to_string()).collect::<Vec<_>>().join(","),
        }
    }

    /// The files with which `lockctl` reaches the cluster. A member's host uses them for its backups.
    fn client_files(&self, name: &str, authority: &Authority, holder: &Holder) -> Result<Vec<File>, String> {
        let issued = authority.issue_verified(holder, self.days)?;
        let stem = holder.file_stem();
        let endpoints = self.endpoints(holder);
        let config = format!(
            r#"# How lockctl reaches the cluster. The paths begin at the folder of this file.
endpoints = "{endpoints}"
tls-cert = "tls/{stem}.crt"
tls-key = "tls/{stem}.key"
tls-ca = "tls/ca.crt"
tls-cluster = "{name}"
"#
        );
        let mut files = vec![
            (format!("tls/{stem}.crt"), issued.certificate.clone(), 0o644),
            (format!("tls/{stem}.key"), issued.key.clone(), 0o600),
            ("tls/ca.crt".into(), authority.issued().certificate.clone(), 0o644),
            ("lockctl.toml".into(), config, 0o644),
        ];
        if matches!(holder, Holder::Client(_)) {
            let cluster = name.to_owned();
            let authority = authority.issued().certificate.clone();
            let all = Credentials { endpoints, cluster, authority, certificate: issued.certificate, key: issued.key };
            files.push(("credentials".into(), all.line() + "\n", 0o600));
        }
        Ok(files)
    }

    fn member_config(
        &self,
        name: &str,
        id: MemberId,
        endpoint: &Endpoint,
        code: Option<BootstrapCode>,
    ) -> Result<String, String> {
        let cluster = &self.cluster;
        let (host, port) = split(endpoint)?;
        let metrics_port = port + METRICS_PORT_OFFSET;
        let forward_port = port.checked_add(FORWARD_PORT_OFFSET);
        let forwarding = match (forward_port, self.forwards) {
            (Some(port), true) => format!("forward-listen = \"{host}:{port}\""),
            (None, true) => {
                return Err(format!(
                    "{endpoint}: the port is too high, because forward-listen uses this port plus 20; \
                     choose a lower one"
                ));
            }
            (port, false) => format!("#forward-listen = \"{host}:{}\"", port.unwrap_or_default()),
        };
        let preferred = self.preferred_primaries.as_ref().map(|ids| format!("preferred-primaries = {ids}\n"));
        let preferred = preferred.unwrap_or_default();
        let bootstrap = code.map_or("no-bootstrap = true".into(), |code| format!("bootstrap-code = \"{code}\""));
        Ok(format!(
            r#"# Member {id} of a Plumeria cluster. `lock-server --help` explains all settings.
id = {id}
name = "{name}"
cluster = "{cluster}"
{preferred}data-dir = "/var/lib/plumeria"

# This member never creates a cluster by itself.
{bootstrap}

tls-cert = "/etc/plumeria/tls/member-{id}.crt"
tls-key = "/etc/plumeria/tls/member-{id}.key"
tls-ca = "/etc/plumeria/tls/ca.crt"

# For a load balancer or a tunnel. This port leads to the primary.
# The load balancer must allow 3 connections per client (more with forward-spares), and 2 idle minutes.
{forwarding}

# Metrics and health. This port needs no authentication.
metrics-listen = "{host}:{metrics_port}"

# plumeria-backup.timer writes this file. The metrics report its age.
backup-file = "/var/lib/plumeria-backup/plumeria.backup"
"#
        ))
    }
}

/// Whether the name consists of valid DNS labels, of which the last one is no number.
fn is_dns_name(name: &str) -> bool {
    let last_label = name.rsplit('.').next().unwrap_or(name);
    name.split('.').all(is_dns_label) && last_label.parse::<u64>().is_err()
}

fn is_dns_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && label.trim_matches('-') == label
}

/// Creates each directory that does not exist. Returns one line for each directory, new or not.
fn create_missing(directories: Vec<Directory>) -> Result<String, String> {
    let mut lines = String::new();
    for Directory { path, advice, files } in directories {
        let description = if path.exists() {
            describe_existing(&path, &files)
        } else {
            create_private_directory(&path, &files).map_err(path_error(&path))?;
            advice
        };
        lines += &format!("{}: {description}\n", path.display());
    }
    Ok(lines)
}

/// Describes a directory that exists, and names each setting of this call that it lacks.
fn describe_existing(directory: &Path, wanted: &[File]) -> String {
    // A member has kept its id, but has a different address or kind.
    let config = text_or_empty(&directory.join("plumeria.toml"));
    if let Some(old) = own_entry(&config)
        && let Some(new) = wanted.iter().find_map(|(_, text, _)| own_entry(text))
        && old != new
    {
        return format!("already exists, but it is for {old}, not {new}; delete it and run this command again");
    }

    let missing = missing_settings(directory, wanted, "plumeria.toml", &["forward-listen", "preferred-primaries"]);
    if !missing.is_empty() {
        return format!(
            "already exists and was not changed, so it lacks {missing}; set that in /etc/plumeria/plumeria.toml on \
             its host, and restart the member"
        );
    }

    // A member's directory also has `lockctl.toml`, but no credentials.
    let is_client = wanted.iter().any(|(name, ..)| name == "credentials");
    let missing = missing_settings(directory, wanted, "lockctl.toml", &["endpoints"]);
    if is_client && !missing.is_empty() {
        return format!("already exists and was not changed, so it lacks {missing}; delete it to generate a new one");
    }
    "already exists and was not changed; delete it to generate a new one".into()
}

/// Returns the lines with these keys that the wanted `file` has and the existing one lacks, joined by "and".
fn missing_settings(directory: &Path, wanted: &[File], file: &str, keys: &[&str]) -> String {
    let Some((_, wanted_text, _)) = wanted.iter().find(|(name, ..)| name == file) else { return String::new() };
    let existing_text = text_or_empty(&directory.join(file));

    let mut missing = Vec::new();
    for line in wanted_text.lines() {
        let has_key = keys.iter().any(|key| line.starts_with(key));
        let exists = existing_text.lines().any(|existing| existing == line);
        if has_key && !exists {
            missing.push(line);
        }
    }
    missing.join(" and ")
}

/// Reads a file that an operator may have edited, as the binaries do.
fn text_or_empty(file: &Path) -> String {
    const MAX_BYTES: u64 = 1 << 20;
    wire::input::read_text(file, MAX_BYTES).unwrap_or_default()
}

/// What the list in a member's configuration says about that member, if the file has the layout that `setup` writes.
fn own_entry(config: &str) -> Option<&str> {
    let value = |start| config.lines().find_map(|line| line.strip_prefix(start));
    let id = value("id = ")?;
    value("cluster = ")?.split(['"', ',']).find_map(|entry| entry.strip_prefix(id)?.strip_prefix('='))
}

/// The host and the port of a member.
fn split(endpoint: &Endpoint) -> Result<(&str, u16), String> {
    let Endpoint::Tcp(address) = endpoint else { return Err(format!("{endpoint} is a Unix socket; use HOST:PORT")) };
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    if matches!(host, "0.0.0.0" | "[::]") {
        return Err(format!("other hosts cannot connect to {address}; use the address of the member's host"));
    }
    let last = u16::MAX - METRICS_PORT_OFFSET;
    let port = port.parse().ok().filter(|port| (1024..=last).contains(port));
    port.map(|port| (host, port)).ok_or_else(|| format!("cannot use {address}; choose a port from 1024 to {last}"))
}

/// Reads a file with one line. Returns `None` if the file does not exist.
fn read_value<T: FromStr<Err: Display>>(file: &Path) -> Result<Option<T>, String> {
    if !file.try_exists().map_err(path_error(file))? {
        return Ok(None);
    }
    let value =
        read_text(file, VALUE_MAX_BYTES).and_then(|text| text.trim().parse::<T>().map_err(|error| error.to_string()));
    value.map(Some).map_err(|line| format!("{}: {line}", file.display()))
}

/// Creates or replaces a file with one line, completely or not at all.
fn write_value(file: &Path, value: &str) -> io::Result<()> {
    let unfinished = file.with_file_name(format!(".new-{}", std::process::id()));
    create_private_file(&unfinished, &format!("{value}\n"), 0o644)?;
    fs::rename(unfinished, file)
}

fn path_error(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
