//! Values: strings that holders publish with their locks.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use crate::{FencingToken, LockName, SessionId};

/// A string that a lock's holder publishes, such as a leader's address. It contains at most
/// [`LockValue::MAX_BYTES`] of UTF-8, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct LockValue(Arc<str>);

/// The string is too long to be a lock value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value must be at most {} bytes long, not {bytes}", LockValue::MAX_BYTES)]
pub struct ValueError {
    /// Length of the string in bytes.
    pub bytes: usize,
}

impl LockValue {
    /// Maximum length of a value in bytes.
    pub const MAX_BYTES: usize = 1024;

    /// Creates a value from a string.
    ///
    /// # Errors
    /// Fails if the string is too long.
    pub fn new(text: impl AsRef<str>) -> Result<Self, ValueError> {
        let text = text.as_ref();
        if text.len() > Self::MAX_BYTES {
            return Err(ValueError { bytes: text.len() });
        }
        Ok(LockValue(text.into()))
    }

    /// Returns the value as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Serialize for LockValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl TryFrom<String> for LockValue {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        LockValue::new(text)
    }
}

impl fmt::Display for LockValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Publishes a value with a lock. A value belongs to one grant and ends with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// The session that holds the lock.
    pub session: SessionId,
    /// The lock.
    pub name: LockName,
    /// Fencing token of the grant.
    pub token: FencingToken,
    /// Sequence number of the value. The client increases it with each new value for the grant, so a repeated or late
    /// request never overwrites a newer value.
    pub number: u64,
    /// The value.
    pub value: LockValue,
}

/// The answer to a [`Publish`]. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Published {
    /// The lock has this value, or a later one.
    Done,
    /// The session does not hold this grant.
    NotHeld,
    /// The limit on lock entries has been reached. The lock keeps its previous value.
    LimitReached {
        /// Human-readable description of the limit.
        limit: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_at_most_1024_bytes() {
        assert_eq!(LockValue::new("").expect("an empty value").as_str(), "");
        assert!(LockValue::new("é".repeat(512)).is_ok());
        let error = LockValue::new("x".repeat(1025)).expect_err("too long");
        assert_eq!(error.to_string(), "the value must be at most 1024 bytes long, not 1025");
        let bytes = postcard::to_vec(&"x".repeat(1025)).expect("encoding to memory succeeds");
        assert!(postcard::from_bytes::<LockValue>(&bytes).is_err());
    }
}
