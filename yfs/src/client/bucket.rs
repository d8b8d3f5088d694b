//! Stores extents in an S3 bucket.
//!
//! ```text
//! PREFIX/FILE-SYSTEM/MOUNT/NUMBER    block | checksum | block | checksum | ...
//! PREFIX/FILE-SYSTEM/id              shows that this is the right bucket
//! ```
//!
//! A single request can read and verify any range of blocks. The checksum is a CRC-32C of the block's position and
//! data. Objects are written once and their names are never reused, so a duplicate or late request is harmless. A
//! request is retried a few times if it stalls or the server fails. An upload only counts once the server has proved
//! that it has the same bytes.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::HttpConnector;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;
use reqwest::header::{HeaderMap, HeaderValue};

use super::credentials::Credentials;
use super::transport::{Connector, IDLE_TIMEOUT, Shared};
use super::uplink::Uplink;
use crate::model::change::{BucketAddress, ExtentId, MountId};
use crate::model::limits::{BLOCK_BYTES, EXTENT_MAX_BLOCKS, OPERATION_TIMEOUT};

const STORED_BYTES: usize = BLOCK_BYTES + size_of::<u32>();
/// Name of the object that marks the bucket as belonging to the file system.
const ID: &str = "id";
/// Minimum interval between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request's first attempt may go without progress. This doubles after each attempt that times out, because
/// the server may just be slow. Three such attempts fit within an operation's timeout.
const FIRST_IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after the first attempt, which doubles with each retry.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of attempts per request.
const ATTEMPTS: u32 = 4;
/// Number of responses that must all report missing or damaged data before it counts as lost.
const BAD_RESPONSES_UNTIL_LOST: u32 = 3;
/// Maximum number of concurrent single-object deletions.
const CONCURRENT_DELETES_MAX: usize = 16;
/// Substrings of the responses with which servers report that they are out of space.
const OUT_OF_SPACE_ERRORS: [&str; 2] = ["507 Insufficient Storage", "QuotaExceeded"];

#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) address: BucketAddress,
    /// The client for single-object requests. It does no retries of its own.
    object_client: AmazonS3,
    /// The client for listings and `DeleteObjects`, which no application waits for.
    batch_client: AmazonS3,
    /// Builds a client for each upload, because the S3 client can only add and sign a header for all of its requests.
    upload_client_builder: AmazonS3Builder,
    uplink: Arc<Uplink>,
    /// The file system's directory in the bucket.
    root: Path,
    warned_at: Mutex<Option<Instant>>,
}

/// Why blocks could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("extent {0} is missing or damaged in the bucket")]
    Lost(ExtentId),
    #[error("{0}")]
    Failed(String),
}

/// Why an object could not be stored.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct WriteError(String);

impl WriteError {
    /// Whether the bucket is out of space. The S3 client only exposes the response status in its error text.
    pub(crate) fn is_full(&self) -> bool {
        is_full(&self.0)
    }
}

impl Bucket {
    /// Creates a client for the file system `id`, without sending any requests.
    pub(crate) fn new(address: &BucketAddress, id: u128, credentials: Option<&Credentials>) -> Result<Self, String> {
        let credentials = credentials.ok_or_else(|| {
            format!("no credentials for the bucket {address}; pass --bucket-credentials or set YFS_BUCKET_CREDENTIALS")
        })?;
        let is_plain = address.endpoint.starts_with("http://");
        let options = ClientOptions::new().with_allow_http(is_plain);
        let uplink = Arc::default();
        let needs_certificates = !is_plain || matches!(credentials, Credentials::Cloud);
        let connector = Connector { needs_certificates, uplink: Arc::clone(&uplink) };
        let shared = Shared(connector.connect(&options).map_err(|error| describe(address, &error))?);
        let builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_http_connector(connector)
            .with_endpoint(&address.endpoint)
            .with_region(&address.region)
            .with_bucket_name(&address.name);
        let retry = |max_retries| RetryConfig { max_retries, ..RetryConfig::default() };
        let objects = credentials.add_to(builder.clone()).with_retry(retry(0)).with_disable_bulk_delete(true).build();
        let objects = objects.map_err(|error| describe(address, &error))?;
        let builder = builder.with_credentials(Arc::clone(objects.credentials())).with_http_connector(shared);
        let batches = builder.clone().with_retry(retry(2)).build();
        let uploads = builder.with_retry(retry(0));
        let batches = batches.map_err(|error| describe(address, &error))?;
        let root = Path::parse(format!("{}/{id:032x}", address.prefix)).map_err(|error| describe(address, &error))?;
        Ok(Bucket {
            address: address.clone(),
            object_client: objects,
            batch_client: batches,
            upload_client_builder: uploads,
            uplink,
            root,
            warned_at: Mutex::default(),
        })
    }

    /// Marks the bucket as belonging to this file system, and tests each kind of request.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        let probe = self.path("probe");
        let failed = |error| self.describe(&error);
        self.write_small_object("probe", "yfs\n".into()).await?;
        self.batch_client.list(Some(&self.root)).next().await.transpose().map_err(failed)?;
        self.delete_one(&probe).await?;
        self.write_small_object(ID, "yfs\n".into()).await?;
        self.check().await
    }

    /// Checks that the bucket responds and belongs to this file system.
    pub(crate) async fn check(&self) -> Result<(), String> {
        let path = self.path(ID);
        retry(|| self.object_client.get_range(&path, 0..1)).await.map(drop).map_err(|error| match error {
            // yfs does not recreate the marker, because a wrong or lost bucket gives the same response.
            object_store::Error::NotFound { .. } => format!(
                "the bucket {} does not exist, or yfs's marker object '{path}' is missing from it; if the bucket \
                 still contains your data, recreate that object with the contents 'yfs'",
                self.address
            ),
            error => self.describe(&error),
        })
    }

    /// Reads a small object stored alongside the extents. Returns `None` if the server says that it does not exist.
    pub(crate) async fn read_small_object(&self, name: &str) -> Result<Option<Bytes>, String> {
        let path = &self.path(name);
        match retry(|| async move { self.object_client.get(path).await?.bytes().await }).await {
            Ok(text) => Ok(Some(text)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.describe(&error)),
        }
    }

    /// Creates or replaces a small object alongside the extents.
    pub(crate) async fn write_small_object(&self, name: &str, text: String) -> Result<(), String> {
        let path = self.path(name);
        let data = text.into();
        retry(|| self.upload(&path, &data)).await.map_err(|error| self.describe(&error))
    }

    /// Makes one attempt to store an object. `Content-MD5` lets the server reject corrupted data, but servers may
    /// ignore it, so the ETag must match the digest. If it does not, the object is read back.
    async fn upload(&self, path: &Path, data: &Bytes) -> object_store::Result<()> {
        let digest: [u8; 16] = Md5::digest(data).into();
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", HeaderValue::try_from(BASE64_STANDARD.encode(digest)).expect("it is ASCII"));
        let client =
            self.upload_client_builder.clone().with_client_options(ClientOptions::new().with_default_headers(headers));
        let tag = client.build()?.put(path, data.clone().into()).await?.e_tag.unwrap_or_default();
        if u128::from_str_radix(tag.trim_matches('"'), 16) == Ok(u128::from_be_bytes(digest))
            || self.object_client.get(path).await?.bytes().await? == *data
        {
            return Ok(());
        }
        let source = format!("the object {path} was corrupted during upload").into();
        Err(object_store::Error::Generic { store: "S3", source })
    }

    /// Stores an extent. If it is no longer needed when its turn comes, it is only sent to detect the end of an outage.
    pub(crate) async fn put(
        &self,
        extent: ExtentId,
        data: &[u8],
        is_needed: impl Fn() -> bool,
    ) -> Result<(), WriteError> {
        let mut stored = Vec::with_capacity(data.len() / BLOCK_BYTES * STORED_BYTES);
        for (number, block) in (0..).zip(data.chunks(BLOCK_BYTES)) {
            stored.extend_from_slice(block);
            stored.extend(checksum(extent, number, block));
        }
        let path = self.path_of(extent);
        let stored = Bytes::from(stored);
        let attempt = || async {
            let upload = self.uplink.admit(stored.len() as u64).await;
            if !is_needed() && self.uplink.last_upload_succeeded() {
                return Ok(());
            }
            let result = self.upload(&path, &stored).await;
            upload.end(result.is_ok());
            result
        };
        // Each attempt waits for its turn, so without an overall limit, an outage would be reported too late.
        retry_within(OPERATION_TIMEOUT, attempt).await.map_err(|error| WriteError(self.describe(&error)))
    }

    /// Reads blocks from an extent, stopping at its end.
    pub(crate) async fn get(&self, extent: ExtentId, first: u32, count: u32) -> Result<Bytes, ReadError> {
        for _ in 1..BAD_RESPONSES_UNTIL_LOST {
            match self.get_once(extent, first, count).await {
                Err(ReadError::Lost(_)) => {}
                result => return result,
            }
        }
        self.get_once(extent, first, count).await
    }

    /// Fetches `count` blocks of an extent, starting at `first`, and returns them without their checksums. Returns
    /// [`ReadError::Lost`] after a single response with missing or damaged data.
    async fn get_once(&self, extent: ExtentId, first: u32, count: u32) -> Result<Bytes, ReadError> {
        // Callers pass `u32::MAX` to read to the end, so clamp the range to the maximum extent size.
        let offset = |block: u32| u64::from(block.min(EXTENT_MAX_BLOCKS)) * STORED_BYTES as u64;
        let path = self.path_of(extent);
        let range = offset(first)..offset(first.saturating_add(count));
        let stored =
            retry(|| self.object_client.get_range(&path, range.clone())).await.map_err(|error| match error {
                object_store::Error::NotFound { .. } => ReadError::Lost(extent),
                error => ReadError::Failed(self.describe(&error)),
            })?;

        let mut data = Vec::with_capacity(stored.len());
        for (number, piece) in (first..).zip(stored.chunks(STORED_BYTES)) {
            let (block, stored_checksum) = piece.split_at_checked(BLOCK_BYTES).ok_or(ReadError::Lost(extent))?;
            if *stored_checksum != checksum(extent, number, block) {
                return Err(ReadError::Lost(extent));
            }
            data.extend_from_slice(block);
        }
        if data.is_empty() { Err(ReadError::Lost(extent)) } else { Ok(data.into()) }
    }

    /// Lists all of the file system's extents in the bucket, skipping other objects.
    pub(crate) fn list(&self) -> impl Stream<Item = Result<ExtentId, String>> {
        self.batch_client.list(Some(&self.root)).filter_map(|found| {
            let extent = found.map(|found| self.extent_at(&found.location)).map_err(|error| self.describe(&error));
            std::future::ready(extent.transpose())
        })
    }

    /// Deletes extents. If `DeleteObjects` fails, deletes them one by one, because some servers do not support it.
    pub(crate) async fn delete(&self, extents: &[ExtentId]) -> Result<(), String> {
        let paths: Vec<Path> = extents.iter().map(|extent| self.path_of(*extent)).collect();
        if paths.len() > 1 {
            let results = self.batch_client.delete_stream(futures::stream::iter(paths.clone()).map(Ok).boxed());
            if results.all(|result| std::future::ready(result.is_ok())).await {
                return Ok(());
            }
        }
        for some in paths.chunks(CONCURRENT_DELETES_MAX) {
            futures::future::try_join_all(some.iter().map(|path| self.delete_one(path))).await?;
        }
        Ok(())
    }

    async fn delete_one(&self, path: &Path) -> Result<(), String> {
        match retry(|| self.object_client.delete(path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.describe(&error)),
        }
    }

    /// Logs a problem, unless another one was logged recently.
    pub(crate) fn warn(&self, line: &str) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!("{line}");
        }
    }

    fn path(&self, name: &str) -> Path {
        self.root.parts().chain(name.split('/').map(Into::into)).collect()
    }

    fn path_of(&self, extent: ExtentId) -> Path {
        self.path(&format!("{}/{}", extent.mount.0, extent.number))
    }

    fn extent_at(&self, path: &Path) -> Option<ExtentId> {
        let mut parts = path.prefix_match(&self.root)?.map(|part| part.as_ref().parse().ok());
        let extent = ExtentId { mount: MountId(parts.next()??), number: parts.next()?? };
        (self.path_of(extent) == *path).then_some(extent)
    }

    fn describe(&self, error: &object_store::Error) -> String {
        describe(&self.address, error)
    }
}

/// Sends a request with retries. The S3 client has separate error kinds for final responses, such as 403 and 404.
async fn retry<T, F: Future<Output = object_store::Result<T>>>(request: impl Fn() -> F) -> object_store::Result<T> {
    retry_within(Duration::MAX, request).await
}

/// Like [`retry`], but starts no new attempt after `limit`.
async fn retry_within<T, F: Future<Output = object_store::Result<T>>>(
    limit: Duration,
    request: impl Fn() -> F,
) -> object_store::Result<T> {
    let mut attempt = 0;
    let mut silence = FIRST_IDLE_TIMEOUT;
    let first = Instant::now();
    loop {
        let began = Instant::now();
        match IDLE_TIMEOUT.scope(silence, request()).await {
            Err(error @ object_store::Error::Generic { .. })
                if attempt + 1 < ATTEMPTS && first.elapsed() < limit && !is_full(&error.to_string()) =>
            {
                tracing::debug!("retrying a request to the bucket: {error}");
            }
            result => return result,
        }
        if began.elapsed() >= silence {
            silence *= 2;
        }
        tokio::time::sleep(FIRST_RETRY_DELAY * (1 << attempt)).await;
        attempt += 1;
    }
}

fn is_full(error: &str) -> bool {
    OUT_OF_SPACE_ERRORS.iter().any(|part| error.contains(part))
}

fn checksum(extent: ExtentId, number: u32, block: &[u8]) -> [u8; 4] {
    let place = [extent.mount.0, extent.number, number.into()].map(u64::to_le_bytes);
    crc32c::crc32c_append(crc32c::crc32c(place.as_flattened()), block).to_le_bytes()
}

/// Formats the error and its root cause, such as "Connection refused", on one line.
fn describe(address: &BucketAddress, error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last();
    let cause = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)).map(|cause| format!(": {cause}"));
    let line = format!("cannot use the bucket {address}: {text}{}", cause.unwrap_or_default());
    // After the code and message, a server's response may echo the request, including its session token.
    let line = line.split_inclusive("</Message>").next().unwrap_or_default();
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_message_is_truncated_before_a_token_echoed_by_the_server() {
        let address = BucketAddress { name: "a".into(), prefix: "b".into(), endpoint: "c".into(), region: "d".into() };
        let answer = "400: <Error><Code>ExpiredToken</Code><Message>Too old.</Message><Token-0>marmalade</Token-0>";
        let line = describe(&address, &std::io::Error::other(answer));
        assert!(line.ends_with("<Code>ExpiredToken</Code><Message>Too old.</Message>"), "{line}");
    }
}
