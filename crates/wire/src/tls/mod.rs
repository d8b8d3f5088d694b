//! Mutual TLS: this process's certificate, and the authorities that it trusts.
//!
//! Each process has a certificate issued by a certificate authority (CA), and each side of a connection checks the
//! other's. As in Consul and Nomad, a certificate identifies a role in a cluster rather than a host, because members
//! can change addresses:
//!
//! | certificate of | DNS names | key usage |
//! |---|---|---|
//! | a member | `member-ID.CLUSTER` for members, `member.CLUSTER` for clients | server and client |
//! | a client | the client's own names | client |
//!
//! A client can therefore neither act as a server nor pose as a member.
//!
//! rustls and webpki check chains, dates, key usages and names. Only TLS 1.3 is supported, and sessions are never
//! resumed, so every connection presents its certificate again. New files replace the old ones only after passing the
//! checks that the peer will make, so damaged, half-written or expired files never replace working ones.

mod files;
mod packing;
pub(crate) mod signatures;

use std::fmt;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};

pub use self::files::{check_issued, crypto_provider, read_identity};
pub(crate) use self::files::{format_names, is_valid_for, names, uris};
use crate::per_process::{PerProcess, lock};

/// A process's TLS files, all in PEM format, and the name of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This process's certificate, followed by the intermediate certificates, if any.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Certificates of the trusted authorities.
    pub authority: PathBuf,
    /// Name of the cluster, which the members' certificates contain.
    pub cluster: String,
}

/// Where a certificate, a key or the authorities come from.
#[derive(Clone)]
pub enum Pem {
    /// A PEM file.
    File(PathBuf),
    /// Inline PEM text from the credentials.
    Text(String),
}

/// Like [`TlsFiles`], but each part can be inline text.
#[derive(Clone)]
pub struct TlsSource {
    /// For inline text, this holds a description instead of a path.
    files: TlsFiles,
    /// The certificate, the key and the authorities.
    texts: [Option<String>; 3],
}

impl TlsSource {
    pub(crate) fn new([certificate, key, authority]: [Pem; 3], cluster: String) -> Self {
        let split = |pem, what| match pem {
            Pem::File(path) => (path, None),
            Pem::Text(text) => (format!("the credentials' {what}").into(), Some(text)),
        };
        let certificate = split(certificate, "certificate");
        let key = split(key, "key");
        let authority = split(authority, "CA");
        let files = TlsFiles { certificate: certificate.0, key: key.0, authority: authority.0, cluster };
        TlsSource { files, texts: [certificate.1, key.1, authority.1] }
    }

    /// Like [`Tls::client`].
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn read(self) -> Result<Tls, TlsError> {
        Tls::read(self.files, self.texts, None)
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pem::File(path) => path.fmt(f),
            Pem::Text(_) => f.write_str("Text(..)"),
        }
    }
}

impl fmt::Debug for TlsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

/// Why the TLS files cannot be used. It displays as a single line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{}: {error}; correct the path or the file's permissions", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A file's contents are invalid.
    #[error("{}: {problem}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// The cluster name cannot be used in a certificate.
    #[error("the cluster name '{0}' cannot be used in a certificate; with TLS, use only letters, digits, '-' and '.'")]
    Cluster(String),
}

/// A process's certificate and trusted authorities, as last loaded. Clones share them.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    files: TlsFiles,
    /// See [`TlsSource`].
    texts: [Option<String>; 3],
    /// The member that the certificate must belong to. `None` for a client certificate.
    member: Option<u64>,
    /// The result of the first load. A forked child starts from it, and notices on its first dial if the files have
    /// changed since.
    first: LoadedFiles,
    last: PerProcess<Mutex<LoadedFiles>>,
}

/// The result of loading the files.
#[derive(Clone)]
struct LoadedFiles {
    /// Settings from the last successful attempt.
    configs: TlsConfigs,
    /// State of the files at the last attempt, successful or not.
    stamps: [Option<FileStamp>; 3],
    /// Whether the last attempt failed.
    is_rejected: bool,
}

/// TLS settings for the listening side and the dialling side.
#[derive(Clone)]
pub(crate) struct TlsConfigs {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    validity: RangeInclusive<SystemTime>,
    end_without_authority: SystemTime,
    authorities: Arc<[CertificateDer<'static>]>,
    authorities_fingerprint: u32,
}

impl TlsConfigs {
    /// Counts the CA certificates that the other settings lack.
    fn count_extra_authorities(&self, other: &TlsConfigs) -> usize {
        self.authorities.iter().filter(|root| !other.authorities.contains(root)).count()
    }
}

/// Which member must answer a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// This member.
    Member(u64),
    /// Any member of the cluster.
    AnyMember,
}

/// File metadata that reveals whether a file was changed or replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    modified_s: i64,
    modified_ns: i64,
    inode: u64,
    bytes: u64,
}

impl FileStamp {
    fn of(path: &Path) -> Option<FileStamp> {
        let found = fs::metadata(path).ok()?;
        let modified_s = found.mtime();
        let modified_ns = found.mtime_nsec();
        Some(FileStamp { modified_s, modified_ns, inode: found.ino(), bytes: found.size() })
    }
}

impl Tls {
    /// Reads a client's certificate.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn client(files: TlsFiles) -> Result<Tls, TlsError> {
        Tls::read(files, Default::default(), None)
    }

    /// Reads the given member's certificate, which must contain that member's names.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn member(files: TlsFiles, member: u64) -> Result<Tls, TlsError> {
        Tls::read(files, Default::default(), Some(member))
    }

    fn read(files: TlsFiles, texts: [Option<String>; 3], member: Option<u64>) -> Result<Tls, TlsError> {
        let stamps = files.stamps();
        let first = LoadedFiles { configs: files.read(&texts, member)?, stamps, is_rejected: false };
        Ok(Tls(Arc::new(Inner { files, texts, member, first, last: PerProcess::new() })))
    }

    fn last_loaded(&self) -> MutexGuard<'_, LoadedFiles> {
        lock(self.0.last.get(|| Mutex::new(self.0.first.clone())))
    }

    /// Reloads the files if any of them has changed.
    ///
    /// If the new files are invalid, this logs one line and keeps using the old ones. Open
    /// connections are unaffected.
    pub fn refresh(&self) {
        let stamps = self.0.files.stamps();
        let has_changed = self.last_loaded().stamps != stamps;
        if has_changed {
            self.read_again();
        } else if self.is_rejected() {
            // Unchanged files can become usable, if their permissions change or their validity period begins.
            drop(self.try_to_read());
        }
    }

    /// Reloads the files, even if they have not changed.
    pub fn read_again(&self) {
        if let Err(problem) = self.try_to_read() {
            tracing::warn!(
                error = %problem,
                "the new TLS files are invalid; the previous ones stay in use until you correct the files"
            );
        }
    }

    fn try_to_read(&self) -> Result<(), TlsError> {
        let Inner { files, texts, member, .. } = &*self.0;
        // Take the stamps before reading the files, so that a change during the read triggers another reload.
        self.last_loaded().stamps = files.stamps();
        let read = files.read(texts, *member);
        self.last_loaded().is_rejected = read.is_err();
        let sides = read?;
        let previous = std::mem::replace(&mut self.last_loaded().configs, sides.clone());
        let added = sides.count_extra_authorities(&previous);
        let removed = previous.count_extra_authorities(&sides);
        // This is a warning because a removed CA only locks its clients out when they next connect.
        if member.is_some() && added + removed > 0 {
            let file = files.authority.display();
            let fingerprint = self.authorities_fingerprint();
            tracing::warn!(
                %file,
                added,
                removed,
                %fingerprint,
                "the trusted CAs have changed; this affects only new connections"
            );
        }
        tracing::info!(certificate = %files.certificate.display(), "reloaded the TLS files");
        Ok(())
    }

    /// Returns whether the files were invalid when last read, so the previous ones are still in use.
    pub fn is_rejected(&self) -> bool {
        self.last_loaded().is_rejected
    }

    /// Returns a checksum of the trusted authorities' names and keys, regardless of their order. It is stable across
    /// versions.
    pub fn authorities_fingerprint(&self) -> String {
        format!("{:08x}", self.last_loaded().configs.authorities_fingerprint)
    }

    /// Returns the validity period of the current certificate and its intermediate certificates.
    /// It ends no later than the authority's certificate expires.
    pub fn validity(&self) -> RangeInclusive<SystemTime> {
        self.last_loaded().configs.validity.clone()
    }

    /// Returns whether the authority's certificate expires first, so that renewal requires another authority.
    #[doc(hidden)]
    pub fn ends_with_authority(&self) -> bool {
        let sides = self.last_loaded().configs.clone();
        *sides.validity.end() < sides.end_without_authority
    }

    /// Returns when the current certificate and its intermediate certificates expire, ignoring the authority's expiry.
    #[doc(hidden)]
    pub fn end_without_authority(&self) -> SystemTime {
        self.last_loaded().configs.end_without_authority
    }

    /// Returns the name in the given member's certificate.
    pub fn member_name(&self, member: u64) -> String {
        member_name(member, &self.0.files.cluster)
    }

    pub(crate) fn configs(&self) -> TlsConfigs {
        self.last_loaded().configs.clone()
    }

    pub(crate) fn expected_name(&self, expected: Expected) -> Result<ServerName<'static>, TlsError> {
        let cluster = &self.0.files.cluster;
        let name = match expected {
            Expected::Member(member) => member_name(member, cluster),
            Expected::AnyMember => any_member_name(cluster),
        };
        ServerName::try_from(name).map_err(|_| TlsError::Cluster(crate::secret::redacted(cluster).into()))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The keys must never end up in a log.
        f.debug_tuple("Tls").field(&self.0.files).finish()
    }
}

/// Returns the name in a member's certificate that the other members check.
pub fn member_name(member: u64, cluster: &str) -> String {
    format!("member-{member}.{cluster}")
}

/// Whether this is a name produced by [`member_name`], which only members expect when they dial.
pub(crate) fn is_member_name(name: &str) -> bool {
    name.starts_with("member-")
}

/// Returns the name in every member's certificate that clients check.
pub fn any_member_name(cluster: &str) -> String {
    format!("member.{cluster}")
}

impl TlsFiles {
    fn stamps(&self) -> [Option<FileStamp>; 3] {
        [&self.certificate, &self.key, &self.authority].map(|path| FileStamp::of(path))
    }
}

#[cfg(test)]
mod samples;
#[cfg(test)]
mod tests;
