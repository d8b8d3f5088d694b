//! The backup file format. A backup holds a cluster's state as of one committed op.
//!
//! ```text
//!   magic and version (8) │ header length (4) │ header │ header checksum (4) │ state
//! ```
//!
//! Lengths are in bytes. Numbers are little endian, checksums are CRC32C and the header is encoded
//! with postcard. `lock-server` defines the format of the state.
//!
//! In version 2, the header is followed by the member's view, which lists the cluster's members. The header's length
//! and checksum cover the view, whose format is also defined by `lock-server`. A backup without a view uses version 1.
//!
//! The member checksums the state when it takes the backup, and both the writer and the reader of the file verify that
//! checksum. The file ends with the state, so a missing or extra byte is an error.

use std::fmt;
use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

/// "PLUMBAK", followed by the latest format version.
const MAGIC: [u8; 8] = *b"PLUMBAK\x02";
/// Length of the part of `MAGIC` before the version.
const NAME_BYTES: usize = 7;
/// Maximum header size, in bytes. A real header holds the cluster name, the member addresses, and fewer than 1,000
/// other bytes.
const HEADER_MAX_BYTES: usize = 64 << 10;
/// Maximum number of state bytes per response. It is small because a response stays in the server's memory until the
/// client reads it.
pub const BACKUP_PART_MAX_BYTES: usize = 64 << 10;

/// The header of a backup. Adding a field requires a new format version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// Id of the cluster.
    pub cluster: u128,
    /// Name of the cluster.
    pub name: String,
    /// Id of the member that took the backup.
    pub member: u64,
    /// View of the last op in the state.
    pub view: u64,
    /// Last op in the state.
    pub op: u64,
    /// When the state was last up to date, in µs since 1970 by the member's clock. 0 if unknown, because the member
    /// has not been active since it started.
    pub taken_us: u64,
    /// Length of the state in bytes.
    pub state_bytes: u64,
    /// Checksum of the state.
    pub state_crc32c: u32,
}

/// A request for a backup. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Captures the current state, which the member keeps until the client has fetched it or stops asking.
    Begin,
    /// Fetches the next part of the state.
    Part {
        /// Op from the header.
        op: u64,
        /// Offset of the part in bytes.
        offset: u64,
    },
}

/// The answer to a [`BackupRequest`]. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupAnswer {
    /// The answer to `Begin`.
    Begun(BackupHeader),
    /// The answer to `Part`: at most [`BACKUP_PART_MAX_BYTES`] bytes. It is empty only at the end
    /// of the state.
    Part(Vec<u8>),
}

/// Why a file cannot be used as a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file does not start with a backup header.
    #[error("the file is not a backup of a Plumeria cluster")]
    Foreign,
    /// The file was written by a newer version.
    #[error(
        "the backup uses format {found}, but this version reads only formats up to {}; use a newer version",
        MAGIC[NAME_BYTES]
    )]
    Version {
        /// Format version of the file.
        found: u8,
    },
    /// The file is truncated.
    #[error("the backup is incomplete ({found} of {expected} bytes); copy it again, or use another backup")]
    Cut {
        /// Length of the file in bytes.
        found: u64,
        /// Minimum expected length of the file, in bytes.
        expected: u64,
    },
    /// The file has changed since it was written.
    #[error("the backup is damaged: {0}; use another backup")]
    Damaged(&'static str),
}

impl BackupHeader {
    /// Encodes the header, which precedes the state in the file.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with_view(&[])
    }

    fn encode_with_view(&self, view: &[u8]) -> Vec<u8> {
        let mut header =
            postcard::to_vec(self).expect("postcard fails only on types of unknown length, and this has none");
        header.extend_from_slice(view);
        let length = u32::try_from(header.len()).expect("a cluster's name and view are short");
        let start = [&MAGIC[..NAME_BYTES], &[version_with(view)]].concat();
        [&start[..], &length.to_le_bytes(), &header, &crc32c::crc32c(&header).to_le_bytes()].concat()
    }

    /// Splits a whole backup file into its header and its state, and verifies both.
    ///
    /// # Errors
    /// Fails if the file is not a backup, has an unsupported version, or is incomplete or damaged.
    pub fn read(file: &[u8]) -> Result<(BackupHeader, &[u8]), BackupError> {
        Self::read_with_view(file).map(|(header, _, state)| (header, state))
    }

    /// Returns the header, the view and the state. The view is empty in version 1.
    ///
    /// # Errors
    /// Same as [`BackupHeader::read`].
    #[doc(hidden)]
    pub fn read_with_view(file: &[u8]) -> Result<(BackupHeader, &[u8], &[u8]), BackupError> {
        let rest = file.strip_prefix(&MAGIC[..NAME_BYTES]).ok_or(BackupError::Foreign)?;
        let (version, rest) = rest.split_first().ok_or(BackupError::Foreign)?;
        if !(1..=MAGIC[NAME_BYTES]).contains(version) {
            return Err(BackupError::Version { found: *version });
        }

        let cut = |expected: u64| BackupError::Cut { found: file.len() as u64, expected };
        let (length, rest) = rest.split_first_chunk().ok_or(cut(MAGIC.len() as u64 + 4))?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > HEADER_MAX_BYTES {
            return Err(BackupError::Damaged("the header is too long"));
        }
        // The length and the checksum take 4 bytes each.
        let state_offset = (MAGIC.len() + 8 + length) as u64;
        let (bytes, rest) = rest.split_at_checked(length).ok_or(cut(state_offset))?;
        let (checksum, state) = rest.split_first_chunk().ok_or(cut(state_offset))?;

        // The checksum does not cover the version, so check the version against the content.
        let is_intact = crc32c::crc32c(bytes) == u32::from_le_bytes(*checksum);
        let (header, view) = match postcard::take_from_bytes::<BackupHeader>(bytes) {
            Ok((header, view)) if is_intact && *version == version_with(view) => (header, view),
            _ => return Err(BackupError::Damaged("the header's checksum is wrong")),
        };

        match header.check(state) {
            Ok(()) => Ok((header, view, state)),
            // `check` counts the bytes of the state, but the error is about the whole file.
            Err(BackupError::Cut { expected, .. }) => Err(cut(state_offset.saturating_add(expected))),
            Err(other) => Err(other),
        }
    }

    fn check(&self, state: &[u8]) -> Result<(), BackupError> {
        let found = state.len() as u64;
        match found.cmp(&self.state_bytes) {
            std::cmp::Ordering::Less => Err(BackupError::Cut { found, expected: self.state_bytes }),
            std::cmp::Ordering::Greater => Err(BackupError::Damaged("the file has extra bytes at the end")),
            std::cmp::Ordering::Equal if crc32c::crc32c(state) != self.state_crc32c => {
                Err(BackupError::Damaged("the state's checksum is wrong"))
            }
            std::cmp::Ordering::Equal => Ok(()),
        }
    }
}

/// Reads a backup file for [`BackupHeader::read`]. Stops as soon as the input cannot be a backup, so that a large
/// unrelated file does not exhaust memory.
///
/// # Errors
/// Fails if the input cannot be read.
pub fn read_backup(mut input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // This is enough to recognise a backup, and to learn the length of its header.
    let mut wanted = MAGIC.len() as u64 + 4;
    loop {
        // Read one extra byte to find out whether the file is longer.
        input.by_ref().take((wanted - bytes.len() as u64).saturating_add(1)).read_to_end(&mut bytes)?;
        let continues = bytes.len() as u64 > wanted;
        if continues && let Err(BackupError::Cut { expected, .. }) = BackupHeader::read(&bytes) {
            wanted = expected;
        } else {
            return Ok(bytes);
        }
    }
}

/// The oldest format version that can store this view.
fn version_with(view: &[u8]) -> u8 {
    if view.is_empty() { 1 } else { 2 }
}

/// Writes a backup file part by part, and verifies that the state matches the header.
pub struct BackupWriter<W> {
    writer: W,
    header: BackupHeader,
    written_bytes: u64,
    checksum: u32,
}

impl<W> fmt::Debug for BackupWriter<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupWriter").field("header", &self.header).field("written", &self.written_bytes).finish()
    }
}

impl<W: Write> BackupWriter<W> {
    /// Writes the header, including the view returned by [`crate::AuxiliaryCall::BackupView`].
    ///
    /// # Errors
    /// Fails if the header cannot be written.
    pub fn begin(mut to: W, header: BackupHeader, view: &[u8]) -> io::Result<Self> {
        to.write_all(&header.encode_with_view(view))?;
        Ok(BackupWriter { writer: to, header, written_bytes: 0, checksum: 0 })
    }

    /// Writes the next part of the state.
    ///
    /// # Errors
    /// Fails if the part cannot be written, or the state is longer than the header says.
    pub fn part(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written_bytes += bytes.len() as u64;
        if self.written_bytes > self.header.state_bytes {
            return Err(io::Error::other("the member sent more bytes than the backup's header says"));
        }
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        self.writer.write_all(bytes)
    }

    /// Number of state bytes written so far, which is the offset of the next part.
    pub fn written(&self) -> u64 {
        self.written_bytes
    }

    /// Finishes the backup after its last part, and returns the writer.
    ///
    /// # Errors
    /// Fails if the state is incomplete or its checksum does not match.
    pub fn finish(self) -> io::Result<W> {
        let is_whole = (self.written_bytes, self.checksum) == (self.header.state_bytes, self.header.state_crc32c);
        if !is_whole {
            return Err(io::Error::other("the received state does not match the backup's header"));
        }
        Ok(self.writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(state: &[u8]) -> BackupHeader {
        BackupHeader {
            cluster: 7,
            name: "plumeria".into(),
            member: 2,
            view: 3,
            op: 300,
            taken_us: 1,
            state_bytes: state.len() as u64,
            state_crc32c: crc32c::crc32c(state),
        }
    }

    fn backup(state: &[u8]) -> Vec<u8> {
        let mut writer = BackupWriter::begin(Vec::new(), header(state), &[]).expect("in memory");
        for part in state.chunks(3) {
            writer.part(part).expect("in memory");
        }
        writer.finish().expect("whole")
    }

    #[test]
    fn the_backup_encoding_is_stable() {
        let golden = b"PLUMBAK\x01\x15\0\0\0\x07\x08plumeria\x02\x03\xac\x02\x01\x05";
        let file = backup(b"state");
        assert_eq!(file[..golden.len()], golden[..]);
        assert_eq!(BackupHeader::read(&file), Ok((header(b"state"), &b"state"[..])));
    }

    fn backup_with_view() -> Vec<u8> {
        [&header(b"state").encode_with_view(b"view")[..], b"state"].concat()
    }

    #[test]
    fn a_backup_with_a_view_has_version_2() {
        let file = backup_with_view();
        assert!(file.starts_with(b"PLUMBAK\x02\x19\0\0\0\x07\x08plumeria") && file[33..].starts_with(b"view"));
        assert_eq!(BackupHeader::read_with_view(&file), Ok((header(b"state"), &b"view"[..], &b"state"[..])));
        assert!(BackupHeader::read(&[b"PLUMBAK\x01", &file[8..]].concat()).is_err());
    }

    #[test]
    fn a_backup_with_a_flipped_bit_or_a_missing_byte_is_rejected() {
        for file in [backup(b"state"), backup_with_view()] {
            for place in 0..file.len() {
                for bit in 0..8 {
                    let mut damaged = file.clone();
                    damaged[place] ^= 1 << bit;
                    assert!(BackupHeader::read(&damaged).is_err(), "bit {bit} of byte {place}");
                }
                assert!(BackupHeader::read(&file[..place]).is_err(), "cut at {place}");
            }
            assert!(BackupHeader::read(&[&file[..], b"x"].concat()).is_err());
        }
    }

    #[test]
    fn the_error_for_an_unusable_file_is_one_line_with_the_cause() {
        let file = backup(b"state");
        let newer = [b"PLUMBAK\x03", &file[8..]].concat();
        let damaged = [&file[..file.len() - 1], b"f"].concat();
        let long = [&file[..8], &[0xff; 40]].concat();
        for (bytes, expected) in [
            (&b""[..], "not a backup of a Plumeria cluster"),
            (b"#!/bin/sh\n", "not a backup of a Plumeria cluster"),
            (&newer, "format 3, but this version reads only formats up to 2; use a newer version"),
            (&file[..file.len() - 2], "incomplete (40 of 42 bytes)"),
            (&file[..20], "incomplete (20 of 37 bytes)"),
            (&damaged, "damaged: the state's checksum"),
            (&long, "damaged: the header is too long"),
        ] {
            let line = BackupHeader::read(bytes).expect_err("refused").to_string();
            assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn a_writer_rejects_a_state_that_does_not_match_the_header() {
        for (state, parts) in
            [(&b"state"[..], &[&b"stat"[..]][..]), (b"state", &[b"stats"]), (b"state", &[b"sta", b"te."])]
        {
            let mut writer = BackupWriter::begin(Vec::new(), header(state), &[]).expect("in memory");
            let written = parts.iter().try_for_each(|part| writer.part(part));
            assert!(written.and_then(|()| writer.finish()).is_err(), "{parts:?}");
        }
    }
}
