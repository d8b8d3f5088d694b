//! The `Sim` medium, for tests. It remembers every write and flush, so that a test can simulate a
//! crash at any moment with any part of the unflushed data.
//!
//! A workload runs once. [`SimDisk::crash_at`] then returns the durable data after a given number of events, along with
//! the unflushed *pieces*: each write since its medium was last flushed, cut into units. [`CrashPoint::image`] keeps
//! the pieces that the test chooses, in write order, so a unit that was written twice can end up with its old, first or
//! second value.
//!
//! A long run cannot keep its whole history, so [`SimDisk::without_history`] keeps only unflushed data. Such a disk can
//! crash only at the current moment ([`SimDisk::lose_power`]), and carries on afterwards.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::medium::{Guarantee, Media, Medium};

pub(crate) mod bad_pages;

use bad_pages::BadPages;

/// Contents of the three media: the store, area a and area b.
pub type Images = [Vec<u8>; 3];

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Store { medium_index: usize, offset: usize, bytes: Vec<u8> },
    Resize { medium_index: usize, size: usize },
    Flush { medium_index: usize },
}

#[derive(Clone, Debug)]
struct Journal {
    unit_bytes: usize,
    base: Images,
    visible: Images,
    /// Events since `base`.
    events: Vec<Event>,
    keeps_history: bool,
    flushes_left: Option<usize>,
    failure: Option<Failure>,
    is_full: bool,
    bad_pages: BadPages,
    gathers: bool,
    boot_id: [u8; 16],
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    /// Number of writes, resizes and flushes that will still succeed.
    operations_left: usize,
    /// The error that all later ones fail with.
    kind: io::ErrorKind,
    /// Number of bytes of the first failed write that are written anyway.
    kept_bytes: usize,
}

/// A simulated machine with the media of one store.
#[derive(Clone, Debug)]
pub struct SimDisk {
    journal: Arc<Mutex<Journal>>,
}

/// One medium of a [`SimDisk`].
#[derive(Debug)]
pub struct Sim {
    journal: Arc<Mutex<Journal>>,
    medium_index: usize,
}

/// A moment at which the machine can lose power.
#[derive(Clone, Debug)]
pub struct CrashPoint {
    durable: Images,
    pieces: Vec<Event>,
}

fn lock(journal: &Mutex<Journal>) -> MutexGuard<'_, Journal> {
    journal.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimDisk {
    /// Media with these durable contents. Writes are cut into units of `unit_bytes`, such as 8, 64
    /// or 512. A unit of more than 4 KiB is also the size of a page.
    pub fn new(unit_bytes: usize, images: Images) -> SimDisk {
        let journal = Journal {
            unit_bytes: unit_bytes.max(1),
            base: images.clone(),
            visible: images,
            events: Vec::new(),
            keeps_history: true,
            flushes_left: None,
            failure: None,
            is_full: false,
            bad_pages: BadPages::new(unit_bytes),
            gathers: true,
            boot_id: [0; 16],
        };
        SimDisk { journal: Arc::new(Mutex::new(journal)) }
    }

    /// Empty media that only keep unflushed data, so they can only crash at the current moment.
    pub fn without_history(unit_bytes: usize) -> SimDisk {
        let disk = SimDisk::new(unit_bytes, Images::default());
        lock(&disk.journal).keeps_history = false;
        disk
    }

    /// A deep copy of the media, with their flushed and unflushed data. A clone, in contrast, is another handle to the
    /// same media.
    pub fn duplicate(&self) -> SimDisk {
        SimDisk { journal: Arc::new(Mutex::new(lock(&self.journal).clone())) }
    }

    /// Handles to the media. Taking them again simulates a crash of the process alone: all writes
    /// remain visible.
    pub fn media(&self) -> Media<Sim> {
        let medium = |which| Sim { journal: Arc::clone(&self.journal), medium_index: which };
        Media { store: medium(0), areas: [medium(1), medium(2)] }
    }

    /// Number of events so far.
    pub fn events(&self) -> usize {
        lock(&self.journal).events.len()
    }

    /// The initial contents of the media, and all events since.
    #[cfg(test)]
    pub(crate) fn history(&self) -> (Images, Vec<Event>) {
        let journal = lock(&self.journal);
        (journal.base.clone(), journal.events.clone())
    }

    /// The contents that every process sees.
    pub fn visible(&self) -> Images {
        lock(&self.journal).visible.clone()
    }

    /// Lets this many more flushes succeed. All later ones fail.
    pub fn fail_after_flushes(&self, flushes: usize) {
        lock(&self.journal).flushes_left = Some(flushes);
    }

    /// Lets this many more writes, resizes and flushes succeed, and fails all later ones with this error. The first
    /// `kept_bytes` bytes of the first failed write are written anyway.
    pub fn fail_after(&self, operations_left: usize, kind: io::ErrorKind, kept_bytes: usize) {
        lock(&self.journal).failure = Some(Failure { operations_left, kind, kept_bytes });
    }

    /// Whether the next write or flush fails.
    pub fn is_failing(&self) -> bool {
        lock(&self.journal).failure.is_some_and(|failure| failure.operations_left == 0)
    }

    /// Fills or empties the disk. On a full disk no medium can grow, but existing data can be
    /// overwritten.
    pub fn set_full(&self, is_full: bool) {
        lock(&self.journal).is_full = is_full;
    }

    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        lock(&self.journal).is_full
    }

    /// Sets whether the log should coalesce frames into one write, as it does for a file. The default is true.
    pub fn set_coalescing(&self, gathers: bool) {
        lock(&self.journal).gathers = gathers;
    }

    /// Size of a medium in bytes. 0 is the store, 1 and 2 are the areas.
    pub fn size(&self, which: usize) -> usize {
        lock(&self.journal).visible[which].len()
    }

    /// Clears all injected failures. Returns whether anything had failed or was about to.
    pub fn clear_failures(&self) -> bool {
        let mut journal = lock(&self.journal);
        journal.flushes_left = None;
        journal.failure.take().is_some_and(|failure| failure.operations_left == 0)
    }

    /// Sets the boot id of the machine.
    pub fn set_boot_id(&self, boot_id: [u8; 16]) {
        lock(&self.journal).boot_id = boot_id;
    }

    /// Modifies bytes on a medium, in both flushed and unflushed data. 0 is the store, 1 and 2 are the areas.
    ///
    /// # Panics
    /// Panics if the medium does not exist or is too small.
    pub fn damage(&self, which: usize, range: Range<usize>, change: impl Fn(&mut [u8])) {
        let journal = &mut *lock(&self.journal);
        change(&mut journal.visible[which][range.clone()]);
        if let Some(durable) = journal.base[which].get_mut(range) {
            change(durable);
        }
    }

    /// Makes the pages containing these bytes unreadable. Reads and partial writes of such a page fail until the whole
    /// page is written. 0 is the store, 1 and 2 are the areas.
    ///
    /// # Panics
    /// Panics if the medium does not exist.
    pub fn make_unreadable(&self, which: usize, range: Range<usize>) {
        let size = self.size(which);
        let range = lock(&self.journal).bad_pages.page_aligned(&range, size);
        self.damage(which, range.clone(), |bytes| bytes.fill(0xee));
        lock(&self.journal).bad_pages.add(which, &range);
    }

    /// Number of pieces that may or may not survive a power loss.
    pub fn unflushed_pieces(&self) -> usize {
        let journal = lock(&self.journal);
        let cut = |event: &Event| match event {
            Event::Store { offset, bytes, .. } => {
                (offset + bytes.len()).div_ceil(journal.unit_bytes) - offset / journal.unit_bytes
            }
            Event::Resize { .. } => 1,
            Event::Flush { .. } => 0,
        };
        journal.events.iter().map(cut).sum()
    }

    /// Simulates a power loss. An unflushed piece survives only if `keep` returns true for it.
    pub fn lose_power(&self, mut keep: impl FnMut(usize) -> bool) {
        let journal = &mut *lock(&self.journal);
        let mut point = CrashPoint { durable: Images::default(), pieces: Vec::new() };
        for event in std::mem::take(&mut journal.events) {
            match event {
                Event::Store { medium_index: which, offset, ref bytes } => {
                    restore(&journal.base[which], &mut journal.visible[which], offset..offset + bytes.len());
                    split_into_pieces(&mut point.pieces, journal.unit_bytes, which, offset, bytes);
                }
                Event::Resize { medium_index: which, .. } => {
                    let durable = &journal.base[which];
                    let visible = &mut journal.visible[which];
                    visible.truncate(durable.len());
                    visible.extend_from_slice(&durable[visible.len()..]);
                    point.pieces.push(event);
                }
                Event::Flush { .. } => {}
            }
        }
        for (_, piece) in point.pieces.iter().enumerate().filter(|(index, _)| keep(*index)) {
            apply(&mut journal.base, piece);
            apply(&mut journal.visible, piece);
        }
    }

    /// The state of the media if the machine stops after this many events.
    pub fn crash_at(&self, events: usize) -> CrashPoint {
        let journal = lock(&self.journal);
        let mut point = CrashPoint { durable: journal.base.clone(), pieces: Vec::new() };
        for event in &journal.events[..events.min(journal.events.len())] {
            match event {
                Event::Flush { medium_index: which } => point.flush(*which),
                Event::Resize { .. } => point.pieces.push(event.clone()),
                Event::Store { medium_index: which, offset, bytes } => {
                    split_into_pieces(&mut point.pieces, journal.unit_bytes, *which, *offset, bytes)
                }
            }
        }
        point
    }
}

/// Cuts a write into the pieces that a crash keeps or loses independently.
pub(crate) fn split_into_pieces(
    pieces: &mut Vec<Event>,
    unit: usize,
    which: usize,
    mut offset: usize,
    mut bytes: &[u8],
) {
    while !bytes.is_empty() {
        let len = (unit - offset % unit).min(bytes.len());
        pieces.push(Event::Store { medium_index: which, offset, bytes: bytes[..len].to_vec() });
        offset += len;
        bytes = &bytes[len..];
    }
}

impl CrashPoint {
    fn flush(&mut self, flushed: usize) {
        for piece in std::mem::take(&mut self.pieces) {
            match &piece {
                Event::Store { medium_index: which, .. } | Event::Resize { medium_index: which, .. }
                    if *which != flushed =>
                {
                    self.pieces.push(piece)
                }
                _ => apply(&mut self.durable, &piece),
            }
        }
    }

    /// Number of pieces that a crash can keep or lose.
    pub fn pieces(&self) -> usize {
        self.pieces.len()
    }

    /// The contents after a crash that keeps these pieces.
    pub fn image(&self, mut keep: impl FnMut(usize) -> bool) -> Images {
        let mut images = self.durable.clone();
        for (_, piece) in self.pieces.iter().enumerate().filter(|(index, _)| keep(*index)) {
            apply(&mut images, piece);
        }
        images
    }
}

/// Makes the durable data visible again.
fn restore(durable: &[u8], visible: &mut [u8], range: Range<usize>) {
    let end = range.end.min(durable.len()).min(visible.len());
    if range.start < end {
        visible[range.start..end].copy_from_slice(&durable[range.start..end]);
    }
}

fn apply(images: &mut Images, event: &Event) {
    match event {
        Event::Store { medium_index: which, offset, bytes } => {
            let image = &mut images[*which];
            if image.len() < offset + bytes.len() {
                image.resize(offset + bytes.len(), 0);
            }
            image[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        Event::Resize { medium_index: which, size } => images[*which].resize(*size, 0),
        Event::Flush { .. } => {}
    }
}

impl Journal {
    /// Counts a write, resize or flush. Returns an error if it must fail.
    fn count_or_fail(&mut self) -> io::Result<()> {
        match &mut self.failure {
            Some(Failure { operations_left: 0, kind, .. }) => Err((*kind).into()),
            Some(failure) => {
                failure.operations_left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn record(&mut self, event: Event) {
        apply(&mut self.visible, &event);
        match event {
            Event::Flush { medium_index: which } if !self.keeps_history => self.apply_flushed_events(which),
            event => self.events.push(event),
        }
    }

    /// Applies and forgets the events of a medium that was flushed.
    fn apply_flushed_events(&mut self, flushed: usize) {
        let base = &mut self.base;
        let events = &mut self.events;
        events.retain(|event| match event {
            Event::Store { medium_index: which, .. } | Event::Resize { medium_index: which, .. }
                if *which == flushed =>
            {
                apply(base, event);
                false
            }
            _ => true,
        });
    }
}

impl Medium for Sim {
    fn size(&self) -> u64 {
        lock(&self.journal).visible[self.medium_index].len() as u64
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        let size = usize::try_from(size).map_err(|_| io::Error::from(io::ErrorKind::StorageFull))?;
        let mut journal = lock(&self.journal);
        let is_growth = size > journal.visible[self.medium_index].len();
        if journal.is_full && is_growth {
            return Err(io::ErrorKind::StorageFull.into());
        }
        match journal.count_or_fail() {
            // A medium can still shrink when the disk is full.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && !is_growth => {}
            admitted => admitted?,
        }
        journal.record(Event::Resize { medium_index: self.medium_index, size });
        Ok(())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let journal = lock(&self.journal);
        let image = &journal.visible[self.medium_index];
        let start = usize::try_from(offset).ok();
        let range = start.and_then(|start| Some(start..start.checked_add(into.len())?));
        let range = range.ok_or(io::ErrorKind::UnexpectedEof)?;
        let found = image.get(range.clone()).ok_or(io::ErrorKind::UnexpectedEof)?;
        journal.bad_pages.check_read(self.medium_index, &range)?;
        into.copy_from_slice(found);
        Ok(())
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut journal = lock(&self.journal);
        let size = journal.visible[self.medium_index].len() as u64;
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > size) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        journal.bad_pages.write(self.medium_index, &(offset as usize..offset as usize + bytes.len()))?;
        let admitted = journal.count_or_fail();
        let kept = match &mut journal.failure {
            Some(failure) if admitted.is_err() => std::mem::take(&mut failure.kept_bytes).min(bytes.len()),
            _ => bytes.len(),
        };
        journal.record(Event::Store {
            medium_index: self.medium_index,
            offset: offset as usize,
            bytes: bytes[..kept].to_vec(),
        });
        admitted
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut journal = lock(&self.journal);
        match &mut journal.flushes_left {
            Some(0) => return Err(io::Error::other("simulated")),
            Some(left) => *left -= 1,
            None => {}
        }
        journal.count_or_fail()?;
        journal.record(Event::Flush { medium_index: self.medium_index });
        Ok(())
    }

    fn gathers(&self) -> bool {
        lock(&self.journal).gathers
    }

    fn page_bytes(&self) -> u64 {
        lock(&self.journal).bad_pages.page_bytes as u64
    }

    fn guarantee(&self) -> Guarantee {
        Guarantee::Volatile
    }

    fn boot_id(&self) -> [u8; 16] {
        lock(&self.journal).boot_id
    }

    fn name(&self) -> &'static str {
        "sim"
    }
}

#[cfg(test)]
mod tests;
