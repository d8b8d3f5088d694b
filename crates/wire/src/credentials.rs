//! A client's credentials: a single line with everything it needs to reach its cluster.
//!
//! The format is defined in `spec/credentials.txt`. A prefix is followed by the base64 encoding of the total line
//! length, five fields separated by zero bytes, and a checksum. Errors never echo any part of the line, because it
//! contains a private key.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The environment variable that holds the line.
pub const VARIABLE: &str = "LOCK_CREDENTIALS";
/// How error messages refer to a line that did not come from the variable.
pub(crate) const ARGUMENT: &str = "the credentials string";
const PREFIX: &str = "plc1_";
/// Size of the length field at the start of the line. It encodes to four characters, so it survives when the line is
/// truncated.
const LENGTH_BYTES: usize = 3;
const CHECKSUM_BYTES: usize = 4;

/// The decoded contents of a credentials line.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// Comma-separated addresses.
    pub endpoints: String,
    /// Name of the cluster in the members' certificates.
    pub cluster: String,
    /// Certificates of the trusted authorities, in PEM.
    pub authority: String,
    /// The client's certificate, in PEM.
    pub certificate: String,
    /// Its private key, in PEM.
    pub key: String,
}

impl Credentials {
    /// Whether the text looks like a credentials line, even if it is damaged or follows other text, such as `NAME=`.
    pub fn is_line(text: &str) -> bool {
        strip_quotes_and_whitespace(text).contains(PREFIX)
    }

    /// Returns the line, which contains the private key.
    pub fn line(&self) -> String {
        let Credentials { endpoints, cluster, authority, certificate, key } = self;
        let fields = [endpoints, cluster, authority, certificate, key].map(String::as_str).join("\0");
        let length = PREFIX.len() + (4 * (LENGTH_BYTES + fields.len() + CHECKSUM_BYTES)).div_ceil(3);
        let mut bytes = [&(length as u64).to_be_bytes()[8 - LENGTH_BYTES..], fields.as_bytes()].concat();
        bytes.extend(checksum(&bytes));
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a line. The error begins with `source`, and says how the line was damaged and how to get a correct one.
    pub(crate) fn parse_from(text: &str, source: &str) -> Result<Self, String> {
        let error = |problem: &str| format!("{source} {problem}; copy the whole 'credentials' file");
        let line = strip_quotes_and_whitespace(text);
        let Some(encoded) = line.strip_prefix(PREFIX) else {
            return Err(format!("{source} does not begin with '{PREFIX}'; use the contents of the 'credentials' file"));
        };
        if !encoded.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err(error("has a character other than letters, digits, '-' and '_'"));
        }

        // The checksum would also detect a wrong length, but could not say what is wrong.
        let Some(length) = stated_length(encoded) else { return Err(error("is cut off")) };
        if line.len() != length {
            let problem = if line.len() < length { "is cut off" } else { "is too long" };
            return Err(error(&format!("{problem} ({} characters instead of {length})", line.len())));
        }

        decode(encoded).ok_or_else(|| error("is damaged"))
    }
}

impl FromStr for Credentials {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Credentials::parse_from(text, ARGUMENT)
    }
}

/// Reads the line's big-endian length from the four characters after the prefix. `None` if there are fewer than four.
fn stated_length(encoded: &str) -> Option<usize> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded.get(..4)?).ok()?;
    Some(bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
}

/// Decodes the text after the prefix. Returns `None` if its encoding, checksum or number of fields is wrong.
fn decode(encoded: &str) -> Option<Credentials> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (content, stated_checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if checksum(content) != *stated_checksum {
        return None;
    }

    let text = str::from_utf8(content.get(LENGTH_BYTES..)?).ok()?;
    let fields: Vec<String> = text.split('\0').map(str::to_owned).collect();
    let [endpoints, cluster, authority, certificate, key]: [String; 5] = fields.try_into().ok()?;
    Some(Credentials { endpoints, cluster, authority, certificate, key })
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

/// Strips the quotes around a line, and any whitespace that an email client or editor has inserted.
fn strip_quotes_and_whitespace(text: &str) -> String {
    text.replace([' ', '\t', '\r', '\n', '\u{feff}'], "").trim_matches(['"', '\'']).to_owned()
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn credentials([endpoints, cluster, authority, certificate, key]: [String; 5]) -> Credentials {
        Credentials { endpoints, cluster, authority, certificate, key }
    }

    #[test]
    fn each_example_in_the_spec_gives_the_expected_result() {
        let expected = credentials(["locks.example.org:7121", "shop", "CA\n", "CERT\n", "KEY\n"].map(str::to_owned));
        let rows = include_str!("../../../spec/credentials.txt").lines().filter(|line| !line.starts_with('#'));
        let rows: Vec<_> = rows.filter_map(|line| line.split_once(": ")).collect();
        assert_eq!(rows[0], ("valid", expected.line().as_str()));
        for (result, text) in rows {
            match text.replace("<LF>", "\n").replace("<CR>", "\r").parse::<Credentials>() {
                Ok(found) => assert_eq!((result, &found), ("valid", &expected)),
                Err(problem) => assert!(problem.contains(result), "{text}: {problem}"),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_line_round_trips_and_a_truncated_or_altered_one_is_rejected(
            fields in prop::array::uniform5("[^\0]{0,40}"),
            place: prop::sample::Index,
            other in "[A-Za-z0-9_ö=-]",
        ) {
            let written = credentials(fields);
            let line = written.line();
            prop_assert_eq!(line.parse(), Ok(written));
            let at = PREFIX.len() + place.index(line.len() - PREFIX.len());
            prop_assert!(line[..at].parse::<Credentials>().is_err_and(|problem| problem.contains("is cut off")));
            let changed = [&line[..at], &other, &line[at + 1..]].concat();
            prop_assert!(changed == line || changed.parse::<Credentials>().is_err());
        }

        #[test]
        fn no_text_causes_a_panic(text in "(plc1_)?(AAA[A-Z])?.{0,20}") {
            prop_assert!(text.parse::<Credentials>().is_err());
        }
    }
}
