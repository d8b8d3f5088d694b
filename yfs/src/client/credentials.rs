//! The keys for a bucket. There is no default, because the S3 client would then ask the cloud's
//! metadata address.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

/// The value of `--bucket-credentials` that is not a file.
const CLOUD: &str = "cloud";
/// The variables by which a cloud gives an identity to a container.
const CLOUD_VARIABLES: [(&str, AmazonS3ConfigKey); 6] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Credentials {
    Keys {
        id: String,
        secret: String,
        token: Option<String>,
    },
    /// The identity of this instance or container.
    Cloud,
}

impl Credentials {
    /// Reads what `--bucket-credentials` names.
    pub(crate) fn read(source: &Path) -> Result<Self, String> {
        if source.as_os_str() == CLOUD {
            return Ok(Credentials::Cloud);
        }
        let text = std::fs::read_to_string(source).map_err(|error| error.to_string());
        text.and_then(|text| Credentials::parse(&text)).map_err(|problem| format!("{}: {problem}", source.display()))
    }

    /// Accepts an env file, and a credentials file of AWS with one profile. No error contains a value.
    fn parse(text: &str) -> Result<Self, String> {
        let mut values = BTreeMap::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
            if line.is_empty() || line.starts_with(['#', ';', '[']) {
                continue;
            }
            let line = line.strip_prefix("export ").unwrap_or(line);
            let (name, value) = line.split_once('=').ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
            let value = value.trim().trim_matches(['"', '\'']).to_owned();
            if values.insert(name.trim().to_ascii_uppercase(), value).is_some() {
                return Err(format!("line {number} repeats a name; the file must have only one profile"));
            }
        }
        let mut take =
            |name: &str| values.remove(name).filter(|value| !value.is_empty()).ok_or(format!("{name} is missing"));
        let (id, secret) = (take("AWS_ACCESS_KEY_ID")?, take("AWS_SECRET_ACCESS_KEY")?);
        let token = take("AWS_SESSION_TOKEN").ok();
        if ![&id, &secret].into_iter().chain(&token).all(|key| key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err("a key contains a space or a character that is not ASCII".into());
        }
        Ok(Credentials::Keys { id, secret, token })
    }

    pub(super) fn add_to(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        match self {
            Credentials::Keys { id, secret, token } => token
                .iter()
                .fold(builder.with_access_key_id(id).with_secret_access_key(secret), AmazonS3Builder::with_token),
            Credentials::Cloud => {
                CLOUD_VARIABLES.into_iter().fold(builder, |builder, (name, key)| match std::env::var(name) {
                    Ok(value) => builder.with_config(key, value),
                    Err(_) => builder,
                })
            }
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Credentials::Cloud { CLOUD } else { "keys" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn env_files_and_files_of_aws_are_read_and_incomplete_ones_are_refused() {
        let keys = Ok(Credentials::Keys { id: "a".into(), secret: "b/c=".into(), token: None });
        assert_eq!(
            Credentials::parse("# keys\r\nexport AWS_ACCESS_KEY_ID=\"a\"\r\nAWS_SECRET_ACCESS_KEY=b/c=\r\n"),
            keys
        );
        assert_eq!(Credentials::parse("[default]\naws_access_key_id = a\naws_secret_access_key = b/c=\n"), keys);
        for (text, problem) in [
            ("", "AWS_ACCESS_KEY_ID is missing"),
            ("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=", "AWS_SECRET_ACCESS_KEY is missing"),
            ("secret", "line 1 is not NAME=VALUE"),
            ("[a]\nx=1\n[b]\nx=2", "line 4 repeats"),
            ("AWS_ACCESS_KEY_ID=a # id\nAWS_SECRET_ACCESS_KEY=b", "a key contains a space"),
        ] {
            assert!(Credentials::parse(text).is_err_and(|line| line.starts_with(problem)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_file_selects_the_identity_of_the_cloud(text in "(AWS_ACCESS_KEY_ID|AWS_SECRET_ACCESS_KEY|cloud|[= \"\nä]){0,12}") {
            prop_assert!(Credentials::parse(&text) != Ok(Credentials::Cloud));
        }
    }
}
