//! Simulated media whose changes can be undone, so that a test can open a crash image without copying the media.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use crate::core::layout::PAGE;
use crate::medium::{Guarantee, Media, Medium};
use crate::sim::bad_pages::BadPages;
use crate::sim::{Event, Images};

#[derive(Debug)]
struct State {
    images: Images,
    /// Changed ranges: medium, offset, number of bytes in `old`, and previous size of the medium.
    undo: Vec<(usize, usize, usize, usize)>,
    old: Vec<u8>,
    bad_pages: BadPages,
    /// Earlier values of `bad_pages`, each with the length of `undo` at that time.
    bad_before: Vec<(usize, BadPages)>,
    journal: Option<Vec<Event>>,
}

/// Three media whose changes can be undone.
#[derive(Clone, Debug)]
pub(super) struct UndoMedia {
    state: Rc<RefCell<State>>,
}

/// One of the media.
#[derive(Debug)]
pub(super) struct UndoMedium {
    state: Rc<RefCell<State>>,
    medium_index: usize,
}

/// A point in time that the media can be rolled back to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Savepoint(usize);

impl UndoMedia {
    pub(super) fn new(images: Images) -> UndoMedia {
        let bad_pages = BadPages::new(PAGE as usize);
        let bad_before = Vec::new();
        let state = State { images, undo: Vec::new(), old: Vec::new(), bad_pages, bad_before, journal: None };
        UndoMedia { state: Rc::new(RefCell::new(state)) }
    }

    pub(super) fn media(&self) -> Media<UndoMedium> {
        let medium = |which| UndoMedium { state: Rc::clone(&self.state), medium_index: which };
        Media { store: medium(0), areas: [medium(1), medium(2)] }
    }

    /// Moves the media to a host with pages of this size.
    pub(super) fn set_page_bytes(&self, bytes: usize) {
        self.state.borrow_mut().bad_pages = BadPages::new(bytes);
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.state.borrow().bad_pages.page_bytes
    }

    pub(super) fn images(&self) -> Images {
        self.state.borrow().images.clone()
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint(self.state.borrow().undo.len())
    }

    /// Undoes all changes since the savepoint.
    pub(super) fn roll_back(&self, savepoint: Savepoint) {
        let state = &mut *self.state.borrow_mut();
        while state.undo.len() > savepoint.0 {
            let Some((which, offset, len, size)) = state.undo.pop() else { break };
            let image = &mut state.images[which];
            image.resize(size, 0);
            let from = state.old.len() - len;
            image[offset..offset + len].copy_from_slice(&state.old[from..]);
            state.old.truncate(from);
        }
        while let Some((_, before)) = state.bad_before.pop_if(|(at, _)| *at >= savepoint.0) {
            state.bad_pages = before;
        }
    }

    /// Makes the pages containing these bytes unreadable until they are overwritten.
    pub(super) fn make_unreadable(&self, which: usize, range: Range<usize>) {
        let state = &mut *self.state.borrow_mut();
        let range = state.bad_pages.page_aligned(&range, state.images[which].len());
        state.bad_before.push((state.undo.len(), state.bad_pages.clone()));
        state.store(which, range.start, &vec![0xee; range.len()]);
        state.bad_pages.add(which, &range);
    }

    pub(super) fn apply(&self, event: &Event) {
        self.state.borrow_mut().apply(event);
    }

    /// Runs `work` and returns its writes and flushes.
    pub(super) fn recording<T>(&self, work: impl FnOnce() -> T) -> (T, Vec<Event>) {
        self.state.borrow_mut().journal = Some(Vec::new());
        let result = work();
        let events = self.state.borrow_mut().journal.take().unwrap_or_default();
        (result, events)
    }
}

impl State {
    fn apply(&mut self, event: &Event) {
        match event {
            Event::Store { medium_index: which, offset, bytes } => self.store(*which, *offset, bytes),
            Event::Resize { medium_index: which, size } => self.resize(*which, *size),
            Event::Flush { .. } => {}
        }
    }

    fn store(&mut self, which: usize, offset: usize, bytes: &[u8]) {
        let image = &mut self.images[which];
        let size = image.len();
        let end = offset + bytes.len();
        let kept = size.min(end).saturating_sub(offset);
        self.undo.push((which, offset.min(size), kept, size));
        self.old.extend_from_slice(&image[offset.min(size)..offset.min(size) + kept]);
        // A crash can keep a write but lose the earlier resize that made room for it.
        if size < end {
            image.resize(end, 0);
        }
        image[offset..end].copy_from_slice(bytes);
    }

    fn resize(&mut self, which: usize, size: usize) {
        let image = &mut self.images[which];
        let cut = size.min(image.len());
        self.undo.push((which, cut, image.len() - cut, image.len()));
        self.old.extend_from_slice(&image[cut..]);
        image.resize(size, 0);
    }
}

impl Medium for UndoMedium {
    fn size(&self) -> u64 {
        self.state.borrow().images[self.medium_index].len() as u64
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        let state = &mut *self.state.borrow_mut();
        state.resize(self.medium_index, size as usize);
        if let Some(journal) = &mut state.journal {
            journal.push(Event::Resize { medium_index: self.medium_index, size: size as usize });
        }
        Ok(())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let state = self.state.borrow();
        let range = offset as usize..offset as usize + into.len();
        let found = state.images[self.medium_index].get(range.clone()).ok_or(io::ErrorKind::UnexpectedEof)?;
        state.bad_pages.check_read(self.medium_index, &range)?;
        into.copy_from_slice(found);
        Ok(())
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let state = &mut *self.state.borrow_mut();
        assert!(
            offset as usize + bytes.len() <= state.images[self.medium_index].len(),
            "stores stay within the medium"
        );
        if !state.bad_pages.is_empty() {
            let before = state.bad_pages.clone();
            state.bad_pages.write(self.medium_index, &(offset as usize..offset as usize + bytes.len()))?;
            state.bad_before.push((state.undo.len(), before));
        }
        state.store(self.medium_index, offset as usize, bytes);
        if let Some(journal) = &mut state.journal {
            journal.push(Event::Store {
                medium_index: self.medium_index,
                offset: offset as usize,
                bytes: bytes.to_vec(),
            });
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(journal) = &mut self.state.borrow_mut().journal {
            journal.push(Event::Flush { medium_index: self.medium_index });
        }
        Ok(())
    }

    fn gathers(&self) -> bool {
        false
    }

    fn page_bytes(&self) -> u64 {
        self.state.borrow().bad_pages.page_bytes as u64
    }

    fn guarantee(&self) -> Guarantee {
        Guarantee::Volatile
    }

    fn boot_id(&self) -> [u8; 16] {
        [0; 16]
    }

    fn name(&self) -> &'static str {
        "undo"
    }
}
