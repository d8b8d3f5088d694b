//! Mutual TLS for a lab cluster, with certificates from `lock-server certs`.

use std::path::{Path, PathBuf};

use lock_client::{Builder, LockClient, Tls, TlsFiles};

use super::cluster::Cluster;
use super::failure::{Checked, Failure, wrong};

/// The name in ordinary clients' certificates.
const CLIENT: &str = "lab";
/// The name in the certificates of clients with a small quota.
const CLIENT_WITH_QUOTA: &str = "crowd";
const DIR: &str = "certificates";

impl Cluster {
    /// Makes all future member starts use TLS.
    ///
    /// # Errors
    /// Fails if the certificates cannot be created.
    pub fn enable_tls(&mut self) -> Checked<()> {
        let dir = self.launcher.dir.path().join(DIR);
        let mut command = std::process::Command::new(&self.launcher.program.server);
        command.arg("certs").arg(&dir).args(["--client", CLIENT, "--client", CLIENT_WITH_QUOTA]);
        let output = command.args(self.places().keys().map(|id| format!("--member={id}"))).output()?;
        if !output.status.success() {
            return wrong(format!("no certificates: {}", String::from_utf8_lossy(&output.stderr)));
        }
        for (flags, id) in self.launcher.extra_arguments.iter_mut().zip(1..) {
            let TlsFiles { certificate, key, authority, .. } = files(&dir, &format!("member-{id}"));
            let paths = [("cert", certificate), ("key", key), ("ca", authority)];
            flags.extend(paths.map(|(flag, path)| format!("--tls-{flag}={}", path.display())));
        }
        self.tls = Some(client_tls(&dir)?);
        Ok(())
    }

    /// Like [`Cluster::enable_tls`], but with quotas. Ordinary clients never reach theirs, while clients from
    /// [`Cluster::client_with_quota`] share this number of lock entries.
    pub(crate) fn enable_tls_with_quotas(&mut self, lock_entries: usize) -> Checked<()> {
        let path = self.launcher.dir.path().join("rules.toml");
        let rules = format!(
            r#"[[rule]]
client = "{CLIENT}"
may = ["acquire", "list", "members", "promote", "reserve", "force-release"]
quota = {{ sessions = 1000, lock-entries = 10000, marks = 10 }}
[[rule]]
client = "{CLIENT_WITH_QUOTA}"
may = ["acquire"]
quota = {{ lock-entries = {lock_entries} }}
"#
        );
        std::fs::write(&path, rules)?;
        self.add_flag(&format!("--access-rules={}", path.display()));
        self.enable_tls()
    }

    /// The certificate for ordinary clients, if the members use TLS.
    pub(crate) fn tls(&self) -> Option<Tls> {
        self.tls.clone()
    }

    /// The settings of an ordinary client.
    pub(crate) fn client(&self) -> Builder {
        self.tls().into_iter().fold(LockClient::builder(self.endpoints()), Builder::tls)
    }

    /// The settings of a client that has the small quota, if there are quotas.
    pub(crate) fn client_with_quota(&self) -> Checked<Builder> {
        let Some(dir) = self.certificates() else { return Ok(self.client()) };
        Ok(self
            .client()
            .tls(Tls::client(files(&dir, CLIENT_WITH_QUOTA)).map_err(|error| Failure::Wrong(error.to_string()))?))
    }

    /// The command-line prefix that passes a client library its certificate. Empty without TLS.
    pub(crate) fn tls_command_prefix(&self) -> Vec<String> {
        let Some(dir) = self.certificates() else { return Vec::new() };
        let TlsFiles { certificate, key, authority, .. } = files(&dir, CLIENT);
        let paths = [("CERT", certificate), ("KEY", key), ("CA", authority)];
        let variables = paths.map(|(name, path)| format!("LOCK_TLS_{name}={}", path.display()));
        ["env".to_owned()].into_iter().chain(variables).collect()
    }

    /// The directory for [`client_tls`], if the members use TLS.
    pub fn certificates(&self) -> Option<PathBuf> {
        self.tls.as_ref().map(|_| self.launcher.dir.path().join(DIR))
    }
}

/// Reads the clients' certificate from the directory of [`Cluster::certificates`].
pub fn client_tls(dir: &Path) -> Checked<Tls> {
    Tls::client(files(dir, CLIENT)).map_err(|error| Failure::Wrong(error.to_string()))
}

fn files(dir: &Path, stem: &str) -> TlsFiles {
    let path = |extension| dir.join(format!("{stem}.{extension}"));
    TlsFiles { certificate: path("crt"), key: path("key"), authority: dir.join("ca.crt"), cluster: "plumeria".into() }
}
