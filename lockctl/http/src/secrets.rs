//! The token and certificate files. The service reloads them when they change.

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use daemon::files;
use hyper::header::HeaderValue;
use lock_client::Tls;
use parking_lot::Mutex;
use wire::input;

use crate::https::Certificate;
use crate::server::HEAD_MAX_BYTES;

/// Minimum token length. A shorter token could be guessed.
const TOKEN_MIN_BYTES: usize = 16;
/// Maximum size of the token file. It leaves room for the rest of a request's headers.
const TOKEN_FILE_MAX_BYTES: u64 = HEAD_MAX_BYTES as u64 - 1024;

/// The token and the certificate, if the service has them.
#[derive(Debug)]
pub(crate) struct Secrets {
    token: Option<Reloaded<String>>,
    certificate: Option<Reloaded<Certificate>>,
    cluster_tls: Option<Tls>,
}

impl Secrets {
    /// Reads the files. Creates a random token if its file does not exist.
    pub(crate) fn read(
        token: Option<PathBuf>,
        https: Option<(PathBuf, PathBuf)>,
        cluster_tls: Option<Tls>,
    ) -> Result<Self, String> {
        if let Some(file) = &token {
            create_token(file)?;
        }
        let token = token.map(|file| Reloaded::new(vec![file], |files| read_token(&files[0])));
        let certificate = https.map(|(certificate, key)| {
            Reloaded::new(vec![certificate, key], |files| Certificate::read(&files[0], &files[1], SystemTime::now()))
        });
        Ok(Secrets { token: token.transpose()?, certificate: certificate.transpose()?, cluster_tls })
    }

    pub(crate) fn token(&self) -> Option<String> {
        self.token.as_ref().map(|token| token.current(false))
    }

    pub(crate) fn certificate(&self) -> Option<Certificate> {
        self.certificate.as_ref().map(|certificate| certificate.current(false))
    }

    /// Reloads the files even if they appear unchanged.
    pub(crate) fn reload(&self) {
        if let Some(token) = &self.token {
            token.current(true);
        }
        if let Some(certificate) = &self.certificate {
            certificate.current(true);
        }
    }

    /// Problems that need an operator's attention.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let expiry = self.certificate().and_then(|certificate| certificate.warning(SystemTime::now()));
        self.rejections().into_iter().filter_map(|(_, problem)| problem).chain(expiry).collect()
    }

    /// For each kind of file, the reason why its current contents are not in use.
    pub(crate) fn rejections(&self) -> [(&'static str, Option<String>); 3] {
        let mut is_tls_rejected = false;
        if let Some(tls) = &self.cluster_tls {
            tls.refresh();
            is_tls_rejected = tls.is_rejected();
        }
        let wrong = "the updated --tls-cert, --tls-key or --tls-ca file is invalid; the service keeps using the \
                     previous files until you fix it";
        [
            ("token", self.token.as_ref().and_then(Reloaded::problem)),
            ("https", self.certificate.as_ref().and_then(Reloaded::problem)),
            ("tls", is_tls_rejected.then(|| wrong.to_owned())),
        ]
    }
}

/// A file's inode, size and change time, or `None` if it is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file| fs::metadata(file).ok().map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()));
    files.iter().map(stamp).collect()
}

/// A value loaded from files. Invalid files never replace a working value.
struct Reloaded<T> {
    files: Vec<PathBuf>,
    read: fn(&[PathBuf]) -> Result<T, String>,
    last: Mutex<Reading<T>>,
}

/// Omits the value, which is a secret.
impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}

struct Reading<T> {
    /// Taken before the files are read, so that a change during the read triggers another reload.
    stamps: Vec<Stamp>,
    value: T,
    /// Why the files with these stamps are not in use.
    problem: Option<String>,
}

impl<T: Clone> Reloaded<T> {
    fn new(files: Vec<PathBuf>, read: fn(&[PathBuf]) -> Result<T, String>) -> Result<Self, String> {
        let last = Mutex::new(Reading { stamps: stamps(&files), value: read(&files)?, problem: None });
        Ok(Reloaded { files, read, last })
    }

    /// Returns the value, after reloading the files if they have changed or if `is_forced` is set.
    fn current(&self, is_forced: bool) -> T {
        let stamps = stamps(&self.files);
        let mut last = self.last.lock();
        if is_forced || stamps != last.stamps {
            last.stamps = stamps;
            match (self.read)(&self.files) {
                Ok(value) => {
                    last.value = value;
                    last.problem = None;
                }
                Err(problem) => last.problem = Some(problem),
            }
        }
        last.value.clone()
    }

    fn problem(&self) -> Option<String> {
        self.current(false);
        self.last
            .lock()
            .problem
            .as_ref()
            .map(|problem| format!("{problem} (until this is fixed, the service uses the file's previous contents)"))
    }
}

fn create_token(file: &Path) -> Result<(), String> {
    if file.exists() {
        return Ok(());
    }
    match files::create(file, format!("{:032x}\n", rand::random::<u128>()).as_bytes(), 0o600) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(format!("cannot create the token file {}: {error}", file.display()))
        }
        // Another service may have created it at the same moment.
        _ => Ok(()),
    }
}

fn read_token(file: &Path) -> Result<String, String> {
    let wrong = |problem: String| format!("cannot use the token file {}: {problem}", file.display());
    let token = input::read_text(file, TOKEN_FILE_MAX_BYTES).map_err(wrong)?.trim().to_owned();
    match token_problem(&token) {
        Some(problem) => {
            Err(wrong(format!("the access token {problem}; generate one with 'openssl rand -hex 32', for example")))
        }
        None => Ok(token),
    }
}

/// Explains why a token is unsafe, or why no caller could send it. The message reveals no part of the token.
fn token_problem(token: &str) -> Option<String> {
    let fits_in_header = HeaderValue::from_str(token).is_ok_and(|value| value.to_str().is_ok());
    if token.contains('\n') {
        Some("has more than one line, so it cannot be sent in an HTTP header".into())
    } else if !fits_in_header {
        Some("must consist of printable ASCII characters, because it is sent in an HTTP header".into())
    } else if token.len() < TOKEN_MIN_BYTES {
        Some(format!("must be at least {TOKEN_MIN_BYTES} characters long"))
    } else {
        None
    }
}
