//! Rate-limits the bytes written for records, so that a flood does not push last night's history out of the files.
//!
//! All names together may write a quarter of the history's size in a burst, and half of it per day. Each group of names
//! may use half of that. Less important records must leave part of both budgets unused.

use std::collections::BTreeMap;

use lock_protocol::history::{Ended, Kind};

use super::{HistoryEntry, group_of};

/// Time for an exhausted budget to refill completely, in µs.
const REFILL_US: u64 = 12 * 3600 * 1_000_000;
/// Maximum number of groups tracked. The group that has used the least is evicted to make room for a new one.
const GROUPS_MAX: usize = 256;
/// A hold or wait at least this long is more important than a shorter one.
const VERY_LONG_MS: u64 = 60_000;

/// Each budget is stored as the time at which it will be full again, in µs.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Bytes that all names together may write in a burst.
    burst_bytes: u64,
    all_full_at_us: u64,
    group_full_at_us: BTreeMap<String, u64>,
}

impl Budget {
    pub(crate) fn new(history_bytes: u64) -> Budget {
        Budget { burst_bytes: (history_bytes / 4).max(1), all_full_at_us: 0, group_full_at_us: BTreeMap::new() }
    }

    /// Calls `write` if there is room for the record, and returns whether there was. `write` returns the
    /// number of bytes. `now_us` is a monotonic time.
    pub(crate) fn spend(&mut self, one: HistoryEntry, now_us: u64, write: impl FnOnce(HistoryEntry) -> usize) -> bool {
        let record = &one.record;
        let is_notable = record.kind == Kind::Run
            || matches!(record.outcome, Ended::Lost | Ended::Forced)
            || record.duration_ms() >= VERY_LONG_MS;
        let quarters = 1 + u64::from(is_notable) + 2 * u64::from(!one.is_minor);
        let group = group_of(record.resource.name().as_str());
        let group_us = self.group_full_at_us.get(group).map_or(now_us, |full_us| now_us.max(*full_us));
        if self.all_full_at_us.max(group_us) - now_us >= REFILL_US / 4 * quarters {
            return false;
        }
        let group = group.to_owned();
        let cost_us = REFILL_US * write(one) as u64 / self.burst_bytes;
        self.all_full_at_us = self.all_full_at_us.max(now_us) + cost_us;
        self.group_full_at_us.insert(group, group_us + 2 * cost_us);
        if self.group_full_at_us.len() > GROUPS_MAX {
            let least = self.group_full_at_us.values().min().copied();
            self.group_full_at_us.retain(|_, full_us| Some(*full_us) != least);
        }
        true
    }
}
