//! The format of what the store holds: entries, control records and snapshots.
//!
//! Each has a version, which is checked when it is read. Bytes that pass the checksums but fail this check were written
//! by a different binary, and are rejected.
//!
//! ```text
//! batch     frame kind 0; body: postcard of Vec<Vec<u8>>, one item for each command
//! barrier   frame kind 1; body empty
//! control   version (one byte), then:
//!             1  postcard of Control
//!             2  incarnation (16 bytes), postcard of Control
//!             3  incarnation (16 bytes), postcard of (Option<Mirror>, Control)
//!             4  memory number (8 bytes, little endian)
//!             5  needed revision (4 bytes, little endian), a control record of version 1, 2 or 3
//! snapshot  tag 1; the bytes of the state machine
//! ```
//!
//! `epoch-ss` mode uses version 2. `ring` mode uses version 3 on disk and version 4 in shared memory. The other modes
//! use version 1. Version 5 wraps the record as soon as the store needs revision 7 or later.

use nvm_log::Frame;
use serde::{Serialize, Serializer};

use crate::{Control, Entry, Incarnation, MemoryId, Mirror, Payload, Viewstamp, core::byte_strings};

/// The tag of snapshots in this format.
pub(crate) const SNAPSHOT_TAG: u64 = 1;

const BATCH: u8 = 0;
const BARRIER: u8 = 1;
const CONTROL_VERSION: u8 = 1;
const INCARNATION_VERSION: u8 = 2;
const MIRRORED_INCARNATION_VERSION: u8 = 3;
const MEMORY_VERSION: u8 = 4;
const WITH_REVISION_VERSION: u8 = 5;
/// The first [`wire::REVISION`] whose binaries can read a control record that includes a revision.
pub(super) const WITH_REVISION_MIN: u32 = 7;
/// The modes that keep the log in the data directory, for [`FormatError::Mode`].
pub(super) const MODES_WITH_LOG: &str = "'nvm' or 'full-ss'";

/// Why stored bytes cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// They were written by a different version of the software.
    #[error(
        "the {what} has format {found}, but this binary reads format {known}; run the Plumeria version that wrote it"
    )]
    Version {
        /// The part of the store.
        what: &'static str,
        /// The version in the store.
        found: u64,
        /// The version that this binary writes.
        known: u64,
    },
    /// They were written in another durability mode.
    #[error("the data directory was created with a different durability mode; set durability back to {stored}")]
    Mode {
        /// The modes that write such bytes, in quotes.
        stored: &'static str,
    },
    /// No version of the software writes such bytes.
    #[error("the {what} is malformed; move the directory away and start the member with an empty one")]
    Malformed {
        /// The part of the store.
        what: String,
    },
}

struct Commands<'a>(&'a [Vec<u8>]);

impl Serialize for Commands<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        byte_strings::many::serialize(self.0, serializer)
    }
}

/// Encodes an entry as a frame.
pub(crate) fn frame_of(entry: &Entry) -> Frame {
    let (kind, count, body) = match &entry.payload {
        Payload::Barrier => (BARRIER, 1, Vec::new()),
        Payload::Batch(commands) => (BATCH, commands.len(), encode(&Commands(commands))),
    };
    Frame {
        kind,
        view: entry.viewstamp.view,
        first_op: entry.first_op(),
        count: u32::try_from(count).expect("an entry has at most limits::BATCH_MAX_OPS ops"),
        previous: (entry.previous.view, entry.previous.op),
        body,
    }
}

/// Decodes a frame, reversing [`frame_of`]. Returns an error if it is not a valid barrier or batch.
///
/// A truncation within a batch lowers the frame's `count` but leaves its body unchanged, so the body can have more than
/// `count` commands, of which only the first `count` belong to the entry.
pub(crate) fn entry_of(frame: &Frame) -> Result<Entry, FormatError> {
    let malformed = || FormatError::Malformed { what: format!("log entry at position {}", frame.first_op) };
    let payload = match frame.kind {
        BARRIER if frame.body.is_empty() => Payload::Barrier,
        BATCH => {
            let (mut commands, rest): (Vec<&[u8]>, _) =
                postcard::take_from_bytes(&frame.body).map_err(|_| malformed())?;
            if !rest.is_empty() || commands.len() < frame.count as usize {
                return Err(malformed());
            }
            commands.truncate(frame.count as usize);
            Payload::Batch(commands.into_iter().map(<[u8]>::to_vec).collect())
        }
        _ => return Err(malformed()),
    };
    let entry = Entry {
        viewstamp: Viewstamp { view: frame.view, op: frame.last_op() },
        previous: Viewstamp { view: frame.previous.0, op: frame.previous.1 },
        payload,
    };
    if entry.is_sound() { Ok(entry) } else { Err(malformed()) }
}

/// Encodes a control record.
pub(crate) fn control_blob(control: &Control) -> Vec<u8> {
    let mut blob = vec![CONTROL_VERSION];
    blob.extend(encode(control));
    blob
}

/// Encodes a control record with its incarnation, for `epoch-ss` mode.
pub(crate) fn incarnation_blob(incarnation: Incarnation, control: &Control) -> Vec<u8> {
    let mut blob = vec![INCARNATION_VERSION];
    blob.extend(incarnation.0.to_le_bytes());
    blob.extend(encode(control));
    blob
}

/// Encodes a control record with its incarnation and mirror, for `ring` mode.
pub(crate) fn mirrored_incarnation_blob(
    incarnation: Incarnation,
    mirror: Option<Mirror>,
    control: &Control,
) -> Vec<u8> {
    let mut blob = vec![MIRRORED_INCARNATION_VERSION];
    blob.extend(incarnation.0.to_le_bytes());
    blob.extend(encode(&(mirror, control)));
    blob
}

/// Encodes a memory number, which marks the memory as complete.
pub(crate) fn memory_blob(memory: MemoryId) -> Vec<u8> {
    [&[MEMORY_VERSION][..], &memory.0.to_le_bytes()].concat()
}

/// Decodes a memory number.
pub(crate) fn memory_of(blob: &[u8]) -> Result<MemoryId, FormatError> {
    let number = strip_version(blob, MEMORY_VERSION)?.try_into().map_err(|_| malformed_control())?;
    Ok(MemoryId(u64::from_le_bytes(number)))
}

/// Decodes the incarnation, mirror and control record.
pub(crate) fn decode_mirrored_incarnation(blob: &[u8]) -> Result<(Incarnation, Option<Mirror>, Control), FormatError> {
    let rest = strip_version(blob, MIRRORED_INCARNATION_VERSION)?;
    let (incarnation, rest) = rest.split_first_chunk().ok_or_else(malformed_control)?;
    match postcard::take_from_bytes(rest) {
        Ok(((mirror, control), [])) => Ok((Incarnation(u128::from_le_bytes(*incarnation)), mirror, control)),
        _ => Err(malformed_control()),
    }
}

/// Decodes the incarnation and control record.
pub(crate) fn decode_incarnation(blob: &[u8]) -> Result<(Incarnation, Control), FormatError> {
    let rest = strip_version(blob, INCARNATION_VERSION)?;
    let (incarnation, rest) = rest.split_first_chunk().ok_or_else(malformed_control)?;
    Ok((Incarnation(u128::from_le_bytes(*incarnation)), decode_control(rest)?))
}

/// Decodes a control record.
pub(crate) fn control_of(blob: &[u8]) -> Result<Control, FormatError> {
    decode_control(strip_version(blob, CONTROL_VERSION)?)
}

/// Splits a control record into the revision that it includes (or 0) and the rest.
pub(crate) fn split_revision(blob: &[u8]) -> (u32, &[u8]) {
    let marked = blob.strip_prefix(&[WITH_REVISION_VERSION]).and_then(<[u8]>::split_first_chunk);
    marked.map_or((0, blob), |(revision, rest)| (u32::from_le_bytes(*revision), rest))
}

/// Adds a revision to a control record, if binaries of that revision can read it.
pub(crate) fn with_revision(revision: u32, blob: &[u8]) -> Vec<u8> {
    match revision {
        ..WITH_REVISION_MIN => blob.to_vec(),
        _ => [&[WITH_REVISION_VERSION][..], &revision.to_le_bytes(), blob].concat(),
    }
}

/// Checks the revision and the version, and returns the rest.
fn strip_version(blob: &[u8], known: u8) -> Result<&[u8], FormatError> {
    let (revision, blob) = split_revision(blob);
    if revision > wire::REVISION {
        return Err(FormatError::Version { what: "log", found: revision.into(), known: wire::REVISION.into() });
    }
    let (version, rest) = blob.split_first().ok_or_else(malformed_control)?;
    match *version {
        version if version == known => Ok(rest),
        CONTROL_VERSION => Err(FormatError::Mode { stored: MODES_WITH_LOG }),
        INCARNATION_VERSION => Err(FormatError::Mode { stored: "'epoch-ss'" }),
        MIRRORED_INCARNATION_VERSION | MEMORY_VERSION => Err(FormatError::Mode { stored: "'ring'" }),
        version => {
            Err(FormatError::Version { what: "control record", found: u64::from(version), known: u64::from(known) })
        }
    }
}

fn decode_control(bytes: &[u8]) -> Result<Control, FormatError> {
    match postcard::take_from_bytes(bytes) {
        Ok((control, [])) => Ok(control),
        _ => Err(malformed_control()),
    }
}

fn malformed_control() -> FormatError {
    FormatError::Malformed { what: "control record".into() }
}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("writing to memory, of types whose lengths are known")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_control_record_opens_only_if_this_binary_supports_its_revision() {
        let plain = control_blob(&Control::default());
        assert_eq!(with_revision(6, &plain), plain, "version 0.1.3 must read it");
        assert_eq!(with_revision(7, &plain), [5, 7, 0, 0, 0, 1, 0, 0]);
        assert_eq!(control_of(&with_revision(7, &plain)), Ok(Control::default()));
        assert_matches!(control_of(&with_revision(wire::REVISION + 1, &plain)), Err(FormatError::Version { .. }));
    }
    use crate::{ClusterId, Incarnation, Kind, MemberId, Slot, SlotState, View};

    fn stamp(view: u64, op: u64) -> Viewstamp {
        Viewstamp { view, op }
    }

    fn batch(commands: &[&[u8]]) -> Entry {
        let commands: Vec<_> = commands.iter().map(|command| command.to_vec()).collect();
        Entry {
            viewstamp: stamp(3, 7 + commands.len() as u64),
            previous: stamp(2, 7),
            payload: Payload::Batch(commands),
        }
    }

    #[test]
    fn the_bytes_of_a_batch_are_fixed() {
        let frame = frame_of(&batch(&[b"ab", b"", b"c"]));
        assert_eq!((frame.kind, frame.view, frame.first_op, frame.count, frame.previous), (0, 3, 8, 3, (2, 7)));
        assert_eq!(frame.body, [3, 2, b'a', b'b', 0, 1, b'c']);
        assert_eq!(entry_of(&frame), Ok(batch(&[b"ab", b"", b"c"])));
    }

    #[test]
    fn a_batch_is_plain_postcard() {
        let commands = vec![vec![0, 255, 128], vec![7; 300], Vec::new()];
        assert_eq!(encode(&Commands(&commands)), postcard::to_vec(&commands).expect("encodes"));
    }

    #[test]
    fn the_bytes_of_a_barrier_are_fixed() {
        let barrier = Entry { viewstamp: stamp(3, 8), previous: stamp(2, 7), payload: Payload::Barrier };
        let frame = frame_of(&barrier);
        assert_eq!((frame.kind, frame.view, frame.first_op, frame.count, frame.previous), (1, 3, 8, 1, (2, 7)));
        assert!(frame.body.is_empty());
        assert_eq!(entry_of(&frame), Ok(barrier));
    }

    #[test]
    fn a_truncated_frame_keeps_its_first_ops() {
        let mut frame = frame_of(&batch(&[b"ab", b"", b"c"]));
        frame.count = 2;
        assert_eq!(entry_of(&frame), Ok(batch(&[b"ab", b""])));
    }

    #[test]
    fn a_frame_that_is_not_an_entry_is_refused() {
        let good = frame_of(&batch(&[b"ab"]));
        let bad = [
            Frame { kind: 9, ..good.clone() },
            Frame { kind: BARRIER, ..good.clone() },
            Frame { count: 2, ..good.clone() },
            Frame { body: vec![1, 200], ..good.clone() },
            Frame { body: vec![1, 1, 5, 6], ..good.clone() },
            Frame { body: vec![255, 255, 255, 255, 255, 255, 255, 255, 255, 1], ..good.clone() },
            Frame { previous: (9, 7), ..good.clone() },
            Frame { previous: (2, 5), ..good },
        ];
        for frame in bad {
            let error = entry_of(&frame).expect_err("refused").to_string();
            assert!(error.starts_with("the log entry at position 8 is malformed"), "{error}");
        }
    }

    fn control() -> Control {
        let slot = Slot {
            member: MemberId(1),
            incarnation: Incarnation(5),
            address: "a:1".into(),
            kind: Kind::Replica,
            state: SlotState::InSync,
        };
        let view = View { number: 1, parent: 0, cluster: ClusterId(9), primary: MemberId(1), slots: vec![slot] };
        Control { bootstrap_view: Some(view), config: None }
    }

    #[test]
    fn the_bytes_of_a_control_record_are_fixed() {
        let golden = [1, 1, 1, 0, 9, 1, 1, 1, 5, 3, b'a', b':', b'1', 0, 0, 0];
        assert_eq!(control_blob(&control()), golden);
        assert_eq!(control_of(&golden), Ok(control()));
        assert_eq!(control_blob(&Control::default()), [1, 0, 0]);
    }

    #[test]
    fn a_control_record_of_another_version_is_refused() {
        let error = control_of(&[9, 0, 0]).expect_err("refused").to_string();
        assert_eq!(
            error,
            "the control record has format 9, but this binary reads format 1; run the Plumeria version that wrote it"
        );
        for blob in [&[][..], &[1], &[1, 0], &[1, 0, 0, 0], &[1, 7, 7]] {
            assert_matches!(control_of(blob), Err(FormatError::Malformed { .. }), "{blob:?}");
        }
    }

    #[test]
    fn the_bytes_of_an_epoch_ss_record_are_fixed() {
        let golden = [&[2][..], &5u128.to_le_bytes(), &[1, 1, 0, 9, 1, 1, 1, 5, 3, b'a', b':', b'1', 0, 0, 0]].concat();
        assert_eq!(incarnation_blob(Incarnation(5), &control()), golden);
        assert_eq!(decode_incarnation(&golden), Ok((Incarnation(5), control())));
        for blob in [&[][..], &[2], &golden[..17], &golden[..20], &[golden.as_slice(), &[0]].concat()] {
            assert_matches!(decode_incarnation(blob), Err(FormatError::Malformed { .. }), "{blob:?}");
        }
    }

    #[test]
    fn the_bytes_of_a_ring_record_are_fixed() {
        let mirror = Some(Mirror { member: crate::MemberId(7), memory: MemoryId(9) });
        let rest = [1, 1, 0, 9, 1, 1, 1, 5, 3, b'a', b':', b'1', 0, 0, 0];
        for (mirror, middle) in [(mirror, &[1, 7, 9][..]), (None, &[0])] {
            let golden = [&[3][..], &5u128.to_le_bytes(), middle, &rest].concat();
            assert_eq!(mirrored_incarnation_blob(Incarnation(5), mirror, &control()), golden);
            assert_eq!(decode_mirrored_incarnation(&golden), Ok((Incarnation(5), mirror, control())));
            for blob in [&golden[..17], &golden[..19], &[golden.as_slice(), &[0]].concat()] {
                assert_matches!(decode_mirrored_incarnation(blob), Err(FormatError::Malformed { .. }), "{blob:?}");
            }
        }
    }

    #[test]
    fn the_bytes_of_a_memory_number_are_fixed() {
        let golden = [4, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(memory_blob(MemoryId(0x102)), golden);
        assert_eq!(memory_of(&golden), Ok(MemoryId(0x102)));
        assert_matches!(memory_of(&golden[..8]), Err(FormatError::Malformed { .. }));
    }

    #[test]
    fn a_store_of_one_durability_mode_is_refused_in_another() {
        let mirrored = mirrored_incarnation_blob(Incarnation(5), None, &control());
        for blob in [&incarnation_blob(Incarnation(5), &control()), &mirrored] {
            assert_matches!(control_of(blob), Err(FormatError::Mode { .. }));
        }
        for blob in [&control_blob(&control()), &mirrored] {
            assert_matches!(decode_incarnation(blob), Err(FormatError::Mode { .. }));
        }
        for blob in [&control_blob(&control()), &incarnation_blob(Incarnation(5), &control())] {
            assert_matches!(decode_mirrored_incarnation(blob), Err(FormatError::Mode { .. }));
        }
    }
}
