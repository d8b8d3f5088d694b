//! Newtypes for names and numbers.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The name of a lock: 1 to 255 bytes of UTF-8 without control characters. Names usually look like
/// paths ("orders/42").
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockName(Arc<str>);

/// Why a string is not a valid lock name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NameError {
    /// The string is empty.
    #[error("the name must not be empty")]
    Empty,
    /// The string is too long.
    #[error("the name must be at most {} bytes long, not {bytes}", LockName::MAX_BYTES)]
    TooLong {
        /// Length of the string in bytes.
        bytes: usize,
    },
    /// The string contains a control character, which would garble terminal output and lists.
    #[error("the name must not contain control characters, but there is one at byte {at}")]
    ControlCharacter {
        /// Byte offset of the character.
        at: usize,
    },
}

impl LockName {
    /// Maximum length of a name in bytes.
    pub const MAX_BYTES: usize = 255;

    /// Creates a name from a string.
    ///
    /// # Errors
    /// Fails if the string is empty, is too long or contains a control character.
    pub fn new(name: impl AsRef<str>) -> Result<Self, NameError> {
        let name = name.as_ref();
        if name.is_empty() {
            return Err(NameError::Empty);
        }
        if name.len() > Self::MAX_BYTES {
            return Err(NameError::TooLong { bytes: name.len() });
        }
        // Fast path: nearly all names are printable ASCII.
        let is_plain = name.bytes().fold(true, |is_plain, byte| is_plain & (b' '..=b'~').contains(&byte));
        if !is_plain && let Some((at, _)) = name.char_indices().find(|(_, character)| character.is_control()) {
            return Err(NameError::ControlCharacter { at });
        }
        Ok(LockName(name.into()))
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for LockName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// A name hashes and compares like its string, so maps can be looked up by `&str`.
impl Borrow<str> for LockName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

// Handwritten because the derived code would make an extra copy of the string, and names make up most of the bytes that
// a server decodes.
impl Serialize for LockName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for LockName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = LockName;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a lock name")
            }

            fn visit_str<E: de::Error>(self, name: &str) -> Result<LockName, E> {
                LockName::new(name).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Text)
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The mode in which a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Other sessions may hold the lock in shared mode at the same time.
    Shared,
    /// No other session holds the lock.
    Exclusive,
}

impl Mode {
    /// Whether two sessions may hold a lock in these modes at the same time.
    pub fn is_compatible_with(self, other: Mode) -> bool {
        self == Mode::Shared && other == Mode::Shared
    }

    /// Whether a grant in this mode satisfies a request for `wanted`.
    pub fn covers(self, wanted: Mode) -> bool {
        self == Mode::Exclusive || wanted == Mode::Shared
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Shared => "shared",
            Mode::Exclusive => "exclusive",
        })
    }
}

/// The id of a session: the number of the op that opened it. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

/// The number of a request within its session, starting at 1. It stays the same when the request is repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestNumber(pub u64);

/// The number of the op that granted a lock. Every later grant of the same lock has a higher token. Tokens are
/// below 2^53, so they stay exact when parsed as floating-point numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for RequestNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_name_has_1_to_255_bytes_and_no_control_characters() {
        assert!(LockName::new("x".repeat(255)).is_ok());
        let error = LockName::new("x".repeat(256)).expect_err("too long");
        assert_eq!(error.to_string(), "the name must be at most 255 bytes long, not 256");
        assert_eq!(LockName::new(""), Err(NameError::Empty));
        assert_eq!(LockName::new("a\nb"), Err(NameError::ControlCharacter { at: 1 }));
    }

    #[test]
    fn only_shared_modes_are_compatible() {
        assert!(Mode::Shared.is_compatible_with(Mode::Shared));
        assert!(!Mode::Shared.is_compatible_with(Mode::Exclusive));
        assert!(!Mode::Exclusive.is_compatible_with(Mode::Exclusive));
        assert!(Mode::Exclusive.covers(Mode::Shared) && !Mode::Shared.covers(Mode::Exclusive));
    }
}
