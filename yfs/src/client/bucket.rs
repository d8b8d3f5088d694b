//! Extents in an S3 bucket.
//!
//! ```text
//! PREFIX/FILE-SYSTEM/MOUNT/NUMBER    block | checksum | block | checksum | ...
//! PREFIX/FILE-SYSTEM/id              shows that this is the right bucket
//! ```
//!
//! One request reads and verifies any blocks. The checksum is a CRC-32C of the block's place and data.
//! An object is written once and its name is never reused, so a repeated or late request is harmless.

use std::error::Error;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;

use super::credentials::Credentials;
use crate::model::change::{BucketAddress, ExtentId, MountId};
use crate::model::limits::{BLOCK_BYTES, EXTENT_MAX_BLOCKS, OPERATION_TIMEOUT};

const STORED_BYTES: usize = BLOCK_BYTES + size_of::<u32>();
/// Name of the object that marks the bucket.
const ID: &str = "id";
/// Shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) address: BucketAddress,
    objects: AmazonS3,
    /// The folder of the file system.
    root: Path,
    warned_at: Mutex<Option<Instant>>,
}

/// Why blocks were not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("extent {0} is missing or damaged in the bucket")]
    Lost(ExtentId),
    #[error("{0}")]
    Failed(String),
}

impl Bucket {
    /// Prepares requests for the file system `id`. It sends none.
    pub(crate) fn new(address: &BucketAddress, id: u128, credentials: Option<&Credentials>) -> Result<Self, String> {
        let credentials = credentials.ok_or_else(|| {
            format!("the bucket {address} needs --bucket-credentials or the variable YFS_BUCKET_CREDENTIALS")
        })?;
        // This fails if an earlier call has installed it.
        drop(rustls::crypto::ring::default_provider().install_default());
        let is_plain = address.endpoint.starts_with("http://");
        let options = ClientOptions::new().with_timeout(OPERATION_TIMEOUT).with_allow_http(is_plain);
        // A host without certificates can use plain HTTP.
        let options = options.with_no_system_certificates(is_plain && *credentials != Credentials::Cloud);
        let builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_retry(RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(5), ..RetryConfig::default() })
            .with_endpoint(&address.endpoint)
            .with_region(&address.region)
            .with_bucket_name(&address.name);
        let objects = credentials.add_to(builder).build().map_err(|error| describe(address, &error))?;
        let root = Path::parse(format!("{}/{id:032x}", address.prefix)).map_err(|error| describe(address, &error))?;
        Ok(Bucket { address: address.clone(), objects, root, warned_at: Mutex::default() })
    }

    /// Marks the bucket as that of the file system, and tries each kind of request.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        let (probe, failed) = (self.path("probe"), |error| self.describe(&error));
        self.objects.put(&probe, "yfs\n".into()).await.map_err(failed)?;
        self.objects.list(Some(&self.root)).next().await.transpose().map_err(failed)?;
        self.objects.delete(&probe).await.map_err(failed)?;
        self.objects.put(&self.path(ID), "yfs\n".into()).await.map_err(failed)?;
        self.check().await
    }

    /// Checks that the bucket answers and belongs to the file system.
    pub(crate) async fn check(&self) -> Result<(), String> {
        self.objects.get_range(&self.path(ID), 0..1).await.map(drop).map_err(|error| self.describe(&error))
    }

    pub(crate) async fn put(&self, extent: ExtentId, data: &[u8]) -> Result<(), String> {
        let mut stored = Vec::with_capacity(data.len() / BLOCK_BYTES * STORED_BYTES);
        for (number, block) in (0..).zip(data.chunks(BLOCK_BYTES)) {
            stored.extend_from_slice(block);
            stored.extend(checksum(extent, number, block));
        }
        self.objects.put(&self.path_of(extent), stored.into()).await.map(drop).map_err(|error| self.describe(&error))
    }

    /// Reads blocks of an extent, at most up to its end.
    pub(crate) async fn get(&self, extent: ExtentId, first: u32, count: u32) -> Result<Bytes, ReadError> {
        let offset = |block: u32| u64::from(block.min(EXTENT_MAX_BLOCKS)) * STORED_BYTES as u64;
        let range = offset(first)..offset(first.saturating_add(count));
        let stored = self.objects.get_range(&self.path_of(extent), range).await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => ReadError::Lost(extent),
            error => ReadError::Failed(self.describe(&error)),
        })?;
        let mut data = Vec::with_capacity(stored.len());
        for (number, piece) in (first..).zip(stored.chunks(STORED_BYTES)) {
            match piece.split_at_checked(BLOCK_BYTES) {
                Some((block, found)) if *found == checksum(extent, number, block) => data.extend_from_slice(block),
                _ => return Err(ReadError::Lost(extent)),
            }
        }
        if data.is_empty() { Err(ReadError::Lost(extent)) } else { Ok(data.into()) }
    }

    /// All extents of the file system in the bucket. Other objects are left out.
    pub(crate) fn list(&self) -> impl Stream<Item = Result<ExtentId, String>> {
        self.objects.list(Some(&self.root)).filter_map(|found| {
            let extent = found.map(|found| self.extent_at(&found.location)).map_err(|error| self.describe(&error));
            std::future::ready(extent.transpose())
        })
    }

    pub(crate) async fn delete(&self, extents: &[ExtentId]) -> Result<(), String> {
        let paths: Vec<_> = extents.iter().map(|extent| Ok(self.path_of(*extent))).collect();
        let mut results = self.objects.delete_stream(futures::stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.describe(&error)),
            }
        }
        Ok(())
    }

    /// Logs a problem, unless another one was logged a moment ago.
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

fn checksum(extent: ExtentId, number: u32, block: &[u8]) -> [u8; 4] {
    let place = [extent.mount.0, extent.number, number.into()].map(u64::to_le_bytes);
    crc32c::crc32c_append(crc32c::crc32c(place.as_flattened()), block).to_le_bytes()
}

/// One line with the error and its first cause, such as "Connection refused".
fn describe(address: &BucketAddress, error: &(dyn Error + 'static)) -> String {
    let (text, cause) = (error.to_string(), std::iter::successors(Some(error), |error| (*error).source()).last());
    let cause = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)).map(|cause| format!(": {cause}"));
    let line = format!("the bucket {address}: {text}{}", cause.unwrap_or_default());
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}
