//! The handles of open files, and the losses that each of them still has to report.
//!
//! A handle stands for one `open`. Descriptors from `dup` and `fork` share it. Handles outlive the
//! sessions of the mount.
//!
//! If changes of a file are lost, each handle of the file reports this once, as `errseq_t` does in
//! Linux. Until one of them has reported it, new handles of the file report it too. `close` also
//! fails, but does not count as a report, because a child process may close an inherited descriptor.
//!
//! The root directory stands for the whole mount, so it also reports the losses of all files.

use std::collections::{BTreeMap, HashMap, HashSet};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::model::change::{Change, Record};
use crate::model::inode::Ino;

/// Largest number of files with lost changes that are named in the program's log.
const NAMED_MAX: usize = 20;

/// Number of a handle. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HandleId(pub(crate) u64);

/// All handles of a mount.
#[derive(Debug, Default)]
pub(crate) struct Handles(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last: u64,
    open: HashMap<HandleId, Opened>,
    /// Files with a loss that no handle has reported. It needs no limit, because each lost session adds
    /// only the files of one log.
    unreported: HashSet<Ino>,
    /// Some of these losses are newer than the last report of the root directory.
    is_new_to_root: bool,
}

#[derive(Debug)]
struct Opened {
    ino: Ino,
    can_write: bool,
    /// The loss that the handle still has to report.
    loss: Option<Loss>,
    /// The bucket had no space for a write to the file, and the handle has not reported this.
    is_refused: bool,
    /// For a directory, the place before which its listing ends.
    listing_end: Option<u64>,
}

/// When changes were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    BeforeOpen,
    WhileOpen,
}

impl Handles {
    pub(crate) fn has_writer(&self, ino: Ino) -> bool {
        self.0.lock().open.values().any(|opened| opened.ino == ino && opened.can_write)
    }

    pub(crate) fn open(&self, ino: Ino, can_write: bool) -> HandleId {
        let mut table = self.0.lock();
        table.last += 1;
        let has_loss = table.unreported.contains(&ino) || ino == Ino::ROOT && table.is_new_to_root;
        let (id, loss) = (HandleId(table.last), has_loss.then_some(Loss::BeforeOpen));
        table.open.insert(id, Opened { ino, can_write, loss, is_refused: false, listing_end: None });
        id
    }

    pub(crate) fn release(&self, id: HandleId) {
        self.0.lock().open.remove(&id);
    }

    /// Returns the place before which the listing of a directory ends. A listing that starts or
    /// restarts ends before `next_place`, so it is finite even if its reader adds entries.
    pub(crate) fn listing_end(&self, id: HandleId, restarts: bool, next_place: u64) -> u64 {
        let mut table = self.0.lock();
        let Some(opened) = table.open.get_mut(&id) else { return next_place };
        opened.listing_end.take_if(|_| restarts);
        *opened.listing_end.get_or_insert(next_place)
    }

    /// Notes that the store may not have these records, and names their files in the program's log.
    pub(crate) fn on_lost(&self, records: &[Record]) {
        let mut files: BTreeMap<Ino, String> = BTreeMap::new();
        for change in records.iter().flat_map(|record| &record.changes) {
            match change {
                Change::Entry(_, name, Some(entry)) => {
                    files.insert(entry.ino, String::from_utf8_lossy(name).into_owned());
                }
                // Each change of data, names or attributes also updates the inode.
                Change::Create(ino, _) | Change::Update(ino, _) => drop(files.entry(*ino).or_default()),
                _ => {}
            }
        }
        if files.is_empty() {
            return;
        }
        let mut table = self.0.lock();
        table.unreported.extend(files.keys());
        table.is_new_to_root = true;
        for opened in
            table.open.values_mut().filter(|opened| opened.ino == Ino::ROOT || files.contains_key(&opened.ino))
        {
            opened.loss = Some(Loss::WhileOpen);
        }
        drop(table);
        tracing::error!("{} files have lost changes", files.len());
        for (ino, name) in files.iter().take(NAMED_MAX) {
            tracing::error!("lost changes: inode {ino} {name:?}");
        }
    }

    /// Notes that the bucket had no space for data of a file. The data is not lost.
    pub(crate) fn on_refused(&self, ino: Ino) {
        for opened in self.0.lock().open.values_mut().filter(|opened| opened.ino == ino && opened.can_write) {
            opened.is_refused = true;
        }
    }

    /// Returns `NOSPC` once after [`Handles::on_refused`].
    pub(crate) fn report_refusal(&self, id: HandleId) -> Result<(), Errno> {
        let is_refused = self.0.lock().open.get_mut(&id).is_some_and(|opened| std::mem::take(&mut opened.is_refused));
        if is_refused { Err(Errno::NOSPC) } else { Ok(()) }
    }

    /// Returns an error once for each loss.
    pub(crate) fn report_loss(&self, id: HandleId) -> Result<(), Errno> {
        let Table { open, unreported, is_new_to_root, .. } = &mut *self.0.lock();
        let Some(opened) = open.get_mut(&id).filter(|opened| opened.loss.is_some()) else { return Ok(()) };
        opened.loss = None;
        unreported.remove(&opened.ino);
        *is_new_to_root &= opened.ino != Ino::ROOT && !unreported.is_empty();
        Err(Errno::IO)
    }

    /// The result of `close`: an error if the handle may have written lost changes and has not
    /// reported them.
    pub(crate) fn check_close(&self, id: HandleId) -> Result<(), Errno> {
        let has_lost = |opened: &Opened| opened.can_write && opened.loss == Some(Loss::WhileOpen);
        if self.0.lock().open.get(&id).is_some_and(has_lost) { Err(Errno::IO) } else { Ok(()) }
    }
}
