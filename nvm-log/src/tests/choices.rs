//! Chooses which unflushed pieces survive a simulated crash.

use crate::sim::Event;

/// How many choices to try at each crash point.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choices {
    /// Maximum number of pieces for which every subset is tried.
    pub(super) exhaustive_pieces: usize,
    /// Maximum number of lines for which every subset of whole lines is tried.
    pub(super) exhaustive_lines: usize,
    /// Number of lines at each end for which every subset of words is tried, with patterns of the
    /// other lines.
    pub(super) header_lines: usize,
    /// Number of random subsets, if not all subsets were tried.
    pub(super) random: usize,
    pub(super) seed: u64,
}

impl Choices {
    /// For the short run, and for the injected-bug tests.
    pub(super) const FEW: Choices =
        Choices { exhaustive_pieces: 9, exhaustive_lines: 4, header_lines: 0, random: 64, seed: 1 };
    /// For crashes while opening a store, of which there are many.
    pub(super) const FEWEST: Choices =
        Choices { exhaustive_pieces: 4, exhaustive_lines: 0, header_lines: 0, random: 9, seed: 3 };
    /// For the first round of the search for unknown bugs.
    pub(super) const MANY: Choices =
        Choices { exhaustive_pieces: 12, exhaustive_lines: 8, header_lines: 2, random: 128, seed: 2 };

    /// Random subsets only.
    pub(super) fn only_random(random: usize, seed: u64) -> Choices {
        Choices { exhaustive_pieces: 0, exhaustive_lines: 0, header_lines: 0, random, seed }
    }

    /// Calls `visit` for each choice, with a flag for each piece that is kept.
    pub(super) fn each<E>(&self, pieces: &[Event], mut visit: impl FnMut(&[bool]) -> Result<(), E>) -> Result<(), E> {
        let count = pieces.len();
        if count <= self.exhaustive_pieces {
            let mut keep = vec![false; count];
            return (0..1u32 << count).try_for_each(|bits| {
                for (at, keep) in keep.iter_mut().enumerate() {
                    *keep = bits >> at & 1 == 1;
                }
                visit(&keep)
            });
        }
        if self.exhaustive_lines > 0 {
            systematic(count, &mut visit)?;
        }
        let lines = lines(pieces);
        if lines.len() <= self.exhaustive_lines && lines.len() < count {
            whole_lines(&lines, &mut visit)?;
        }
        let ends = lines
            .iter()
            .take(self.header_lines)
            .chain(lines.iter().skip(self.header_lines).rev().take(self.header_lines));
        for line in ends.filter(|line| (2..=8).contains(&line.len())) {
            word_subsets(line, count, &mut visit)?;
        }
        self.random(count, &mut visit)
    }

    fn random<E>(&self, count: usize, visit: &mut impl FnMut(&[bool]) -> Result<(), E>) -> Result<(), E> {
        let mut keep = vec![false; count];
        let mut state = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ count as u64;
        for round in 0..self.random {
            // The crash loses few pieces, half of them, or most of them.
            let odds = [3, 16, 29][round % 3];
            for keep in &mut keep {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                *keep = state >> 59 < odds;
            }
            visit(&keep)?;
        }
        Ok(())
    }
}

/// Prefixes, suffixes, all pieces but one, one piece, none and all.
fn systematic<E>(count: usize, visit: &mut impl FnMut(&[bool]) -> Result<(), E>) -> Result<(), E> {
    let mut keep = vec![false; count];
    let mut pattern = |kept: &dyn Fn(usize) -> bool| {
        for (at, keep) in keep.iter_mut().enumerate() {
            *keep = kept(at);
        }
        visit(&keep)
    };
    pattern(&|_| true)?;
    pattern(&|_| false)?;
    for chosen in 0..count {
        pattern(&|at| at <= chosen)?;
        pattern(&|at| at != chosen)?;
        pattern(&|at| at == chosen)?;
        pattern(&|at| at >= chosen)?;
    }
    Ok(())
}

/// Groups the pieces by line.
fn lines(pieces: &[Event]) -> Vec<std::ops::Range<usize>> {
    let line_of = |piece: &Event| match piece {
        Event::Store { medium_index: which, offset, .. } => (*which, offset / 64),
        Event::Resize { medium_index: which, .. } | Event::Flush { medium_index: which } => (*which, usize::MAX),
    };
    let mut lines: Vec<std::ops::Range<usize>> = Vec::new();
    for (at, piece) in pieces.iter().enumerate() {
        match lines.last_mut() {
            Some(line) if line_of(&pieces[line.start]) == line_of(piece) => line.end = at + 1,
            _ => lines.push(at..at + 1),
        }
    }
    lines
}

fn whole_lines<E>(lines: &[std::ops::Range<usize>], visit: &mut impl FnMut(&[bool]) -> Result<(), E>) -> Result<(), E> {
    let mut keep = vec![false; lines.last().map_or(0, |line| line.end)];
    (0..1u32 << lines.len()).try_for_each(|bits| {
        for (index, line) in lines.iter().enumerate() {
            keep[line.clone()].fill(bits >> index & 1 == 1);
        }
        visit(&keep)
    })
}

/// Every subset of one line's words, with all, none and patterns of the other pieces.
fn word_subsets<E>(
    line: &std::ops::Range<usize>,
    count: usize,
    visit: &mut impl FnMut(&[bool]) -> Result<(), E>,
) -> Result<(), E> {
    let mut keep = vec![false; count];
    for bits in 0..1u32 << line.len() {
        let word = |at: usize| bits >> (at - line.start) & 1 == 1;
        for pattern in 0..6 {
            for (at, keep) in keep.iter_mut().enumerate() {
                *keep = match pattern {
                    _ if line.contains(&at) => word(at),
                    0 => true,
                    1 => false,
                    2 => at < line.start,
                    3 => at > line.start,
                    4 => at % 2 == 0,
                    _ => at % 3 != 0,
                };
            }
            visit(&keep)?;
        }
    }
    Ok(())
}
