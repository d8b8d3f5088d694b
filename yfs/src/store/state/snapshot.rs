//! Snapshots of a store without a database, which are written in parts while it keeps executing commands.
//!
//! ```text
//! "YFS" | format, 1 | head | key, object | key, object | ...
//! ```
//!
//! The head, keys and objects are encoded with postcard. The keys are in ascending order.

use bytes::Bytes;
use rsm::SnapshotPart;

use super::image::{Image, Object};
use super::keys::{self, Key};
use super::machine::Head;

const MAGIC: &[u8; 4] = b"YFS\x01";

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) struct Snapshot {
    head: Option<Head>,
    image: Image,
    /// Key at which the next part begins.
    next_key: Bytes,
}

impl Snapshot {
    pub(super) fn new(head: Head, image: Image) -> Self {
        Snapshot { head: Some(head), image, next_key: keys::OBJECTS }
    }

    pub(super) fn next_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        let mut bytes = Vec::new();
        if let Some(head) = self.head.take() {
            bytes.extend_from_slice(MAGIC);
            append(&mut bytes, &head);
        }
        let mut rest = self.image.range(self.next_key.clone(), keys::EXTENTS);
        while bytes.len() < budget_bytes {
            let Some(object) = rest.next() else { return SnapshotPart { bytes, is_last: true } };
            append(&mut bytes, &object);
            self.next_key = keys::after(&object.0.to_bytes());
        }
        SnapshotPart { bytes, is_last: false }
    }
}

fn append(bytes: &mut Vec<u8>, value: &impl serde::Serialize) {
    postcard::to_extend(value, bytes).expect("the state can be encoded");
}

/// Reads a snapshot.
pub(super) fn read(snapshot: &[u8]) -> Result<(Head, Image), String> {
    let malformed = |_| "the snapshot is damaged; replace this member, or restore a backup";
    let Some(rest) = snapshot.strip_prefix(MAGIC) else {
        return Err("the snapshot is not from a yfs store, or was written by a newer version; check --data-dir, or \
                    upgrade yfs"
            .into());
    };
    let (head, mut rest) = postcard::take_from_bytes::<Head>(rest).map_err(malformed)?;
    let mut image = Image::default();
    while !rest.is_empty() {
        let ((key, object), left) = postcard::take_from_bytes::<(Key, Object)>(rest).map_err(malformed)?;
        image.set(key, Some(object));
        rest = left;
    }
    Ok((head, image))
}
