//! Fast serialization of byte strings. The output is the same as if postcard serialized each string as a sequence of
//! numbers, but takes only a fraction of the time.

use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

struct BorrowedBytes<'a>(&'a [u8]);

impl Serialize for BorrowedBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

struct OwnedBytes(Vec<u8>);

impl<'de> Deserialize<'de> for OwnedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(Reader).map(OwnedBytes)
    }
}

struct Reader;

impl Visitor<'_> for Reader {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string of bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }

    fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
        Ok(bytes)
    }
}

/// One string.
pub(crate) mod one {
    use super::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        super::BorrowedBytes(bytes).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        super::OwnedBytes::deserialize(deserializer).map(|taken| taken.0)
    }
}

/// A list of strings.
pub(crate) mod many {
    use super::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(strings: &[Vec<u8>], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(strings.iter().map(|bytes| super::BorrowedBytes(bytes)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
        Vec::<super::OwnedBytes>::deserialize(deserializer)
            .map(|strings| strings.into_iter().map(|taken| taken.0).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::Payload;

    #[test]
    fn a_batch_is_encoded_like_lists_of_numbers() {
        let commands = vec![vec![1u8, 2, 3], vec![], vec![255; 200]];
        let bytes = postcard::to_vec(&Payload::Batch(commands.clone())).expect("in memory");
        assert_eq!(bytes[1..], postcard::to_vec(&commands).expect("in memory"));
        assert_eq!(postcard::from_bytes::<Payload>(&bytes).expect("as written"), Payload::Batch(commands));
        assert!(postcard::from_bytes::<Payload>(&bytes[..20]).is_err(), "cut short");
    }
}
