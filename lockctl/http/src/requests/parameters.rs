//! Request parameters, which callers can put in the query string, in a JSON body, or in both. No parameter is ever
//! ignored.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;
use serde_json::value::RawValue;
use wire::input;

use crate::numbers::{id_or_token, whole_number};

/// The parameters of one request. Each appears at most once, except for `name`.
pub(crate) struct Parameters {
    values: Vec<(String, Value)>,
    /// The body's fields exactly as the caller wrote them, because a [`Value`] does not show how many digits a number
    /// had.
    raw_values: BTreeMap<String, Box<RawValue>>,
}

impl Parameters {
    /// Collects the parameters from the query string and the body. Fails if one is repeated or is not in `known`. All
    /// errors are messages for the HTTP caller.
    pub(crate) fn new(query: &str, body: &[u8], known: &[&str]) -> Result<Self, String> {
        // Some Windows tools start UTF-8 text with a byte order mark.
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
        let mut all = Vec::new();
        for (key, value) in parse_query(query)?.into_iter().chain(parse_body(body)?) {
            if !known.contains(&key.as_str()) {
                let known = if known.is_empty() { "no parameters".to_owned() } else { known.join(", ") };
                return Err(format!("unknown parameter '{key}'; this request accepts {known}"));
            }
            // Null counts as absent.
            if value.is_null() {
                continue;
            }

            // A request can be about several locks, so `name` may be repeated or be an array.
            let allows_several = key == "name";
            if !allows_several && all.iter().any(|(other, _)| *other == key) {
                return Err(duplicate_error(&key));
            }
            match value {
                Value::Array(names) if allows_several => all.extend(names.into_iter().map(|name| (key.clone(), name))),
                value => all.push((key, value)),
            }
        }

        // `parse_body` has accepted the body, so parsing it again can only fail if it is empty or null, and thus has no
        // fields.
        let written = serde_json::from_slice(body).unwrap_or_default();
        Ok(Parameters { values: all, raw_values: written })
    }

    fn get(&self, key: &str) -> Option<&Value> {
        self.values.iter().find(|(known, _)| known == key).map(|(_, value)| value)
    }

    /// A value of any type, as the caller wrote it but without quotes. An empty string counts as absent.
    fn as_written(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Value::String(text) if text.is_empty() => None,
            Value::String(text) => Some(text.trim()),
            _ => self.raw_values.get(key).map(|json| json.get()),
        }
    }

    /// All values of a parameter.
    pub(crate) fn texts(&self, key: &str) -> Result<Vec<&str>, String> {
        let values = self.values.iter().filter(|(known, _)| known == key);
        values
            .map(|(_, value)| value.as_str().ok_or_else(|| format!("'{key}' must be a string, not {value}")))
            .collect()
    }

    /// A string parameter, which may be empty.
    pub(crate) fn text(&self, key: &str) -> Result<Option<&str>, String> {
        match self.texts(key)?.as_slice() {
            [] => Ok(None),
            [text] => Ok(Some(text)),
            _ => Err(duplicate_error(key)),
        }
    }

    /// A string parameter. An empty string counts as absent, because that is what forms and templates send.
    pub(crate) fn non_empty_text(&self, key: &str) -> Result<Option<&str>, String> {
        Ok(self.text(key)?.filter(|text| !text.is_empty()))
    }

    /// An integer parameter, which may also be written as `2500.0` or `"2500"`.
    pub(crate) fn number(&self, key: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, String> {
        let Some(text) = self.as_written(key) else { return Ok(None) };
        match whole_number(text).filter(|number| range.contains(number)) {
            Some(number) => Ok(Some(number)),
            None => {
                Err(format!("'{key}' must be a whole number from {} to {}, not '{text}'", range.start(), range.end()))
            }
        }
    }

    /// An id or a fencing token, with all its digits.
    pub(crate) fn id_or_token(&self, key: &str) -> Result<Option<u64>, String> {
        let Some(text) = self.as_written(key) else { return Ok(None) };
        id_or_token(text).map(Some).map_err(|error| format!("invalid {key} '{text}': {error}"))
    }

    /// A duration with a unit.
    pub(crate) fn duration(&self, key: &str) -> Result<Option<Duration>, String> {
        self.parsed(key, input::duration)
    }

    /// The length of a job's period.
    pub(crate) fn period(&self, key: &str) -> Result<Option<Duration>, String> {
        self.parsed(key, |text| input::period(text, "give a fixed length, such as 2630016s for an average month"))
    }

    fn parsed<T>(&self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, String> {
        let Some(text) = self.as_written(key) else { return Ok(None) };
        parse(text).map(Some).map_err(|problem| format!("invalid {key} '{text}': {problem}"))
    }

    /// A boolean parameter. In a query string, the name on its own means true.
    pub(crate) fn flag(&self, key: &str) -> Result<Option<bool>, String> {
        match self.get(key) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(*flag)),
            Some(Value::String(text)) if text.is_empty() || text.eq_ignore_ascii_case("true") => Ok(Some(true)),
            Some(Value::String(text)) if text.eq_ignore_ascii_case("false") => Ok(Some(false)),
            Some(other) => Err(format!("'{key}' must be true or false, not {other}")),
        }
    }
}

/// Unwraps a required parameter.
pub(crate) fn required<T>(key: &str, value: Option<T>) -> Result<T, String> {
    value.ok_or_else(|| format!("the parameter '{key}' is missing"))
}

fn duplicate_error(key: &str) -> String {
    format!("the parameter '{key}' is given twice; send it only once")
}

fn parse_body(body: &[u8]) -> Result<Vec<(String, Value)>, String> {
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => Ok(fields.into_iter().collect()),
        Ok(Value::Null) => Ok(Vec::new()),
        Ok(_) => Err(r#"the body must be a JSON object, such as {"name": "a"}"#.to_owned()),
        Err(_) if body.is_empty() => Ok(Vec::new()),
        Err(error) if body.starts_with(b"{") => Err(format!("the body is not valid JSON at line {}, column {}", error.line(), error.column())),
        Err(_) => Err(
            r#"the body is not JSON; send an object such as {"name": "a"}, or move the form fields into the query string"#
                .to_owned(),
        ),
    }
}

fn parse_query(query: &str) -> Result<Vec<(String, Value)>, String> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(key, value)| Ok((decode(key)?, Value::String(decode(value)?)))).collect()
}

/// Decodes a query component as the URL Standard does, but rejects bytes that are not UTF-8. The standard replaces
/// them, which would map different names to the same lock.
fn decode(text: &str) -> Result<String, String> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let escaped = after.first().and_then(digit).zip(after.get(1).and_then(digit));
        let (byte, length) = match (first, escaped) {
            (b'%', Some((high, low))) => (high * 16 + low, 3),
            (b'+', _) => (b' ', 1),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    String::from_utf8(bytes)
        .map_err(|_| format!("'{text}' is not UTF-8; encode the text as UTF-8 before percent-encoding it"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_whole_number_is_accepted_in_every_form_and_never_rounded() {
        let number = |json: &str| {
            let body = format!(r#"{{"n": {json}}}"#);
            Parameters::new("", body.as_bytes(), &["n"])?.number("n", 0..=u64::MAX)
        };
        for json in ["2500", "2500.0", "2.5e3", r#""2500""#] {
            assert_eq!(number(json), Ok(Some(2500)), "{json}");
        }
        assert_eq!((number("18446744073709551615"), number("null")), (Ok(Some(u64::MAX)), Ok(None)));
        for json in ["2500.5", "-1", "1e19", "true", "[1]", r#""NaN""#] {
            assert!(number(json).expect_err(json).starts_with("'n' must be a whole number"), "{json}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_query_is_decoded_per_the_url_standard_but_invalid_utf8_is_rejected(
            query in "([a=&+%ü]|%[0-9a-fA-Fg]{1,2}|%C3%BC){0,8}",
        ) {
            let standard: Vec<(String, String)> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
            let is_replaced = standard.iter().any(|(key, value)| format!("{key}{value}").contains('\u{fffd}'));
            let standard = standard.into_iter().map(|(key, value)| (key, Value::String(value))).collect();
            prop_assert_eq!(parse_query(&query).ok(), (!is_replaced).then_some(standard));
        }
    }
}
