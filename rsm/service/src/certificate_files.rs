//! The `certs` command, which creates a CA and the member and client certificates for mutual TLS.
//!
//! The command creates all of its files or none. It never overwrites a file, and only the owner can read the keys. If
//! only one of the CA's two files exists, it fails instead of creating a new CA, because members that trust the old CA
//! would reject certificates from a new one. Each certificate is verified against the CA's certificate before any file
//! is written.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use daemon::files::NewFile;
use wire::input::read_text;

use crate::certificates::{Authority, CertifiedKey, DAY, Holder};
use crate::{Program, path};

/// Name of the CA's files, without their extensions.
const AUTHORITY_STEM: &str = "ca";
/// Maximum size of a CA file, which needs only a few KiB.
const PEM_MAX_BYTES: u64 = 1 << 20;
/// Maximum length of a client name, which must fit in a file name.
const NAME_MAX_BYTES: usize = 200;

/// Flags of the command that creates certificates.
#[derive(Debug, Args)]
pub struct CertsFlags {
    /// Output directory, created if missing. Existing files are never overwritten.
    #[arg(value_parser = path())]
    pub dir: PathBuf,
    /// A member id. Repeat the flag for each member.
    #[arg(long = "member", value_name = "ID")]
    pub members: Vec<u64>,
    /// A client's DNS name or URI, as used in access rules. Repeat the flag for each client.
    #[arg(long = "client", value_name = "NAME", value_parser = client_name)]
    pub clients: Vec<String>,
    /// Cluster name, which must match the members' configuration.
    #[arg(long, default_value = "{cluster}")]
    pub name: String,
    /// Certificate lifetime in days. A new CA is valid for ten years.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
}

impl Program {
    /// Creates certificates, and prints their file names.
    pub fn create_certificates(&self, flags: &CertsFlags) -> ExitCode {
        match write_all(flags) {
            Ok(lines) => self.print(&lines),
            Err(line) => self.complain(&line),
        }
    }
}

/// Validates a client name, which is a URI or a DNS name. A client must not be named like a member.
///
/// # Errors
/// Returns a message that says what to write instead.
pub fn client_name(text: &str) -> Result<String, String> {
    let is_too_long = text.len() > NAME_MAX_BYTES;
    if let Some((scheme, rest)) = text.split_once(':') {
        if is_too_long || !is_uri(scheme, rest) {
            return Err(format!(
                "use a URI of at most {NAME_MAX_BYTES} ASCII characters, such as spiffe://example.org/shop"
            ));
        }
        return Ok(text.to_owned());
    }

    if is_too_long || !text.split('.').all(is_dns_label) {
        return Err("use lower-case letters, digits, '-' and '.', as in a host name, or a URI".into());
    }
    // A client's files are named after it, and sit next to the CA's and the members' files.
    if text == AUTHORITY_STEM || text.starts_with("member") {
        return Err("'ca' and names that begin with 'member' are reserved".into());
    }
    Ok(text.to_owned())
}

/// Whether the parts before and after the first colon form a URI.
fn is_uri(scheme: &str, rest: &str) -> bool {
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let is_printable = rest.bytes().all(|byte| byte.is_ascii_graphic());
    // `host:7101`, `host:7101/` and `scheme://` look like URIs, but as client names they are mistakes.
    let is_port_or_empty = rest.chars().all(|c| c == '/' || c.is_ascii_digit());
    is_scheme && is_printable && !is_port_or_empty
}

/// Whether this is a valid label of a lowercase DNS name.
fn is_dns_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && !label.starts_with('-')
        && !label.ends_with('-')
}

impl Holder {
    /// The name of its files, without the extension. It contains '_' only for a URI.
    pub fn file_stem(&self) -> String {
        self.stem().replace("://", "_").replace(|c: char| !c.is_ascii_alphanumeric() && !"-.".contains(c), "_")
    }
}

impl Authority {
    /// Reads the CA in a directory. Returns `None` if neither of the CA's files exists.
    ///
    /// # Errors
    /// Returns a one-line message with the cause and the remedy.
    pub fn read(dir: &Path) -> Result<Option<Authority>, String> {
        let (certificate, key) = cert_and_key_paths(dir, AUTHORITY_STEM);
        let (missing, found) = match (certificate.exists(), key.exists()) {
            (false, false) => return Ok(None),
            (true, false) => (key.display(), certificate.display()),
            (false, true) => (certificate.display(), key.display()),
            (true, true) => {
                let read = |path: &Path| {
                    read_text(path, PEM_MAX_BYTES).map_err(|problem| format!("{}: {problem}", path.display()))
                };
                let again = Authority::from_issued(CertifiedKey { certificate: read(&certificate)?, key: read(&key)? });
                return again
                    .map(Some)
                    .map_err(|error| format!("cannot use {}: {error}; choose another directory", key.display()));
            }
        };
        Err(format!("{missing} is missing; restore it next to {found}, or choose another directory to create a new CA"))
    }

    /// Issues a certificate, and checks it as the members will.
    ///
    /// # Errors
    /// Returns a one-line message with the cause and the remedy.
    pub fn issue_verified(&self, holder: &Holder, days: u32) -> Result<CertifiedKey, String> {
        let issued = self.issue(holder, SystemTime::now() + days * DAY);
        let issued = issued.map_err(|error| format!("{}: {error}", holder.stem()))?;
        wire::check_issued(&issued.certificate, &self.issued().certificate).map_err(|problem| {
            format!(
                "the CA in ca.crt and ca.key cannot issue certificates: {problem}; restore the original files, or \
                 choose another directory to create a new CA"
            )
        })?;
        Ok(issued)
    }
}

/// The files of a certificate and its key.
fn cert_and_key_paths(dir: &Path, stem: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{stem}.crt")), dir.join(format!("{stem}.key")))
}

/// Creates a certificate and a key for each member and client, and a CA if the directory has none. Returns one line for
/// the user about each certificate.
fn write_all(flags: &CertsFlags) -> Result<String, String> {
    let CertsFlags { dir, members, clients, name, days } = flags;
    let members = members.iter().map(|member| Holder::Member(*member, name.clone()));
    let holders: Vec<_> = members.chain(clients.iter().cloned().map(Holder::Client)).collect();

    daemon::files::create_dir(dir, 0o700).map_err(file_error(dir))?;
    for holder in &holders {
        let (certificate, key) = cert_and_key_paths(dir, &holder.file_stem());
        if let Some(found) = [certificate, key].iter().find(|path| path.exists()) {
            return Err(format!(
                "{} already exists; to reissue it, first delete both the .crt and the .key file",
                found.display()
            ));
        }
    }

    // Move the files into place only once all have been written, so that an error leaves none behind.
    let mut pending = Vec::new();
    let mut lines = String::new();
    let authority = if let Some(authority) = Authority::read(dir)? {
        authority
    } else {
        let authority = Authority::new().map_err(|error| error.to_string())?;
        let what = "the CA, for all members and clients; keep its key private";
        let certificate = write_pair(dir, AUTHORITY_STEM, authority.issued(), &mut pending)?;
        lines += &format!("{}: {what}\n", certificate.display());
        authority
    };
    for holder in &holders {
        let issued = authority.issue_verified(holder, *days)?;
        let what = match holder {
            Holder::Member(..) => "for a member, together with the .key file",
            Holder::Client(_) => "for a client, together with the .key file",
        };
        let certificate = write_pair(dir, &holder.file_stem(), &issued, &mut pending)?;
        lines += &format!("{}: {what}\n", certificate.display());
    }

    create_all(pending)?;
    Ok(lines)
}

/// Writes a key and its certificate, and adds them to `pending` with their paths. Returns the certificate's path.
fn write_pair(
    dir: &Path,
    stem: &str,
    issued: &CertifiedKey,
    pending: &mut Vec<(NewFile, PathBuf)>,
) -> Result<PathBuf, String> {
    let (certificate, key) = cert_and_key_paths(dir, stem);
    for (path, text, mode) in [(key, &issued.key, 0o600), (certificate.clone(), &issued.certificate, 0o644)] {
        let file = NewFile::with_content(&path, text.as_bytes(), mode).map_err(file_error(&path))?;
        pending.push((file, path));
    }
    Ok(certificate)
}

/// Moves each file into place. After an error, removes those that were already moved.
fn create_all(files: Vec<(NewFile, PathBuf)>) -> Result<(), String> {
    let mut created = Vec::new();
    for (file, path) in files {
        if let Err(error) = file.create() {
            for earlier in &created {
                drop(fs::remove_file(earlier));
            }
            return Err(file_error(&path)(error));
        }
        created.push(path);
    }
    Ok(())
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot create {}: {error}; no files were written", path.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use wire::{Tls, TlsFiles};

    use super::*;

    fn flags(dir: &Path, members: &[u64], clients: &[&str]) -> CertsFlags {
        let clients = clients.iter().map(|client| client_name(client).expect("a name")).collect();
        CertsFlags { dir: dir.to_owned(), members: members.to_vec(), clients, name: "plumeria".into(), days: 1 }
    }

    fn files(dir: &Path, stem: &str) -> TlsFiles {
        TlsFiles {
            certificate: dir.join(format!("{stem}.crt")),
            key: dir.join(format!("{stem}.key")),
            authority: dir.join("ca.crt"),
            cluster: "plumeria".into(),
        }
    }

    #[test]
    fn the_certificates_are_accepted_and_a_later_client_has_the_same_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("tls");
        write_all(&flags(&dir, &[1, 2], &["nightly"])).expect("made");
        Tls::member(files(&dir, "member-2"), 2).expect("right");
        Tls::member(files(&dir, "member-2"), 1).expect_err("another member's");
        Tls::member(files(&dir, "nightly"), 1).expect_err("a client's");
        write_all(&flags(&dir, &[], &["indexer-7"])).expect("made");
        Tls::client(files(&dir, "indexer-7")).expect("of the CA in ca.crt");
    }

    #[test]
    fn only_the_owner_can_read_keys_and_no_file_is_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        write_all(&flags(dir.path(), &[1], &["nightly"])).expect("made");
        for stem in ["ca", "member-1", "nightly"] {
            let key = fs::metadata(dir.path().join(format!("{stem}.key"))).expect("a key");
            assert_eq!(key.permissions().mode() & 0o777, 0o600, "{stem}");
        }
        let before = fs::read(dir.path().join("nightly.key")).expect("a key");
        let line = write_all(&flags(dir.path(), &[2], &["nightly"])).expect_err("refused");
        assert!(line.contains("nightly.crt already exists"), "{line}");
        assert_eq!(fs::read(dir.path().join("nightly.key")).expect("a key"), before);
        assert!(!dir.path().join("member-2.key").exists(), "all or nothing");
    }

    #[test]
    fn nothing_is_written_if_one_ca_file_is_missing() {
        for missing in ["ca.key", "ca.crt"] {
            let dir = tempfile::tempdir().expect("a directory");
            write_all(&flags(dir.path(), &[1], &[])).expect("made");
            let elsewhere = dir.path().join("elsewhere");
            fs::rename(dir.path().join(missing), &elsewhere).expect("moved away");
            let count = || fs::read_dir(dir.path()).expect("a directory").count();
            let before = count();
            for _ in 0..2 {
                let line = write_all(&flags(dir.path(), &[2], &["nightly"])).expect_err("refused");
                assert!(line.contains(&format!("{missing} is missing; restore it")), "{line}");
                assert_eq!(count(), before);
            }
            fs::rename(&elsewhere, dir.path().join(missing)).expect("put back");
            write_all(&flags(dir.path(), &[2], &["nightly"])).expect("made");
            Tls::member(files(dir.path(), "member-2"), 2).expect("of the CA in ca.crt");
        }
    }

    /// Replaces the CA's certificate with one for the same key that expires in this year.
    fn set_ca_expiry_year(dir: &Path, year: i32) {
        let key = rcgen::KeyPair::from_pem(&fs::read_to_string(dir.join("ca.key")).expect("read")).expect("a key");
        let mut params = crate::certificates::authority_params();
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::write(dir.join("ca.crt"), params.self_signed(&key).expect("signed").pem()).expect("written");
    }

    #[test]
    fn a_ca_that_is_expired_or_has_a_mismatched_key_issues_nothing() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        for dir in [&dir, &other] {
            write_all(&flags(dir.path(), &[], &[])).expect("made");
        }
        fs::copy(dir.path().join("ca.key"), other.path().join("ca.key")).expect("copied");
        set_ca_expiry_year(dir.path(), 2001);
        for (dir, cause) in [(dir, "its certificate has expired"), (other, "its key does not belong")] {
            let line = write_all(&flags(dir.path(), &[1], &["nightly"])).expect_err("refused");
            assert!(line.contains(cause), "{line}");
            assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 2);
        }
    }

    #[test]
    fn a_member_reports_the_expiry_of_its_issuing_ca_only() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        for dir in [&dir, &other] {
            write_all(&flags(dir.path(), &[1], &[])).expect("made");
        }
        set_ca_expiry_year(other.path(), 2001);
        let both = [&dir, &other].map(|dir| fs::read_to_string(dir.path().join("ca.crt")).expect("read")).concat();
        let check = |dir: &Path| {
            fs::write(dir.join("ca.crt"), &both).expect("written");
            let tls = Tls::member(files(dir, "member-1"), 1).expect("it starts");
            assert_eq!(crate::expiry::check(&tls), Ok(()), "the member is ready");
            tls.ends_with_authority().then(|| humantime::format_rfc3339_seconds(*tls.validity().end()).to_string())
        };
        assert_eq!(check(dir.path()), None);
        assert_eq!(check(other.path()).as_deref(), Some("2001-01-01T00:00:00Z"));
    }

    #[test]
    fn files_for_a_uri_identity_stay_in_the_directory_and_overwrite_no_others() {
        let dir = tempfile::tempdir().expect("a directory");
        write_all(&flags(dir.path(), &[], &["spiffe://example.org/../Shop", "urn:team:a"])).expect("made");
        for stem in ["spiffe_example.org_.._Shop", "urn_team_a"] {
            Tls::client(files(dir.path(), stem)).expect("valid");
        }
        write_all(&flags(dir.path(), &[], &["a://b/c", "a://b_c"])).expect_err("equal names of files");
        assert!(!dir.path().join("a_b_c.key").exists());
        for name in ["host:7101", "://a", "a://", "a://b c", "a://é", "../a:b"] {
            client_name(name).expect_err(name);
        }
    }

    #[test]
    fn a_client_cannot_be_named_like_a_member() {
        for name in ["member-1", "member-1.plumeria", "member.plumeria", "ca", "", "A", "a/b", "-a", "a..b"] {
            client_name(name).expect_err(name);
        }
        client_name("indexer-7.example").expect("a name");
    }
}
