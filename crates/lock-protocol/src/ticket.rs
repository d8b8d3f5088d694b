//! Tickets: the strings with which processes claim parked locks.
//!
//! ```text
//!   "plt1_" base64url( cluster (16, little endian) │ secret (16) │ name │ start of their SHA-256 (4) )
//! ```

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::LockName;

/// Identifies the format, and keeps a ticket from being parsed as a command-line flag.
const PREFIX: &str = "plt1_";
const CHECKSUM_BYTES: usize = 4;

/// The right to claim a parked lock once.
///
/// `Display` and `Serialize` produce a string that includes the secret, and consists only of ASCII letters, digits,
/// `-` and `_`. `Debug` hides the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    cluster: u128,
    name: LockName,
    secret: TicketSecret,
}

/// Random bytes that the sender generates for one transfer. `Debug` hides them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketSecret(pub [u8; 16]);

/// Why a string cannot be used as a ticket. The error message never includes the string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The string is empty or contains only spaces.
    #[error("the ticket is empty")]
    Empty,
    /// The string does not start with the ticket prefix.
    #[error("this is not a ticket: tickets start with {PREFIX}")]
    NotATicket,
    /// The string differs from the one that the transfer returned.
    #[error("the ticket is damaged: it was truncated or altered; pass it exactly as the transfer returned it")]
    Damaged,
    /// The lock was parked in another cluster, or before a restore from a backup.
    #[error("the ticket belongs to another cluster ({ticket:032x}), but this client uses {client:032x}")]
    OtherCluster {
        /// Id of the ticket's cluster.
        ticket: u128,
        /// Id of the client's cluster.
        client: u128,
    },
}

impl Ticket {
    /// Creates the ticket for a transfer with this secret.
    pub fn new(cluster: u128, name: LockName, secret: TicketSecret) -> Self {
        Ticket { cluster, name, secret }
    }

    /// Id of the cluster in which the lock is parked.
    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Name of the parked lock.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// The secret that the claim sends.
    pub fn secret(&self) -> TicketSecret {
        self.secret
    }

    /// Checks that the ticket belongs to the client's cluster.
    ///
    /// # Errors
    /// Returns [`TicketError::OtherCluster`] if it does not.
    pub fn check_cluster(&self, client: u128) -> Result<(), TicketError> {
        if self.cluster == client { Ok(()) } else { Err(TicketError::OtherCluster { ticket: self.cluster, client }) }
    }

    /// Whether the client's cluster could have replaced the ticket's cluster through a restore. The lower half of a
    /// cluster id is a hash of the cluster's name.
    #[doc(hidden)]
    pub fn may_precede(&self, client: u128) -> bool {
        self.cluster != client && self.cluster as u64 == client as u64
    }

    fn decode(encoded: &str) -> Option<Ticket> {
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (cluster, rest) = body.split_first_chunk()?;
        let (secret, name) = rest.split_first_chunk()?;
        let name = LockName::new(str::from_utf8(name).ok()?).ok()?;
        (*checksum == sha256_prefix(body))
            .then(|| Ticket::new(u128::from_le_bytes(*cluster), name, TicketSecret(*secret)))
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.cluster.to_le_bytes()[..], &self.secret.0, self.name.as_str().as_bytes()].concat();
        bytes.extend(sha256_prefix::<CHECKSUM_BYTES>(&bytes));
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// Ignores spaces, tabs and newlines around the ticket.
impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Ticket, TicketError> {
        match text.trim_matches([' ', '\t', '\r', '\n']) {
            "" => Err(TicketError::Empty),
            text => {
                Ticket::decode(text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?).ok_or(TicketError::Damaged)
            }
        }
    }
}

impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ticket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl TicketSecret {
    /// The hash that the cluster stores instead of the secret: the first half of its SHA-256.
    pub fn digest(&self) -> u128 {
        u128::from_be_bytes(sha256_prefix(&self.0))
    }
}

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret(..)")
    }
}

fn sha256_prefix<const BYTES: usize>(bytes: &[u8]) -> [u8; BYTES] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "plt1_AAECAwQFBgcICQoLDA0OD_Dx8vP09fb3-Pn6-_z9_v9vcmRlcnMvNDJ2GYgi";
    const CLUSTER: u128 = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;

    fn tickets() -> impl Strategy<Value = Ticket> {
        (any::<u128>(), "\\PC{1,63}|x{255}", any::<[u8; 16]>()).prop_map(|(cluster, name, secret)| {
            Ticket::new(cluster, LockName::new(name).expect("a name"), TicketSecret(secret))
        })
    }

    #[test]
    fn the_ticket_text_and_stored_hash_are_stable() {
        let secret = TicketSecret(std::array::from_fn(|index| 0xf0 + index as u8));
        assert_eq!(Ticket::new(CLUSTER, LockName::new("orders/42").expect("a name"), secret).to_string(), TEXT);
        assert_eq!(format!("{:032x}", secret.digest()), "96053d1a0f5e0b02950c81282738484c");
    }

    #[test]
    fn an_error_names_its_cause() {
        assert_eq!(" \n".parse::<Ticket>(), Err(TicketError::Empty));
        assert_eq!("orders/42".parse::<Ticket>(), Err(TicketError::NotATicket));
        assert_eq!(format!("{TEXT}=").parse::<Ticket>(), Err(TicketError::Damaged));
        let ticket: Ticket = TEXT.parse().expect("a ticket");
        assert_eq!(ticket.check_cluster(CLUSTER), Ok(()));
        assert_eq!(ticket.check_cluster(1), Err(TicketError::OtherCluster { ticket: CLUSTER, client: 1 }));
    }

    proptest! {
        #[test]
        fn a_ticket_needs_no_quoting_and_survives_spaces_around_it(ticket in tickets(), space in "[ \t\r\n]{0,3}") {
            prop_assert!(ticket.to_string().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
            prop_assert_eq!(format!("{space}{ticket}{space}").parse(), Ok(ticket.clone()));
            prop_assert_eq!(postcard::from_bytes(&postcard::to_vec(&ticket)?), Ok(ticket));
        }

        #[test]
        fn a_truncated_or_altered_ticket_is_reported_as_damaged(ticket in tickets(), at: prop::sample::Index, other in "[!-~é]") {
            let text = ticket.to_string();
            let (start, end) = text.split_at(PREFIX.len() + at.index(text.len() - PREFIX.len()));
            prop_assert_eq!(start.parse::<Ticket>(), Err(TicketError::Damaged));
            let changed = format!("{start}{other}{}", &end[1..]);
            prop_assert_eq!(changed.parse::<Ticket>().err(), (changed != text).then_some(TicketError::Damaged));
        }

        #[test]
        fn the_debug_text_does_not_depend_on_the_secret(ticket in tickets(), secret: [u8; 16]) {
            let other = Ticket { secret: TicketSecret(secret), ..ticket.clone() };
            prop_assert_eq!(format!("{ticket:?}"), format!("{other:?}"));
        }
    }
}
