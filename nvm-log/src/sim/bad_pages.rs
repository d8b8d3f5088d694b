//! Unreadable pages on simulated media. As with a real file, a partial write to such a page fails, because the system
//! has to read the rest first. Writing the whole page makes it readable again.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use crate::core::layout::PAGE;

#[derive(Clone, Debug)]
pub(crate) struct BadPages {
    pub(crate) page_bytes: usize,
    /// The unreadable pages, by medium and page number.
    bad: BTreeSet<(usize, usize)>,
}

impl BadPages {
    /// Starts with no unreadable pages. The page size is `unit_bytes`, rounded up to a multiple of 4 KiB.
    pub(crate) fn new(unit_bytes: usize) -> BadPages {
        BadPages { page_bytes: unit_bytes.max(1).next_multiple_of(PAGE as usize), bad: BTreeSet::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bad.is_empty()
    }

    /// Makes every page in the range unreadable.
    pub(crate) fn add(&mut self, which: usize, range: &Range<usize>) {
        self.bad.extend(self.pages(range).map(|page| (which, page)));
    }

    pub(crate) fn check_read(&self, which: usize, range: &Range<usize>) -> io::Result<()> {
        let is_bad = !self.is_empty() && self.pages(range).any(|page| self.bad.contains(&(which, page)));
        if is_bad { Err(unreadable()) } else { Ok(()) }
    }

    /// Records a write to medium `which`, making the pages that it fully covers readable. Fails without changing
    /// anything if it covers only part of an unreadable page.
    pub(crate) fn write(&mut self, which: usize, range: &Range<usize>) -> io::Result<()> {
        if self.is_empty() {
            return Ok(());
        }

        let whole_pages = range.start.div_ceil(self.page_bytes)..range.end / self.page_bytes;
        for page in self.pages(range) {
            if !whole_pages.contains(&page) && self.bad.contains(&(which, page)) {
                return Err(unreadable());
            }
        }

        self.bad.retain(|(medium, page)| *medium != which || !whole_pages.contains(page));
        Ok(())
    }

    /// The range, extended to whole pages within the medium.
    pub(crate) fn page_aligned(&self, range: &Range<usize>, size: usize) -> Range<usize> {
        let pages = self.pages(range);
        (pages.start * self.page_bytes).min(size)..(pages.end * self.page_bytes).min(size)
    }

    fn pages(&self, range: &Range<usize>) -> Range<usize> {
        let end = if range.is_empty() { 0 } else { range.end.div_ceil(self.page_bytes) };
        (range.start / self.page_bytes).min(end)..end
    }
}

fn unreadable() -> io::Error {
    rustix::io::Errno::IO.into()
}
