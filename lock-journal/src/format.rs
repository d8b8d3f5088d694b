//! File formats, and how names are encoded in storage.
//!
//! An entry or a version is stored as the little-endian CRC-32C of its body, followed by the body in `postcard` format.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Name of the file that identifies a journal.
pub(crate) const FORMAT_FILE: &str = "format";
/// Prefix of the `format` file. It is followed by the journal's id, as 8 hexadecimal digits.
pub(crate) const FORMAT: &str = "lock-journal 1 ";
/// Content of a seal. It is not a valid entry.
pub(crate) const SEAL: Bytes = Bytes::from_static(b"sealed\n");
/// Maximum file name length on common file systems.
const NAME_MAX_BYTES: usize = 255;

/// One version of an object. Version 0 is an object that was never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    pub(crate) version: u64,
    /// `None` for a tombstone.
    pub(crate) value: Option<Bytes>,
}

/// New versions, keyed by object name.
pub(crate) type Changes = BTreeMap<String, Object>;

/// One transaction in a log.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Sequence number in the log, starting at 1.
    pub(crate) number: u64,
    pub(crate) changes: Changes,
}

pub(crate) fn encode(body: &impl Serialize) -> Bytes {
    let mut file = vec![0; 4];
    postcard::to_extend(body, &mut file).expect("entries and objects have known lengths");
    let checksum = crc32c::crc32c(&file[4..]);
    file[..4].copy_from_slice(&checksum.to_le_bytes());
    file.into()
}

/// Whether the checksum of an entry or a version is correct.
pub(crate) fn is_intact(file: &Bytes) -> bool {
    decode::<()>(file).is_some()
}

/// Returns `None` if the file is incomplete or damaged.
pub(crate) fn decode<T: DeserializeOwned>(file: &[u8]) -> Option<T> {
    let (checksum, body) = file.split_first_chunk()?;
    (u32::from_le_bytes(*checksum) == crc32c::crc32c(body)).then(|| postcard::from_bytes(body).ok())?
}

/// Encodes a name as a single path component. Distinct names stay distinct even on a file system that ignores case or
/// normalises Unicode.
pub(crate) fn escape(name: &str) -> Result<String, Error> {
    let spell = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => char::from(byte).to_string(),
        _ => format!("={byte:02x}"),
    };
    let escaped: String = name.bytes().map(spell).collect();
    if escaped.is_empty() || escaped.len() > NAME_MAX_BYTES {
        return Err(Error::Name { name: name.to_owned(), bytes: escaped.len() });
    }
    Ok(escaped)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn entries() -> impl Strategy<Value = Entry> {
        let object = any::<(u64, Option<Vec<u8>>)>();
        let object = object.prop_map(|(version, value)| Object { version, value: value.map(Bytes::from) });
        let changes = prop::collection::btree_map(".{1,8}", object, 0..4);
        (any::<u64>(), changes).prop_map(|(number, changes)| Entry { number, changes })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_entry_is_read_only_if_it_is_complete_and_unchanged(entry in entries(), at: usize, flip in 1..=255_u8) {
            let mut file = encode(&entry).to_vec();
            let at = at % file.len();
            prop_assert_eq!(decode(&file), Some(entry));
            prop_assert_eq!(decode::<Entry>(&file[..at]), None);
            file[at] ^= flip;
            prop_assert_eq!(decode::<Entry>(&file), None);
        }

        #[test]
        fn escaped_names_stay_distinct_when_case_is_ignored(one in "[aA/=2f.é]{1,3}", other in "[aA/=2f.é]{1,3}") {
            prop_assert_eq!(escape(&one)?.eq_ignore_ascii_case(&escape(&other)?), one == other);
        }
    }

    #[test]
    fn the_stored_format_does_not_change() {
        let changes = [("a", 2, Some(Bytes::from("xy"))), ("b", 300, None)];
        let changes = changes.map(|(name, version, value)| (name.to_owned(), Object { version, value })).into();
        let file = encode(&Entry { number: 7, changes });
        let body = b"\x07\x02\x01a\x02\x01\x02xy\x01b\xac\x02\x00";
        assert_eq!(file, [&crc32c::crc32c(body).to_le_bytes()[..], body].concat());
        assert_eq!(escape("Cart/7.é").expect("short"), "=43art=2f7=2e=c3=a9");
        assert_eq!(decode::<Entry>(&SEAL), None);
    }
}
