//! The `preferred-primaries` setting.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rsm::MemberId;
use rsm_service::Setting;
use serde::{Deserialize, Deserializer};
use wire::input::{items, quoted};

/// The members that the operator prefers as primary. If empty, all members are equally good.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "InFile")]
pub(crate) struct PreferredPrimaries(BTreeSet<u64>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of member ids, such as [1, 2]")]
enum InFile {
    One(u64),
    List(BTreeSet<u64>),
    Text(String),
}

impl PreferredPrimaries {
    pub(crate) fn contains(&self, member: MemberId) -> bool {
        self.0.contains(&member.0)
    }

    /// The ids of the preferred members, in ascending order.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.0.iter().copied().collect()
    }
}

impl FromStr for PreferredPrimaries {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let id = |item: &str| {
            item.parse().map_err(|_| format!("{} is not a member id; use a list such as 1,2", quoted(item)))
        };
        items(list)?.into_iter().map(id).collect::<Result<_, _>>().map(PreferredPrimaries)
    }
}

impl Setting for PreferredPrimaries {
    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        Self::deserialize(value)
    }
}

impl TryFrom<InFile> for PreferredPrimaries {
    type Error = String;

    fn try_from(value: InFile) -> Result<Self, String> {
        match value {
            InFile::One(id) => Ok(PreferredPrimaries([id].into())),
            InFile::List(ids) => Ok(PreferredPrimaries(ids)),
            InFile::Text(list) => list.parse(),
        }
    }
}

/// Uses the configuration file's syntax.
impl fmt::Display for PreferredPrimaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.ids())
    }
}
