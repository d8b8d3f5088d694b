//! Counters for an open store.

/// On a mapped medium, only one in this many flushes is timed, because reading the clock takes half as long as the
/// flush.
const MEMORY_SAMPLE: u64 = 64;

/// Counters since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Number of appended batches.
    pub appends: u64,
    /// Bytes of those batches in the log buffer, with headers and padding.
    pub appended_bytes: u64,
    /// Number of calls to [`crate::Store::flush`], including those with nothing to do.
    pub flushes: u64,
    /// Number of timed flushes: all of them on a file, and one in 64 on a mapped medium.
    pub timed_flushes: u64,
    /// Total time of the timed flushes in ns.
    pub flush_sum_ns: u64,
    /// Longest timed flush in ns.
    pub flush_max_ns: u64,
    /// Timed flushes by duration. Entry `i` counts those from 2^(i-1) to below 2^i ns. The last
    /// entry also counts all longer ones.
    pub flush_histogram: [u64; 32],
    /// Bytes that [`crate::Store::scrub`] has read.
    pub scrubbed_bytes: u64,
    /// Number of damaged ranges that [`crate::Store::scrub`] has found.
    pub scrub_findings: u64,
    /// Bytes of the log buffer that must not be overwritten.
    pub ring_used_bytes: u64,
    /// Size of the log buffer in bytes.
    pub ring_bytes: u64,
}

impl Statistics {
    /// Whether the next flush is timed.
    #[inline]
    pub(crate) fn should_time_next_flush(&self, is_slow: bool) -> bool {
        is_slow || self.flushes.is_multiple_of(MEMORY_SAMPLE)
    }

    /// Counts a flush, with its duration if it was timed.
    #[inline]
    pub(crate) fn record_flush(&mut self, elapsed_ns: Option<u64>) {
        self.flushes += 1;
        if let Some(elapsed_ns) = elapsed_ns {
            self.timed_flushes += 1;
            self.flush_sum_ns = self.flush_sum_ns.saturating_add(elapsed_ns);
            self.flush_max_ns = self.flush_max_ns.max(elapsed_ns);
            let power = (64 - elapsed_ns.leading_zeros() as usize).min(self.flush_histogram.len() - 1);
            self.flush_histogram[power] += 1;
        }
    }
}
