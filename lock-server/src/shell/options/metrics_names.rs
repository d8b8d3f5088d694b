//! Which job and identity names the metrics may show.

use std::str::FromStr;
use std::sync::Arc;

use rsm_service::Setting;
use serde::{Deserialize, Deserializer};
use wire::input::{items, quoted};

use crate::shell::options::table::LockSettings;

/// Default for `metrics-names`. An operator cannot act on more alerts of one kind than this.
const NAMES_MAX: u16 = 100;
/// Stands for all names, because a flag or a variable cannot express the empty prefix.
const ALL: &str = "*";

/// The `metrics-names` and `metrics-prefixes` settings, with their defaults.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShownNames {
    /// Maximum number of names for each kind of problem.
    pub(crate) count_max: usize,
    prefixes: MetricsPrefixes,
}

impl ShownNames {
    pub(crate) fn new(table: &LockSettings) -> Self {
        // The metrics port is open, so by default it shows only what a caller without a certificate could list.
        let default = if table.common.tls_cert.is_some() { MetricsPrefixes::default() } else { MetricsPrefixes::all() };
        ShownNames {
            count_max: table.metrics_names.unwrap_or(NAMES_MAX).into(),
            prefixes: table.metrics_prefixes.clone().unwrap_or(default),
        }
    }

    pub(crate) fn includes(&self, name: &str) -> bool {
        self.prefixes.0.iter().any(|prefix| prefix == ALL || name.starts_with(prefix))
    }
}

/// The `metrics-prefixes` setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetricsPrefixes(Arc<[String]>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of prefixes, such as [\"cron/\", \"reports/\"]")]
enum FileValue {
    List(Vec<String>),
    Text(String),
}

impl MetricsPrefixes {
    fn all() -> Self {
        MetricsPrefixes([ALL.to_owned()].into())
    }

    fn new(prefixes: Vec<String>) -> Result<Self, String> {
        for prefix in &prefixes {
            // A template with an unset variable must not reveal every name.
            if prefix.is_empty() {
                return Err(format!("a prefix cannot be empty; to show all names, use '{ALL}'"));
            }
            if prefix != ALL && prefix.contains('*') {
                return Err(format!("the prefix {} contains '*'; use only the start of the names", quoted(prefix)));
            }
        }
        Ok(MetricsPrefixes(prefixes.into()))
    }
}

impl FromStr for MetricsPrefixes {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        MetricsPrefixes::new(items(list)?.into_iter().map(str::to_owned).collect())
    }
}

impl Setting for MetricsPrefixes {
    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        let prefixes = match FileValue::deserialize(value)? {
            FileValue::List(prefixes) => MetricsPrefixes::new(prefixes),
            FileValue::Text(list) => list.parse(),
        };
        prefixes.map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::options::settings::resolve;

    fn from_file(value: &str) -> Result<MetricsPrefixes, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("plumeria.toml");
        let text = format!("id = 1\ncluster = '1=127.0.0.1:1'\ndata-dir = '/'\nmetrics-prefixes = {value}");
        std::fs::write(&path, text).expect("written");
        let (_, admission) = resolve(LockSettings::default(), Some(path))?;
        Ok(admission.table.metrics_prefixes.expect("it is set"))
    }

    #[test]
    fn the_file_accepts_a_list_or_the_flag_syntax() {
        for value in ["['a/', 'b/']", "'a/, b/'"] {
            assert_eq!(from_file(value), "a/,b/".parse(), "{value}");
        }
        assert_eq!(from_file("['*']"), Ok(MetricsPrefixes::all()));
        assert_eq!(from_file("[]"), Ok(MetricsPrefixes::default()));
    }

    #[test]
    fn an_empty_prefix_or_a_pattern_is_rejected() {
        for (value, expected) in [("['']", "use '*'"), ("['a/*']", "contains '*'"), ("7", "expected a list")] {
            let line = from_file(value).expect_err(value);
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn configured_prefixes_apply_without_tls_too() {
        let table = LockSettings { metrics_prefixes: "a/".parse().ok(), ..LockSettings::default() };
        let shown = ShownNames::new(&table);
        assert!(shown.includes("a/job") && !shown.includes("b/a/job"));
    }
}
