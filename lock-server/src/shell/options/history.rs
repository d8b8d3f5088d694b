//! The history settings.

use std::fmt;
use std::time::Duration;

use crate::shell::options::table::LockSettings;

const MIB_MAX: u64 = 1024;
const THRESHOLD_MAX_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistorySettings {
    /// Total size of the record files. 0 turns the history off.
    pub(crate) bytes: u64,
    /// Shortest hold or wait that is recorded.
    pub(crate) threshold_ms: u64,
}

impl Default for HistorySettings {
    fn default() -> Self {
        HistorySettings { bytes: 64 << 20, threshold_ms: 1000 }
    }
}

impl HistorySettings {
    pub(crate) fn new(table: &LockSettings) -> Result<Self, String> {
        let mut settings = HistorySettings::default();
        match table.history_mib {
            Some(mib @ 0..=MIB_MAX) => settings.bytes = mib << 20,
            Some(mib) => return Err(format!("history-mib must be from 0 to {MIB_MAX}, not {mib}")),
            None => {}
        }
        if let Some(text) = &table.history_threshold {
            let ms = wire::input::duration(text).ok().and_then(|time| u64::try_from(time.as_millis()).ok());
            settings.threshold_ms = ms.filter(|ms| *ms <= THRESHOLD_MAX_MS).ok_or_else(|| {
                format!("history-threshold must be a duration of at most 1h, such as 5s, not {text:?}")
            })?;
        }
        Ok(settings)
    }

    pub(crate) fn is_on(self) -> bool {
        self.bytes > 0
    }
}

impl fmt::Display for HistorySettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let threshold = wire::readable(Duration::from_millis(self.threshold_ms));
        if self.is_on() {
            write!(f, "up to {} MiB; records holds and waits of at least {threshold}", self.bytes >> 20)
        } else {
            f.write_str("off")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_in_range_are_accepted_and_errors_name_the_key() {
        let with = |mib, threshold: &str| {
            let table = LockSettings {
                history_mib: Some(mib),
                history_threshold: Some(threshold.into()),
                ..LockSettings::default()
            };
            HistorySettings::new(&table).map_or_else(|line| line, |settings| settings.to_string())
        };
        assert_eq!(with(1024, "1h"), "up to 1024 MiB; records holds and waits of at least 1 h");
        assert_eq!(with(0, "0"), "off");
        assert!(with(1025, "1s").starts_with("history-mib must be from 0 to 1024, not 1025"));
        for text in ["61m", "5", "", "-1s"] {
            assert!(with(1, text).starts_with("history-threshold must be"), "{text}");
        }
    }
}
