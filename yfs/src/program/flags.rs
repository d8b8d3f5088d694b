//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rsm_service::{CommonSettings, path};
use wire::input::{self, Endpoints, or_variable};
use wire::{Endpoint, Tls, TlsFiles};

use super::PROGRAM;
use crate::client::credentials::Credentials;
use crate::client::primary::StoreClient;
use crate::mount::losses::OnLoss;

/// Options of mount(8) that change how the file system behaves.
pub(super) const MOUNT_OPTIONS: [&str; 6] = ["ro", "nosuid", "nodev", "noexec", "sync", "dirsync"];
/// The region that S3 servers without regions expect.
const REGION: &str = "us-east-1";

/// A file system that several hosts can mount at once
///
/// yfs needs a store ('yfs store') and Plumeria lock servers ('lock-server'). 'yfs dev' starts everything on this host.
#[derive(Debug, Parser)]
#[command(name = "yfs", version)]
pub(super) struct Flags {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Start lock servers, a store and mounts on this host
    Dev(DevFlags),
    /// Run a member of the store, the replicated service that holds the files
    Store(Box<StoreFlags>),
    /// Create a new, empty store, once all its members are running
    ///
    /// Run this once, with every member in --store. It has no effect on an existing store. If a store has lost its
    /// data, use 'yfs restore' instead. Never run this command from a unit or hook.
    Init(AccessFlags),
    /// Mount the file system
    Mount(MountFlags),
    /// Show the store's members and all mounts
    Status(StatusFlags),
    /// List the files whose changes or exclusive flock locks were lost by a mount on this host
    ///
    /// Exits with code 1 if there are any. The mount then rejects changes until you pass --acknowledge.
    Losses(LossesFlags),
    /// Check the consistency of the whole file system
    Check(CheckFlags),
    /// Remove all mounts from the store after permanently losing their lock servers
    ///
    /// Stop all mounts first. Any changes they have not written are lost. You can then mount the file system
    /// with different lock servers.
    RemoveMounts(AccessFlags),
    /// Upgrade an older store's format, enabling the database, faster small writes and replays
    ///
    /// All members must be running this version, and older versions can no longer run as members afterwards.
    /// Mounts can keep running. New stores do not need upgrading.
    Upgrade(AccessFlags),
    /// Store large files' data in an S3 bucket
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Add, remove or replace a store member
    #[command(subcommand)]
    Members(MembersCommand),
    /// Save a point-in-time copy of the whole file system to a directory
    ///
    /// Mounts can keep running. If the directory holds an earlier backup of this file system, that backup is
    /// verified and replaced, and only new or damaged data is copied for large files. If any files cannot be
    /// read, the command lists them and exits with code 1.
    Backup(BackupFlags),
    /// Create the first member of a new store from a backup
    ///
    /// Takes the same flags as 'yfs store'. Afterwards, start the member and add the others. If any files in
    /// the backup are damaged, the command lists them and exits with code 1.
    Restore(Box<RestoreFlags>),
}

#[derive(Debug, Subcommand)]
pub(super) enum MembersCommand {
    /// Add a member, which you then start with an empty directory
    Add(MemberFlags),
    /// Wait until the others have all file data, then remove and stop a member
    Remove {
        /// Member id
        #[arg(value_parser = member_id)]
        id: u64,
        #[command(flatten)]
        loss: LossFlag,
        #[command(flatten)]
        access: AccessFlags,
    },
    /// Move a lost member to a new address, where you then start it with an empty directory
    Replace {
        #[command(flatten)]
        member: MemberFlags,
        #[command(flatten)]
        loss: LossFlag,
    },
}

#[derive(Debug, Args)]
pub(super) struct LossFlag {
    /// Skip checking that the other members have all file data. Any data stored only on this member is lost
    #[arg(long)]
    pub(super) accept_data_loss: bool,
}

#[derive(Debug, Args)]
pub(super) struct MemberFlags {
    /// Member id
    #[arg(value_parser = member_id)]
    pub(super) id: u64,
    /// Address that the member will listen on
    pub(super) address: Endpoint,
    #[command(flatten)]
    pub(super) access: AccessFlags,
}

#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    /// A new or empty directory, or one that holds an earlier backup
    pub(super) directory: PathBuf,
    /// Check the existing backup for damage instead of saving one. Does not need a store
    #[arg(long)]
    pub(super) verify: bool,
    #[command(flatten)]
    pub(super) access: AccessFlags,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
}

#[derive(Debug, Args)]
pub(super) struct RestoreFlags {
    /// Backup directory
    pub(super) backup: PathBuf,
    #[command(flatten)]
    pub(super) store: StoreFlags,
}

#[derive(Debug, Subcommand)]
pub(super) enum BucketCommand {
    /// Set the bucket, or change its endpoint
    ///
    /// Stop all mounts first. New data then goes to the bucket, while existing data stays on the members. This
    /// cannot be undone. Members and mounts need --bucket-credentials.
    Set(BucketFlags),
}

#[derive(Debug, Args)]
pub(super) struct BucketFlags {
    /// Bucket name, and the prefix for this file system's objects
    #[arg(value_name = "s3://NAME/PREFIX")]
    pub(super) bucket: String,
    /// URL of the S3 server, for example https://s3.eu-west-1.amazonaws.com
    #[arg(long, value_name = "URL")]
    pub(super) endpoint: String,
    /// Bucket region
    #[arg(long, default_value = REGION)]
    pub(super) region: String,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
    #[command(flatten)]
    pub(super) access: AccessFlags,
}

#[derive(Debug, Args)]
pub(super) struct CredentialsFlag {
    /// File containing AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the bucket, or 'cloud' to use this
    /// instance's or container's identity [env: YFS_BUCKET_CREDENTIALS]
    #[arg(long, value_name = "FILE|cloud", value_parser = path())]
    pub(super) bucket_credentials: Option<PathBuf>,
}

impl CredentialsFlag {
    pub(super) fn read(&self) -> Result<Option<Credentials>, String> {
        let source = or_variable(self.bucket_credentials.clone(), "YFS_BUCKET_CREDENTIALS", input::path)?;
        source.map(|source| Credentials::read(&source)).transpose()
    }
}

#[derive(Debug, Args)]
pub(super) struct DevFlags {
    /// Number of mounts, from 1 to 16
    #[arg(long, default_value_t = 2, value_parser = count_up_to(16))]
    pub(super) mounts: u16,
    /// Number of lock servers, and of store members, from 1 to 5
    #[arg(long, default_value_t = 3, value_parser = count_up_to(5))]
    pub(super) replicas: u16,
    /// Directory for data, logs and mounts [default: a temporary directory, removed on exit]
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
    /// Mount lease in seconds, from 1 to 300. If a mount crashes, the others can use its files after this time
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = lease_seconds)]
    pub(super) lease: u64,
    /// Run this shell command, then stop everything. YFS_MOUNTS lists the mount points, separated by colons
    #[arg(long, value_name = "COMMAND")]
    pub(super) exec: Option<String>,
    /// Store large files' data in this bucket
    #[arg(long, value_name = "s3://NAME/PREFIX", requires = "endpoint")]
    pub(super) bucket: Option<String>,
    /// URL of the S3 server
    #[arg(long, value_name = "URL", requires = "bucket")]
    pub(super) endpoint: Option<String>,
    /// Bucket region
    #[arg(long, default_value = REGION)]
    pub(super) region: String,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
}

#[derive(Debug, Args)]
pub(super) struct StoreFlags {
    #[command(flatten)]
    pub(super) settings: CommonSettings,
    /// TOML configuration file, whose keys are the flag names, except --bucket-credentials [env: YFS_STORE_CONFIG]
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
}

#[derive(Debug, Args)]
pub(super) struct MountFlags {
    /// Comma-separated lock server addresses [env: LOCK_ENDPOINTS]
    #[arg(long, value_name = "ADDRESS,...")]
    locks: Option<Endpoints>,
    /// Cluster name in the lock servers' certificates
    #[arg(long, default_value = "plumeria")]
    locks_name: String,
    /// Client certificate for the lock servers (PEM) [default: the same TLS files as for the store]
    #[arg(long, value_name = "FILE", value_parser = path(), requires_all = ["locks_tls_key", "locks_tls_ca"])]
    locks_tls_cert: Option<PathBuf>,
    /// Private key of --locks-tls-cert (PEM)
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "locks_tls_cert")]
    locks_tls_key: Option<PathBuf>,
    /// Trusted CA certificates for the lock servers
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "locks_tls_cert")]
    locks_tls_ca: Option<PathBuf>,
    #[command(flatten)]
    pub(super) access: AccessFlags,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
    /// Lease in seconds, from 1 to 300. If this mount crashes, other mounts can use its files after this time
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = lease_seconds)]
    pub(super) lease: u64,
    /// How long operations wait during an outage before failing, such as 90s, 10m or 2h, up to 24h. They always
    /// wait at least 30s
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = outage_grace)]
    pub(super) outage_grace: Duration,
    /// What to do after the mount loses changes or an exclusive flock lock
    #[arg(long, value_name = "ACTION", default_value = "refuse")]
    pub(super) errors: OnLoss,
    /// Comma-separated options, as for mount(8)
    #[arg(long, value_delimiter = ',', value_parser = MOUNT_OPTIONS)]
    pub(super) options: Vec<String>,
    /// Wait for the servers indefinitely instead of for 60 seconds, and make the mount point immutable so that
    /// nothing writes to it while it is unmounted. Undo that with 'chattr -i'
    #[arg(long)]
    pub(super) at_boot: bool,
    /// Leave the caller's session when the file system is mounted. `mount.yfs` sets it
    #[arg(long, hide = true)]
    pub(super) detach: bool,
    /// Mount point
    pub(super) directory: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct LossesFlags {
    /// Mount point
    pub(super) directory: PathBuf,
    /// Print the list one last time, and let the mount accept changes again
    #[arg(long)]
    pub(super) acknowledge: bool,
}

#[derive(Debug, Args)]
pub(super) struct StatusFlags {
    #[command(flatten)]
    pub(super) access: AccessFlags,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct CheckFlags {
    #[command(flatten)]
    pub(super) access: AccessFlags,
    /// Also read every copy of the file data and database. Members replace any damaged copies they find
    #[arg(long)]
    pub(super) data: bool,
    #[command(flatten)]
    pub(super) credentials: CredentialsFlag,
}

// How to reach the store.
#[derive(Debug, Args)]
pub(super) struct AccessFlags {
    /// Comma-separated addresses of the store's members [env: YFS_STORE]
    #[arg(long, value_name = "ADDRESS,...")]
    store: Option<Endpoints>,
    /// Cluster name in the store's certificates
    #[arg(long, default_value = PROGRAM.cluster)]
    pub(super) store_name: String,
    #[command(flatten)]
    pub(super) tls: TlsFlags,
}

/// Certificates. Without them, connections are neither encrypted nor authenticated.
#[derive(Debug, Args)]
pub(super) struct TlsFlags {
    /// Client certificate (PEM) [env: YFS_TLS_CERT]
    #[arg(long, value_name = "FILE", value_parser = path())]
    tls_cert: Option<PathBuf>,
    /// Client private key (PEM) [env: YFS_TLS_KEY]
    #[arg(long, value_name = "FILE", value_parser = path())]
    tls_key: Option<PathBuf>,
    /// Trusted CA certificates [env: YFS_TLS_CA]
    #[arg(long, value_name = "FILE", value_parser = path())]
    tls_ca: Option<PathBuf>,
}

impl MountFlags {
    /// Returns the addresses of the lock servers, and the certificates to connect to them.
    pub(super) fn locks(&self) -> Result<(Vec<Endpoint>, Option<Tls>), String> {
        let endpoints = addresses(self.locks.as_ref(), "lock server", "--locks", "LOCK_ENDPOINTS")?;
        let own = TlsFlags {
            tls_cert: self.locks_tls_cert.clone(),
            tls_key: self.locks_tls_key.clone(),
            tls_ca: self.locks_tls_ca.clone(),
        };
        let tls = if own.tls_cert.is_some() { &own } else { &self.access.tls };
        Ok((endpoints, tls.read(&self.locks_name)?))
    }
}

impl AccessFlags {
    /// Returns the addresses of the store's members, and the certificates to connect to them.
    pub(super) fn store(&self) -> Result<(Vec<Endpoint>, Option<Tls>), String> {
        Ok((addresses(self.store.as_ref(), "store", "--store", "YFS_STORE")?, self.tls.read(&self.store_name)?))
    }

    /// Returns a client of the store's primary.
    pub(super) fn client(&self) -> Result<StoreClient, String> {
        let (endpoints, tls) = self.store()?;
        StoreClient::new(endpoints, tls).ok_or_else(|| "no store addresses; pass --store or set YFS_STORE".into())
    }
}

fn member_id(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().filter(|id| *id > 0).ok_or("expected a member id (a positive integer)")
}

fn count_up_to(max: u16) -> impl Fn(&str) -> Result<u16, String> + Clone {
    move |text| {
        let count = text.parse().ok().filter(|count| (1..=max).contains(count));
        count.ok_or_else(|| format!("expected a whole number from 1 to {max}"))
    }
}

fn lease_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (1..=300).contains(seconds));
    seconds.ok_or("expected a whole number of seconds from 1 to 300, without a unit")
}

fn outage_grace(text: &str) -> Result<Duration, String> {
    const MAX: Duration = Duration::from_hours(24);
    let grace = input::duration(text)?;
    if grace > MAX {
        return Err("the outage grace can be at most 24h".into());
    }
    Ok(grace)
}

fn addresses(given: Option<&Endpoints>, servers: &str, flag: &str, variable: &str) -> Result<Vec<Endpoint>, String> {
    let list = or_variable(given.cloned(), variable, input::text::<Endpoints>)?;
    list.map(|list| list.0).ok_or_else(|| format!("no {servers} addresses; pass {flag} or set {variable}"))
}

impl TlsFlags {
    /// Reads the files, to connect to the members of this cluster.
    pub(super) fn read(&self, cluster: &str) -> Result<Option<Tls>, String> {
        let file = |given: &Option<PathBuf>, variable| or_variable(given.clone(), variable, input::path);
        let files = (
            file(&self.tls_cert, "YFS_TLS_CERT")?,
            file(&self.tls_key, "YFS_TLS_KEY")?,
            file(&self.tls_ca, "YFS_TLS_CA")?,
        );
        let (certificate, key, authority) = match files {
            (None, None, None) => return Ok(None),
            (Some(certificate), Some(key), Some(authority)) => (certificate, key, authority),
            _ => {
                return Err(
                    "--tls-cert, --tls-key and --tls-ca must be used together; set all three (or YFS_TLS_CERT, \
                     YFS_TLS_KEY and YFS_TLS_CA)"
                        .into(),
                );
            }
        };
        let files = TlsFiles { certificate, key, authority, cluster: cluster.into() };
        Tls::client(files).map(Some).map_err(|error| error.to_string())
    }
}
