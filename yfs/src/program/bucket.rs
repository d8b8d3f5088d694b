//! `yfs bucket set`: makes the file system keep large files' data in an S3 bucket.

use std::process::ExitCode;

use wire::input::quoted;
use wire::{Endpoint, Tls};

use super::PROGRAM;
use super::flags::BucketFlags;
use crate::client::bucket::Bucket;
use crate::client::copies::Copies;
use crate::client::credentials::Credentials;
use crate::client::primary::StoreClient;
use crate::model::change::{BucketAddress, Command};

/// Maximum length of the bucket argument, endpoint or region, in bytes. S3 allows 1,024 for an object name, of which
/// yfs adds up to 75.
const TEXT_MAX_BYTES: usize = 900;

pub(super) async fn run(flags: BucketFlags) -> ExitCode {
    let run = async {
        let address = address(&flags.bucket, &flags.endpoint, &flags.region)?;
        let (endpoints, tls) = flags.access.store()?;
        set(&address, flags.credentials.read()?, endpoints, tls).await.map(|()| address)
    };
    match run.await {
        Ok(address) => PROGRAM.print(&format!("new data in large files is stored in {address}\n")),
        Err(line) => PROGRAM.complain(&line),
    }
}

pub(super) async fn set(
    address: &BucketAddress,
    credentials: Option<Credentials>,
    endpoints: Vec<Endpoint>,
    tls: Option<Tls>,
) -> Result<(), String> {
    let copies = Copies::new(&endpoints, tls.clone());
    let store = StoreClient::new(endpoints, tls).ok_or("no store addresses; pass --store or set YFS_STORE")?;
    let details = copies.wait_for_details(&store).await?;
    let id = details.id.ok_or("the store uses an older format; run 'yfs upgrade' first")?;
    let bucket = Bucket::new(address, id, credentials.as_ref())?;
    match details.bucket.map(|present| present.address) {
        None => bucket.prepare().await?,
        // A different endpoint must serve the same objects.
        Some(present) if (&present.name, &present.prefix) == (&address.name, &address.prefix) => bucket.check().await?,
        // The store rejects this.
        Some(_) => {}
    }
    store.execute(&Command::SetBucket(address.clone())).await.map(drop).map_err(|error| error.to_string())
}

/// Validates the parts of an address from the command line. `bucket` is `s3://NAME` or `s3://NAME/PREFIX`.
pub(super) fn address(bucket: &str, endpoint: &str, region: &str) -> Result<BucketAddress, String> {
    for (argument, text) in [("the bucket", bucket), ("--endpoint", endpoint), ("--region", region)] {
        if text.len() > TEXT_MAX_BYTES {
            return Err(format!("{argument} must be at most {TEXT_MAX_BYTES} bytes long, not {}", text.len()));
        }
    }

    let shown = quoted(bucket);
    let Some(path) = bucket.strip_prefix("s3://") else {
        return Err(format!("invalid bucket {shown}: expected s3://NAME or s3://NAME/PREFIX"));
    };
    let path = path.trim_end_matches('/');
    if !path.split('/').all(|part| is_word(part, "-_.") && !part.starts_with('.')) {
        return Err(format!(
            "invalid bucket {shown}: each path segment must contain only letters, digits, '-', '_' and '.', and must \
             not start with '.'"
        ));
    }

    // The address becomes replicated state, which must not contain keys, so reject any URL with '@' or '?'.
    let endpoint = endpoint.trim_end_matches('/');
    let server = ["https://", "http://"].into_iter().find_map(|scheme| endpoint.strip_prefix(scheme));
    if !server.is_some_and(|server| is_word(server, "-_.:[]/")) || reqwest::Url::parse(endpoint).is_err() {
        return Err(
            "--endpoint must be a URL like https://HOST or http://HOST:PORT, without credentials or a query".into()
        );
    }

    if !is_word(region, "-_") {
        return Err(format!("invalid --region {}: expected a name such as eu-west-1", quoted(region)));
    }
    let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
    Ok(BucketAddress { name: name.into(), prefix: prefix.into(), endpoint: endpoint.into(), region: region.into() })
}

/// Whether a string is non-empty, and contains only ASCII letters, digits and characters from `punctuation`.
fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|character| character.is_ascii_alphanumeric() || punctuation.contains(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        let read = |bucket, endpoint| address(bucket, endpoint, "eu-1").map(|address| address.to_string());
        assert_eq!(read("s3://a/b/c/", "https://host/").as_deref(), Ok("s3://a/b/c at https://host"));
        assert_eq!(read("s3://a", "http://[::1]:80").as_deref(), Ok("s3://a/ at http://[::1]:80"));
        for bucket in ["a/b", "s3://", "s3://a//b", "s3://a/../b", "s3://a b"] {
            assert!(read(bucket, "http://host").is_err(), "{bucket}");
        }
        for endpoint in ["host", "http://", "https://key:secret@host", "http://host:port"] {
            assert!(read("s3://a", endpoint).is_err_and(|line| !line.contains("secret")), "{endpoint}");
        }
    }
}
