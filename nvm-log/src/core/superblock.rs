//! The superblock: the owner of the store and the offsets of its parts. It is written once, in two
//! copies in different pages, and never changes. Data that changes later, such as the cluster's id,
//! is in the control record.

use crate::core::layout::{Geometry, Layout, NARROW, PAGE, WIDE, checksum, id_at, put, u32_at, u64_at};
use crate::medium::{Medium, try_read_range, write_over};
use crate::{Backend, Error, Part};

const MAGIC: &[u8; 8] = b"NVM-LOG\n";
/// Number of bytes covered by the checksum.
const BYTES: usize = 256;

/// The owner of a store. This crate does not interpret the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Id of the cluster. All zero until [`crate::Store::set_cluster`] sets it.
    pub cluster: [u8; 16],
    /// Id of the member in the cluster.
    pub member: u64,
    /// Identifies this incarnation of the member's store. Every new store has a different one.
    pub incarnation: [u8; 16],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    pub(crate) identity: Identity,
    pub(crate) salt: u64,
    pub(crate) geometry: Geometry,
    pub(crate) backend: Backend,
    /// Boot id when the store was formatted. All zero if unknown.
    pub(crate) boot_id: [u8; 16],
}

impl Superblock {
    fn encode(&self) -> [u8; BYTES] {
        let mut page = [0; BYTES];
        put(&mut page, 0, MAGIC);
        put(&mut page, 8, &self.geometry.layout.version.to_le_bytes());
        put(&mut page, 16, &self.salt.to_le_bytes());
        put(&mut page, 24, &self.identity.cluster);
        put(&mut page, 40, &self.identity.member.to_le_bytes());
        put(&mut page, 48, &self.identity.incarnation);
        put(&mut page, 64, &self.geometry.log_offset.to_le_bytes());
        put(&mut page, 72, &self.geometry.log_bytes.to_le_bytes());
        page[80] = self.backend.code();
        put(&mut page, 88, &self.boot_id);
        let sum = checksum(self.salt, &page);
        put(&mut page, 12, &sum.to_le_bytes());
        page
    }

    fn decode(layout: &'static Layout, page: &[u8; BYTES]) -> Option<Superblock> {
        let salt = u64_at(page, 16);
        let mut summed = *page;
        put(&mut summed, 12, &[0; 4]);
        let whole =
            &page[..8] == MAGIC && u32_at(page, 8) == layout.version && u32_at(page, 12) == checksum(salt, &summed);
        let geometry = Geometry::for_log(layout, u64_at(page, 72))?;
        if !whole || geometry.log_offset != u64_at(page, 64) {
            return None;
        }
        let identity = Identity { cluster: id_at(page, 24), member: u64_at(page, 40), incarnation: id_at(page, 48) };
        let backend = Backend::from_code(page[80])?;
        Some(Superblock { identity, salt, geometry, backend, boot_id: id_at(page, 88) })
    }

    /// Writes both copies.
    pub(crate) fn write(&self, medium: &mut impl Medium) -> Result<(), Error> {
        self.geometry.layout.superblocks.into_iter().try_for_each(|at| self.write_copy(medium, at))
    }

    pub(crate) fn write_copy(&self, medium: &mut impl Medium, at: u64) -> Result<(), Error> {
        write_over(medium, at, &self.encode()).map_err(Error::io("writing the superblock"))
    }

    /// Reads the first intact copy, and repairs a damaged copy from the other.
    ///
    /// # Errors
    /// Fails if the file is too short, the medium fails, or no copy is intact. In the last case, the error gives the
    /// most specific cause: an unknown format version, then an unreadable page, then damage.
    pub(crate) fn read(medium: &mut impl Medium) -> Result<Superblock, Error> {
        if medium.size() < NARROW.end {
            return Err(damaged_error("the file is too short"));
        }

        let mut read_error = None;
        let mut version_error = None;
        // The second copy's offset depends on the layout, which only the superblock records, so try both layouts.
        for layout in [NARROW, WIDE] {
            let mut copies = [None; 2];
            for (copy, at) in copies.iter_mut().zip(layout.superblocks) {
                let mut page = [0; BYTES];
                match medium.read(at, &mut page).map_err(Error::io("reading the superblock")) {
                    Ok(()) => {}
                    // The other copy may still be intact.
                    Err(error) if error.is_unreadable() => read_error = Some(error),
                    Err(error) => return Err(error),
                }
                if let Some(found) = unknown_version(&page) {
                    version_error = Some(Error::Version { found, known: WIDE.version });
                }
                *copy = Superblock::decode(layout, &page);
            }

            let Some(superblock) = copies[0].or(copies[1]) else { continue };
            if medium.size() < superblock.geometry.medium_bytes() {
                return Err(damaged_error("the file is shorter than its superblock says"));
            }
            superblock.replace_damaged_copies(medium, &copies)?;
            return Ok(superblock);
        }
        Err(version_error.or(read_error).unwrap_or(damaged_error("no copy is intact")))
    }

    /// Writes this superblock over each copy that could not be decoded.
    fn replace_damaged_copies(&self, medium: &mut impl Medium, copies: &[Option<Superblock>; 2]) -> Result<(), Error> {
        for (copy, at) in copies.iter().zip(self.geometry.layout.superblocks) {
            if copy.is_none() {
                self.write_copy(medium, at)?;
            }
        }
        Ok(())
    }

    /// Rejects a volatile store from an earlier boot, because it may be incomplete.
    pub(crate) fn check_boot(&self, now: [u8; 16]) -> Result<(), Error> {
        let known = now != [0; 16] && self.boot_id != [0; 16];
        let other = self.backend == Backend::Shm && known && self.boot_id != now;
        if other { Err(Error::OtherBoot) } else { Ok(()) }
    }

    /// Whether the copy at this offset is readable and equals this superblock.
    pub(crate) fn has_copy_at(&self, medium: &impl Medium, at: u64) -> Result<bool, Error> {
        let mut page = [0; BYTES];
        let is_read = try_read_range(medium, at, &mut page).map_err(Error::io("reading the superblock"))?;
        Ok(is_read && page == self.encode())
    }
}

/// The format version, if the page looks like a superblock of a version that this binary cannot read.
fn unknown_version(page: &[u8; BYTES]) -> Option<u32> {
    let version = u32_at(page, 8);
    let is_known = [NARROW.version, WIDE.version].contains(&version);
    if &page[..8] == MAGIC && !is_known { Some(version) } else { None }
}

fn damaged_error(detail: &'static str) -> Error {
    Error::Damaged { part: Part::Superblock, detail }
}

const _: () = assert!(BYTES as u64 <= PAGE);
