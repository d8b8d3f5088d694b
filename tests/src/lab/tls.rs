//! Mutual TLS for a lab cluster, with certificates from `lock-server certs`.

use std::path::{Path, PathBuf};

use lock_client::{Tls, TlsFiles};

use super::cluster::Cluster;
use super::failure::{Checked, Failure, wrong};

/// Name in the certificate of all clients.
const CLIENT: &str = "lab";
const DIR: &str = "certificates";

impl Cluster {
    /// Makes the following starts use TLS.
    ///
    /// # Errors
    /// The certificates cannot be created.
    pub fn secure(&mut self) -> Checked<()> {
        let dir = self.launcher.dir.path().join(DIR);
        let mut command = std::process::Command::new(&self.launcher.program.server);
        command.arg("certs").arg(&dir).args(["--client", CLIENT]);
        let output = command.args(self.places().keys().map(|id| format!("--member={id}"))).output()?;
        if !output.status.success() {
            return wrong(format!("no certificates: {}", String::from_utf8_lossy(&output.stderr)));
        }
        for (flags, id) in self.launcher.extra.iter_mut().zip(1..) {
            let TlsFiles { certificate, key, authority, .. } = files(&dir, &format!("member-{id}"));
            let paths = [("cert", certificate), ("key", key), ("ca", authority)];
            flags.extend(paths.map(|(flag, path)| format!("--tls-{flag}={}", path.display())));
        }
        self.tls = Some(client_tls(&dir)?);
        Ok(())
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
