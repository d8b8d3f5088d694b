//! Row keys. Numbers are big-endian, so that keys sort bytewise.
//!
//! | key | value, encoded with postcard |
//! |---|---|
//! | 0 | `HeadRow`: the checkpoint's op, and the head |
//! | 1, inode, 0 to 4, name or block | `Object` |
//! | 1, inode, 5 | number of blocks in the file that are not holes |
//! | 2, mount, number | `ExtentUse` |

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::change::{ExtentId, MountId};
use crate::model::inode::{Ino, Name};

pub(crate) const HEAD: Bytes = Bytes::from_static(&[0]);
pub(crate) const OBJECTS: Bytes = Bytes::from_static(&[1]);
pub(crate) const EXTENTS: Bytes = Bytes::from_static(&[2]);
/// Greater than all keys.
pub(crate) const END: Bytes = Bytes::from_static(&[3]);

/// Identifies an object. All of an inode's objects are adjacent in key order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) ino: Ino,
    pub(crate) part: Part,
}

/// Parts of an inode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Part {
    Inode,
    Ranges,
    Attribute(Name),
    Entry(Name),
    Block(u32),
}

impl Key {
    pub(crate) fn new(ino: Ino, part: Part) -> Self {
        Key { ino, part }
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        match &self.part {
            Part::Inode => of_inode(self.ino, 0, &[]),
            Part::Ranges => of_inode(self.ino, 1, &[]),
            Part::Attribute(name) => of_inode(self.ino, 2, name),
            Part::Entry(name) => of_inode(self.ino, 3, name),
            Part::Block(block) => of_inode(self.ino, 4, &block.to_be_bytes()),
        }
    }

    /// Returns `None` if the row is not an object.
    pub(crate) fn from_bytes(key: &Bytes) -> Option<Self> {
        let (ino, rest) = key.strip_prefix(&*OBJECTS)?.split_first_chunk()?;
        let part = match rest.split_first()? {
            (0, []) => Part::Inode,
            (1, []) => Part::Ranges,
            (2, name) => Part::Attribute(key.slice_ref(name)),
            (3, name) => Part::Entry(key.slice_ref(name)),
            (4, block) => Part::Block(u32::from_be_bytes(block.try_into().ok()?)),
            _ => return None,
        };
        Some(Key { ino: Ino(u64::from_be_bytes(*ino)), part })
    }
}

fn of_inode(ino: Ino, kind: u8, rest: &[u8]) -> Bytes {
    [&*OBJECTS, &ino.0.to_be_bytes(), &[kind], rest].concat().into()
}

/// The key for a file's block count, which sorts after all of the inode's objects.
pub(crate) fn block_count(ino: Ino) -> Bytes {
    of_inode(ino, 5, &[])
}

pub(crate) fn of_extent(extent: ExtentId) -> Bytes {
    [&*EXTENTS, &extent.mount.0.to_be_bytes(), &extent.number.to_be_bytes()].concat().into()
}

/// Returns `None` if the row does not describe an extent.
pub(crate) fn extent(key: &[u8]) -> Option<ExtentId> {
    let (mount, number) = key.strip_prefix(&*EXTENTS)?.split_first_chunk()?;
    Some(ExtentId { mount: MountId(u64::from_be_bytes(*mount)), number: u64::from_be_bytes(number.try_into().ok()?) })
}

/// The smallest key that is greater than this one.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("the state can be encoded").into_boxed_slice().into()
}

/// Decodes a value that this member has stored and verified.
pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> T {
    postcard::from_bytes(value).expect("a row with the right checksum can be decoded")
}
