//! Auxiliary calls: transfers, reservations, the history, and operator queries to a single member.
//!
//! They share connections with [`crate::LockService`], and use 100 as their method number.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{EnumAccessDeserializer, U32Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tarpc::RequestName;

use crate::history::{HistoryFilter, HistoryPage, HistoryQuery, Outage};
use crate::reservation::{Reservation, ReservationAnswer, ReservationCall};
use crate::{LockName, Outcome, Page, ParkedLock, RequestNumber, SessionId, Submission, TicketUse};

/// Wire number of the [`Extended::Auxiliary`] variant.
const AUXILIARY: u32 = 100;

/// An auxiliary call. Its result is a `Result<AuxiliaryAnswer, Refusal>`.
///
/// A variant's position is its number on the wire. Do not extend this enum: add new calls as methods of the tarpc
/// service, [`crate::LockService`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuxiliaryCall {
    /// Reads the level from this member's state, whatever its role.
    Level,
    /// Switches to clock tokens if the primary's settings allow them, and returns the new level. Requires the `members`
    /// permission, and is safe to repeat.
    Upgrade,
    /// Reserves the number of a retired call, which members reject.
    RetiredHistory(Box<(HistoryQuery, HistoryFilter)>),
    /// Like [`crate::LockService::submit`]. The requests with the listed numbers are transfers or claims.
    Submit(Submission, Vec<(RequestNumber, TicketUse)>),
    /// Lists the parked locks by name, as [`crate::LockService::list`] does.
    Parked {
        /// Lists only names that start with this prefix.
        prefix: String,
        /// Last name of the previous page.
        after: Option<LockName>,
    },
    /// Reserves the number of a retired call, which members reject.
    RetiredHistoryWithOutages(Box<(HistoryQuery, HistoryFilter)>),
    /// Asks whether this member would take part in bootstrapping a cluster without an operator.
    MayBootstrap,
    /// Allows a member with this bootstrap code to take part in bootstrapping a cluster during the next few seconds.
    /// The code is empty for a member that has none. Requires the `members` permission.
    AllowBootstrap(String),
    /// Reads this member's history whatever its role, with the outages in the span and the identities of the records'
    /// sessions. The filter applies before the query's limit.
    HistoryWithIdentities(Box<(HistoryQuery, HistoryFilter)>),
    /// Reads this member's `preferred-primaries` setting.
    PreferredPrimaries,
    /// Reads this member's view for the backup in progress. Requires the `backup` permission.
    BackupView,
    /// Asks whether `forward-listen` is set on this member.
    Forwards,
    /// Takes, extends or frees a reservation.
    Reservation(ReservationCall),
    /// Lists the reservations by name and id.
    Reservations {
        /// Lists only names that start with this prefix.
        prefix: String,
        /// Whether the prefix is the whole name.
        is_exact: bool,
        /// Last entry of the previous page.
        after: Option<(LockName, SessionId)>,
    },
}

/// The answer to an [`AuxiliaryCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuxiliaryAnswer {
    /// Answers `Level` and `Upgrade`.
    Level(Level),
    /// Reserves the number of a retired answer.
    RetiredHistory,
    /// Answers `Submit`, in request order.
    Outcomes(Vec<Outcome>),
    /// Answers `Parked`.
    Parked(Page<ParkedLock>),
    /// Reserves the number of a retired answer.
    RetiredHistoryWithOutages,
    /// Answers `MayBootstrap`.
    MayBootstrap(bool),
    /// Answers `AllowBootstrap`.
    BootstrapAllowed,
    /// Answers `HistoryWithIdentities`, with the oldest outage first. Sessions without a known identity have no entry.
    HistoryWithIdentities(HistoryPage, Vec<Outage>, BTreeMap<SessionId, String>),
    /// Answers `PreferredPrimaries`, in ascending order.
    PreferredPrimaries(Vec<u64>),
    /// Answers `BackupView`. Empty if the member has no view to add.
    BackupView(Vec<u8>),
    /// Answers `Forwards`.
    Forwards(bool),
    /// Answers `Reservation`.
    Reservation(ReservationAnswer),
    /// Answers `Reservations`.
    Reservations(Page<Reservation>),
}

/// A cluster's level and kind of tokens, and the files that the responding member is using.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Level {
    /// Oldest server version that can run the cluster, such as "0.1.3".
    pub oldest_version: String,
    /// Whether tokens are based on wall-clock time.
    pub has_clock_tokens: bool,
    /// Whether `lockctl upgrade` would switch to clock tokens.
    pub can_upgrade: bool,
    /// Human-readable reason why tokens could decrease after data loss. Only a primary reports it.
    pub warning: Option<String>,
    /// Checksum of the member's access rules, or "none" if it has no such file.
    pub rules_fingerprint: String,
    /// Whether the member has rejected the current contents of its access rules file.
    pub has_rejected_rules: bool,
    /// Checksum of the certificate authorities that the member accepts. `None` without TLS.
    pub authorities_fingerprint: Option<String>,
    /// Whether the member has rejected the current contents of its TLS files.
    pub has_rejected_tls: bool,
    /// The prefixes that the calling client may list, sorted. None is a prefix of another.
    pub listable_prefixes: Vec<String>,
    /// Whether this member's `tokens` setting allows clock tokens.
    pub wants_clock_tokens: bool,
}

/// A request or response that either belongs to a tarpc service or is auxiliary. Wrapping does not change the encoding
/// of the service's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extended<Base, Auxiliary> {
    /// A message of the tarpc service.
    Base(Base),
    /// An auxiliary message.
    Auxiliary(Auxiliary),
}

impl<Base: RequestName> RequestName for Extended<Base, AuxiliaryCall> {
    fn name(&self) -> &str {
        match self {
            Extended::Base(request) => request.name(),
            Extended::Auxiliary(AuxiliaryCall::Level | AuxiliaryCall::PreferredPrimaries | AuxiliaryCall::Forwards) => {
                "LockService.level"
            }
            Extended::Auxiliary(AuxiliaryCall::BackupView) => "LockService.backup",
            Extended::Auxiliary(AuxiliaryCall::Upgrade) => "LockService.upgrade",
            Extended::Auxiliary(
                AuxiliaryCall::RetiredHistory(_)
                | AuxiliaryCall::RetiredHistoryWithOutages(_)
                | AuxiliaryCall::HistoryWithIdentities(_),
            ) => "LockService.history",
            Extended::Auxiliary(AuxiliaryCall::Submit(..)) => "LockService.submit",
            Extended::Auxiliary(AuxiliaryCall::Parked { .. }) => "LockService.parked",
            Extended::Auxiliary(AuxiliaryCall::Reservation(_) | AuxiliaryCall::Reservations { .. }) => {
                "LockService.reservation"
            }
            Extended::Auxiliary(AuxiliaryCall::MayBootstrap | AuxiliaryCall::AllowBootstrap(_)) => {
                "LockService.bootstrap"
            }
        }
    }
}

impl<Base: Serialize, Auxiliary: Serialize> Serialize for Extended<Base, Auxiliary> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Extended::Base(message) => message.serialize(serializer),
            Extended::Auxiliary(message) => {
                serializer.serialize_newtype_variant("Extended", AUXILIARY, "Auxiliary", message)
            }
        }
    }
}

impl<'de, Base: Deserialize<'de>, Auxiliary: Deserialize<'de>> Deserialize<'de> for Extended<Base, Auxiliary> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Extended", &[], ByNumber(PhantomData))
    }
}

struct ByNumber<Base, Auxiliary>(PhantomData<(Base, Auxiliary)>);

impl<'de, Base: Deserialize<'de>, Auxiliary: Deserialize<'de>> Visitor<'de> for ByNumber<Base, Auxiliary> {
    type Value = Extended<Base, Auxiliary>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a call or an answer")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Self::Value, A::Error> {
        match data.variant()? {
            (AUXILIARY, content) => content.newtype_variant().map(Extended::Auxiliary),
            (number, content) => {
                Base::deserialize(EnumAccessDeserializer::new(TaggedVariant(number, content))).map(Extended::Base)
            }
        }
    }
}

/// A variant whose number has been read, and its unread content.
struct TaggedVariant<V>(u32, V);

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for TaggedVariant<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        seed.deserialize(U32Deserializer::new(self.0)).map(|variant| (variant, self.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberChange;

    #[test]
    fn a_base_message_keeps_its_encoding_and_an_auxiliary_one_uses_tag_100() {
        type Message = Extended<MemberChange, AuxiliaryCall>;
        let base = Message::Base(MemberChange::Remove { member: 9 });
        for (message, bytes) in [(base, [1, 9]), (Message::Auxiliary(AuxiliaryCall::Upgrade), [100, 1])] {
            assert_eq!(postcard::to_vec(&message), Ok(bytes.to_vec()));
            assert_eq!(postcard::from_bytes(&bytes), Ok(message));
        }
        for bytes in (0..=u16::MAX).map(u16::to_be_bytes).filter(|bytes| bytes[0] & 0x7f != 100) {
            assert_eq!(postcard::from_bytes(&bytes).ok(), postcard::from_bytes(&bytes).ok().map(Message::Base));
        }
    }
}
