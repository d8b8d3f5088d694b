//! Credentials for a bucket. There is no default, because the S3 client would then query the cloud's metadata service.
//!
//! The key file is reread periodically, so the keys can be changed without a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use parking_lot::Mutex;
use wire::secret;

/// How old the keys may get before a request rereads their file.
const AGE_MAX: Duration = Duration::from_secs(1);
/// The only value of `--bucket-credentials` that is not a file name.
const CLOUD: &str = "cloud";
/// The environment variables through which a cloud provider gives a container its identity.
const CLOUD_VARIABLES: [(&str, AmazonS3ConfigKey); 6] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

#[derive(Clone, Debug)]
pub(crate) enum Credentials {
    Keys(Arc<KeyFile>),
    /// The identity of this instance or container.
    Cloud,
}

/// A key file. Its `Debug` output contains no secrets.
#[derive(Debug)]
pub(crate) struct KeyFile {
    path: PathBuf,
    /// The last valid keys, and when the file was last read.
    keys: Mutex<(Arc<AwsCredential>, Instant)>,
    /// The error from that read, if any.
    problem: Mutex<Option<String>>,
}

impl Credentials {
    /// Interprets the value of `--bucket-credentials`, which is either the word `cloud` or the path to a key file.
    ///
    /// An operator may pass a secret instead of a path by mistake, so errors must never echo such a value.
    pub(crate) fn read(source: &Path) -> Result<Self, String> {
        if source.as_os_str() == CLOUD {
            // The S3 client would echo these paths in its errors, so check them before passing them on.
            for (name, _) in CLOUD_VARIABLES.iter().filter(|(name, _)| name.ends_with("_FILE")) {
                let file = PathBuf::from(std::env::var_os(name).unwrap_or_default());
                secret::check_file(&file)
                    .map_err(|problem| format!("cannot read the file specified by {name}: {problem}"))?;
            }
            return Ok(Credentials::Cloud);
        }

        // A bucket's secret key can be any password, possibly given as ID:KEY, so an error only mentions a missing file
        // if its path includes a directory.
        let text = source.to_string_lossy();
        let can_be_key = !text.contains('/') || text.contains([':', '=']) || secret::can_be_secret(&text);
        if !source.exists() && can_be_key {
            let remedy = "specify the path of a file that contains the keys, or 'cloud'";
            return Err(format!(
                "--bucket-credentials (or YFS_BUCKET_CREDENTIALS) refers to a file that does not exist; {remedy}"
            ));
        }

        let keys = Mutex::new((Arc::new(KeyFile::read(source)?), Instant::now()));
        Ok(Credentials::Keys(Arc::new(KeyFile { path: source.into(), keys, problem: Mutex::default() })))
    }

    pub(super) fn add_to(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        match self {
            Credentials::Keys(file) => builder.with_credentials(Arc::<KeyFile>::clone(file)),
            Credentials::Cloud => {
                CLOUD_VARIABLES.into_iter().fold(builder, |builder, (name, key)| match std::env::var(name) {
                    Ok(value) => builder.with_config(key, value),
                    Err(_) => builder,
                })
            }
        }
    }
}

#[async_trait::async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let (keys, read_at) = &mut *self.keys.lock();
        // A pipe can be read only once.
        if read_at.elapsed() >= AGE_MAX && self.path.is_file() {
            *read_at = Instant::now();
            let problem = KeyFile::read(&self.path).map(|new| *keys = Arc::new(new)).err();
            let before = std::mem::replace(&mut *self.problem.lock(), problem.clone());
            if let Some(line) = problem.filter(|line| before.as_ref() != Some(line)) {
                tracing::warn!("{line} (using the previous keys until the file is fixed)");
            }
        }
        Ok(Arc::clone(keys))
    }
}

impl KeyFile {
    /// Far more than two keys and a session token need.
    const MAX_BYTES: u64 = 1 << 20;

    fn read(path: &Path) -> Result<AwsCredential, String> {
        let text = wire::input::read_text(path, KeyFile::MAX_BYTES);
        text.and_then(|text| KeyFile::parse(&text))
            .map_err(|problem| format!("cannot load the bucket credentials from {}: {problem}", path.display()))
    }

    /// Parses an env file, or an AWS credentials file with a single profile. Errors never include a value.
    fn parse(text: &str) -> Result<AwsCredential, String> {
        let mut values = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with(['#', ';', '[']) {
                continue;
            }
            let line = line.strip_prefix("export ").unwrap_or(line);
            let (name, value) =
                line.split_once('=').ok_or_else(|| format!("line {number} must have the form NAME=VALUE"))?;
            let value = value.trim().trim_matches(['"', '\'']).to_owned();
            if values.insert(name.trim().to_ascii_uppercase(), value).is_some() {
                return Err(format!("line {number} repeats an earlier key; the file must contain only one profile"));
            }
        }
        let mut take = |name: &str| values.remove(name).filter(|value| !value.is_empty());
        let id = take("AWS_ACCESS_KEY_ID").ok_or("AWS_ACCESS_KEY_ID is missing")?;
        // `Program::warn` would suppress a message that contains this variable's name.
        let secret = take("AWS_SECRET_ACCESS_KEY")
            .ok_or("the secret access key is missing; see --bucket-credentials in 'yfs mount --help'")?;
        let token = take("AWS_SESSION_TOKEN");
        if ![&id, &secret].into_iter().chain(&token).all(|key| key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err("a key contains a space or a non-ASCII character; remove any comment or other text that \
                        follows the key"
                .into());
        }
        Ok(AwsCredential { key_id: id, secret_key: secret, token })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn env_files_and_aws_credentials_files_are_parsed_and_incomplete_ones_are_rejected() {
        let keys = Ok(AwsCredential { key_id: "a".into(), secret_key: "b/c=".into(), token: None });
        assert_eq!(KeyFile::parse("# keys\r\nexport AWS_ACCESS_KEY_ID=\"a\"\r\nAWS_SECRET_ACCESS_KEY=b/c=\r\n"), keys);
        assert_eq!(KeyFile::parse("[default]\naws_access_key_id = a\naws_secret_access_key = b/c=\n"), keys);
        for (text, problem) in [
            ("", "AWS_ACCESS_KEY_ID is missing"),
            ("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=", "the secret access key is missing"),
            ("secret", "line 1 must have the form NAME=VALUE"),
            ("[a]\nx=1\n[b]\nx=2", "line 4 repeats"),
            ("AWS_ACCESS_KEY_ID=a # id\nAWS_SECRET_ACCESS_KEY=b", "a key contains a space"),
        ] {
            assert!(KeyFile::parse(text).is_err_and(|line| line.starts_with(problem)), "{text}");
            assert!(KeyFile::parse(text).is_err_and(|line| secret::hide_in(&line) == line), "{text}");
        }
    }

    #[test]
    fn keys_passed_instead_of_a_file_name_are_not_echoed() {
        let error = |source: &str| Credentials::read(source.as_ref()).expect_err("no such file");
        for keys in ["marmalade", "heron:marmalade/toast", "KEY=marmalade/toast"] {
            assert!(error(keys).starts_with("--bucket-credentials") && !error(keys).contains("marmalade"), "{keys}");
        }
        assert!(error("/no/such/bucket").contains(" /no/such/bucket: "));
    }

    proptest! {
        #[test]
        fn no_file_gives_empty_keys(text in "(AWS_ACCESS_KEY_ID|AWS_SECRET_ACCESS_KEY|cloud|[= \"\nä]){0,12}") {
            prop_assert!(!KeyFile::parse(&text).is_ok_and(|keys| keys.key_id.is_empty() || keys.secret_key.is_empty()));
        }
    }
}
