//! Validation of human-written input: environment variables, flags and files.
//!
//! Such input arrives in whatever form editors, shells, spreadsheets and container tools save it. This module accepts
//! anything unambiguous and rejects the rest. Each error points to the offending character or line and says what to
//! write instead.
//!
//! | input | result |
//! |---|---|
//! | an empty variable | counts as unset |
//! | a variable in quotes or with a carriage return at its end | accepted without them |
//! | a comma at the end of a list | accepted |
//! | a file in UTF-8, or in UTF-16 with a byte order mark | accepted |
//! | another separator, a URL, `~` or `$NAME` in a path | refused with its cause |
//! | a duration in `M`, which can mean minutes or months | refused |

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use humantime::DurationError;

use crate::secret::{self, HIDDEN, can_be_secret};
use crate::{Endpoint, EndpointError};

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Maximum length of the input echoed in an error, in characters.
const SHOWN_MAX: usize = 100;

/// Returns the flag value `given`, falling back to the environment variable `name`.
///
/// A variable is read only if the flag is missing. An empty variable counts as unset.
///
/// # Errors
/// Fails if `parse` rejects the variable's value. The error includes the variable's name.
pub fn or_variable<T, E: Display>(
    given: Option<T>,
    name: &str,
    parse: impl FnOnce(&OsStr) -> Result<T, E>,
) -> Result<Option<T>, String> {
    match given {
        Some(given) => Ok(Some(given)),
        None => parse_variable(name, std::env::var_os(name), parse),
    }
}

/// Returns the value of the variable `name`, or `None` if it is unset or empty.
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).map(|value| strip_env_file_wrapping(&value).to_owned()).filter(|value| !value.is_empty())
}

fn parse_variable<T, E: Display>(
    name: &str,
    value: Option<OsString>,
    parse: impl FnOnce(&OsStr) -> Result<T, E>,
) -> Result<Option<T>, String> {
    let value = value.as_deref().map(strip_env_file_wrapping).filter(|value| !value.is_empty());
    value.map(parse).transpose().map_err(|problem| format!("invalid environment variable {name}: {problem}"))
}

/// Strips what env files leave around a value: a byte order mark, whitespace (including the carriage return of a
/// Windows line ending), and one pair of quotes.
fn strip_env_file_wrapping(value: &OsStr) -> &OsStr {
    let value = value.as_bytes();
    let value = value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(value).trim_ascii();
    let unquoted = match value {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner.trim_ascii(),
        _ => value,
    };
    OsStr::from_bytes(unquoted)
}

/// Parses a variable's value as text.
///
/// # Errors
/// Fails if the value is not UTF-8, or `T` rejects it.
pub fn text<T: FromStr<Err: Display>>(value: &OsStr) -> Result<T, String> {
    let shown = quoted(&value.to_string_lossy());
    let text = value.to_str().ok_or_else(|| format!("{shown} is not UTF-8"))?;
    text.parse().map_err(|problem: T::Err| {
        // The standard library's errors do not include the input.
        let problem = problem.to_string();
        let problem = if shown == HIDDEN { secret::hide_in(&problem) } else { problem };
        if problem.contains(&shown) { problem } else { format!("{shown}: {problem}") }
    })
}

/// Checks a path. An existing path is always accepted.
///
/// # Errors
/// Fails if the path is empty, or contains something that is there by mistake: surrounding quotes, a carriage return,
/// an unexpanded `~` or `$NAME`, or a private key.
pub fn path(path: &OsStr) -> Result<PathBuf, String> {
    // A path that is not UTF-8 is accepted too.
    if let Some(text) = path.to_str()
        && !Path::new(path).exists()
        && let Some(problem) = path_problem(text)
    {
        return Err(format!("{} is not a path: {problem}", quoted(text)));
    }
    Ok(path.into())
}

/// Describes the first sign that a path was written by mistake. Returns `None` if the path is plausible.
fn path_problem(path: &str) -> Option<String> {
    let (Some(first), Some(last)) = (path.chars().next(), path.chars().next_back()) else {
        return Some("it is empty".into());
    };

    // The text is not a path at all, or its author expected a shell to expand it.
    if secret::is_key(path) {
        return Some("it looks like a key; pass the path of a file, not its content".into());
    }
    if first == '~' {
        return Some("'~' is not expanded in this setting; use the full path".into());
    }
    if has_shell_variable(path) {
        // The path contains a `$`, so this search always succeeds.
        let position = find_character(path, |c| c == '$')?;
        return Some(format!(
            "it contains {position}, but variables are not expanded in this setting; use the full path"
        ));
    }
    if path.contains("://") {
        return Some("it is a URL; use a local path".into());
    }

    // Stray characters were copied along with the path. Spaces and apostrophes are normal in the middle of one.
    if first.is_whitespace() {
        return Some(format!("it begins with {}", describe_character(first)));
    }
    if last == '\r' {
        return Some("it ends with a carriage return from a Windows line ending; use Unix line endings".into());
    }
    if last.is_whitespace() {
        return Some(format!("it ends with {}", describe_character(last)));
    }
    let wrong_character = if first == '\'' || last == '\'' {
        find_character(path, |c| c == '\'')
    } else {
        find_character(path, |c| c == '"' || c.is_control() || is_stray(c))
    };
    wrong_character.map(|position| format!("remove {position}"))
}

/// Whether the text contains `$NAME`, `${` or `$(`.
fn has_shell_variable(text: &str) -> bool {
    let mut after_dollars = text.split('$').skip(1);
    after_dollars.any(|rest| rest.starts_with(|c: char| c.is_alphabetic() || "_{(".contains(c)))
}

/// Parses a duration such as `30s` or `1h 30m`. Flags, settings and HTTP parameters all use this function, so that the
/// syntax is the same everywhere.
///
/// # Errors
/// Fails if the text is not a duration. The error does not echo it.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).map_err(|problem| format!("{problem}; use a value such as 500ms, 30s, 5m or 2h"))
}

/// Parses the length of a job's period. All periods are the same length, so they cannot follow calendar months or
/// years.
///
/// # Errors
/// Fails if the text is not a [`duration`], or if it uses months or years, in which case the error includes
/// `calendar_advice`.
pub fn period(text: &str, calendar_advice: &str) -> Result<Duration, String> {
    let mut units = text.split(|character: char| !character.is_alphabetic());
    // In ISO 8601, `M` can also mean minutes.
    let is_iso = text.trim_start().starts_with('P');
    if !is_iso && units.any(|unit| unit == "M" || unit.starts_with("mo") || unit.starts_with('y')) {
        return Err(format!(
            "months and years differ in length, so {calendar_advice}; otherwise use a period such as 15m (minutes), \
             1h, 1d or 7d"
        ));
    }
    parse_duration(text).map_err(|problem| format!("{problem}; use a value such as 15m, 1h, 1d or 7d"))
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    const WRONG_UNIT: &str = "the unit must be ms, s, m (minutes), h, d or w, in lower case";
    let text = text.trim();
    if text.starts_with('-') {
        return Err("a duration cannot be negative");
    }
    match humantime::parse_duration(text) {
        // The library reads `M` as months, but the user may have meant minutes.
        Ok(_) if text.contains('M') => Err(WRONG_UNIT),
        Ok(duration) => Ok(duration),
        Err(DurationError::UnknownUnit { unit, .. }) if unit.is_empty() => Err("the unit is missing"),
        Err(DurationError::UnknownUnit { .. }) => Err(WRONG_UNIT),
        Err(DurationError::NumberOverflow) => Err("the duration is too long"),
        Err(_) => Err("expected a number and a unit"),
    }
}

/// Splits a comma-separated list. A trailing comma is allowed.
///
/// # Errors
/// Fails if an item is empty.
pub fn items(list: &str) -> Result<Vec<&str>, String> {
    let list = list.trim();
    let items: Vec<&str> = list.strip_suffix(',').unwrap_or(list).split(',').map(str::trim).collect();
    match items.iter().position(|item| item.is_empty()) {
        None => Ok(items),
        Some(0) if items.len() == 1 => Err("the list is empty".into()),
        Some(index) => Err(format!("item {} of the list {} is empty", index + 1, quoted(list))),
    }
}

/// A comma-separated list of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints(pub Vec<Endpoint>);

impl FromStr for Endpoints {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let endpoint = |item: &str| item.parse::<Endpoint>().map_err(|error| error.to_string());
        let parsed = items(list)?.into_iter().map(endpoint).collect::<Result<_, _>>().map(Endpoints);
        // A password can contain a comma, so the invalid item may look harmless on its own.
        parsed.map_err(|line| if can_be_secret(list) { EndpointError::for_secret_input().to_string() } else { line })
    }
}

/// Reads a text file of at most `max_bytes`.
///
/// # Errors
/// Fails with a one-line message, without the path, that says why the file cannot be read.
pub fn read_text(path: &Path, max_bytes: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(max_bytes + 1).read_to_end(&mut bytes));
    read.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => "there is no such file; check the path".to_owned(),
        io::ErrorKind::IsADirectory => "this is a directory, not a file".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied; check the file's owner and mode".to_owned(),
        _ => error.to_string(),
    })?;
    if bytes.len() as u64 > max_bytes {
        return Err(format!("the file is larger than {max_bytes} bytes; check the path"));
    }
    decode(&bytes)
}

/// Decodes UTF-8, or the encoding given by a byte order mark. A text file never contains a NUL.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        let at = text.find([char::REPLACEMENT_CHARACTER, '\0']).unwrap_or_default();
        return Err(format!("line {} is not valid text; save the file as UTF-8", line_of(text.as_bytes(), at)));
    }
    Ok(text.into_owned())
}

/// Returns the 1-based number of the line that contains this byte.
pub fn line_of(text: &[u8], at: usize) -> usize {
    1 + text.iter().take(at).filter(|byte| **byte == b'\n').count()
}

/// Finds the first character that matches `is_wrong`, and returns its name and position, as in "';' (character 4)".
pub fn find_character(text: &str, is_wrong: impl Fn(char) -> bool) -> Option<String> {
    let found = text.chars().enumerate().find(|(_, character)| is_wrong(*character));
    found.map(|(index, character)| format!("{} (character {})", describe_character(character), index + 1))
}

/// Whether this is a typographic quote, an invisible character or a special space, which word processors and web pages
/// substitute for ASCII characters.
fn is_stray(character: char) -> bool {
    matches!(character,
        '\u{a0}' | '\u{ad}' | '\u{2000}'..='\u{200f}' | '\u{2018}'..='\u{201f}' | '\u{2028}'..='\u{202f}' | '\u{feff}')
}

/// Describes a character so that the reader can find it, even if it is invisible.
fn describe_character(character: char) -> String {
    match character {
        '\r' => "a carriage return".into(),
        '\n' => "a newline".into(),
        '\t' => "a tab".into(),
        ' ' => "a space".into(),
        '\u{a0}' => "a no-break space (U+00A0)".into(),
        BYTE_ORDER_MARK => "a byte order mark (U+FEFF)".into(),
        _ if character.is_ascii_graphic() => format!("'{character}'"),
        _ if character.is_control() || character.is_whitespace() || ('\u{200b}'..='\u{200f}').contains(&character) => {
            format!("the invisible character U+{:04X}", u32::from(character))
        }
        _ => format!("'{character}' (U+{:04X})", u32::from(character)),
    }
}

/// Quotes text for an error message, on one line and with limited length. Text that may be a secret is not echoed.
pub fn quoted(text: &str) -> String {
    if can_be_secret(text) {
        return HIDDEN.into();
    }
    let shown: String = text.chars().take(SHOWN_MAX).map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect();
    let rest = if text.chars().nth(SHOWN_MAX).is_some() { "..." } else { "" };
    format!("'{shown}{rest}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_variable<T: FromStr<Err: Display>>(value: &[u8]) -> Result<Option<T>, String> {
        parse_variable("LOCK_X", Some(OsStr::from_bytes(value).to_owned()), text)
    }

    #[test]
    fn an_empty_variable_counts_as_unset() {
        assert_eq!(parse_variable("LOCK_X", None, text::<u64>), Ok(None));
        for empty in ["", " ", "\r", "\"\"", "''", "\u{feff}"] {
            assert_eq!(from_variable::<u64>(empty.as_bytes()), Ok(None), "{empty:?}");
        }
    }

    #[test]
    fn a_variable_is_stripped_of_env_file_wrapping() {
        for value in ["7", "7\r", "7\r\n", " 7 ", "\"7\"", "'7'", "\"7\"\r", "\u{feff}7"] {
            assert_eq!(from_variable(value.as_bytes()), Ok(Some(7)), "{value:?}");
        }
    }

    #[test]
    fn an_error_names_the_variable_and_a_flag_overrides_the_variable() {
        let line = from_variable::<u64>(b"seven").expect_err("not a number");
        assert!(line.starts_with("invalid environment variable LOCK_X: "), "{line}");
        let line = from_variable::<u64>(b"\xe4").expect_err("not text");
        assert!(line.starts_with("invalid environment variable LOCK_X: ") && line.contains("is not UTF-8"), "{line}");
        let refuse = |_: &OsStr| -> Result<u64, String> { panic!("the variable is read") };
        assert_eq!(or_variable(Some(7), "PATH", refuse), Ok(Some(7)));
    }

    #[test]
    fn an_unexpanded_or_still_quoted_path_is_rejected() {
        for (text, expected) in [
            ("", "it is empty"),
            ("~/plumeria", "'~' is not expanded"),
            ("~plumeria/data", "'~' is not expanded"),
            ("$HOME/x", "it contains '$' (character 1), but variables are not expanded"),
            ("/srv/${NAME}/x", "'$' (character 6)"),
            ("\"/srv/x\"", "remove '\"' (character 1)"),
            ("'/srv/x'", "remove ''' (character 1)"),
            ("/srv/x\r", "it ends with a carriage return from a Windows line ending"),
            (" /srv/x", "it begins with a space"),
            ("/srv/\u{201c}x\u{201d}", "remove '\u{201c}' (U+201C) (character 6)"),
            ("file:///srv/x", "it is a URL"),
            ("/srv/a\nb", "remove a newline (character 7)"),
        ] {
            let line = path(OsStr::new(text)).expect_err(text);
            assert!(line.contains(expected) && !line.contains(['\n', '\r']), "wanted: {expected}\n{line}");
        }
        for text in ["/var/lib/plumeria", "data", "../a b/c", "/srv/bob's", "/srv/\u{e4}", "/srv/5$", "/a/b~"] {
            assert_eq!(path(OsStr::new(text)), Ok(PathBuf::from(text)));
        }
        let latin_1 = OsStr::from_bytes(b"/srv/\xe4");
        assert_eq!(path(latin_1), Ok(PathBuf::from(latin_1)));
    }

    #[test]
    fn a_duration_needs_an_unambiguous_unit() {
        for (text, seconds) in [("0", 0), (" 1m ", 60), ("5min", 300), ("1h 30m", 5400), ("1.5h", 5400)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for (text, expected) in [
            ("1M", "m (minutes)"),
            ("2M 3s", "m (minutes)"),
            ("1H", "in lower case"),
            ("30", "the unit is missing"),
            ("-1s", "negative"),
            ("99999999999999999999s", "too long"),
            ("", "expected a number and a unit"),
        ] {
            let line = duration(text).expect_err(text);
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn a_list_is_separated_by_commas_and_may_end_with_one() {
        for list in ["a:1,b:2", "a:1,b:2,", " a:1 , b:2 ,\n", "a:1,\n b:2"] {
            let endpoints: Endpoints = list.parse().expect(list);
            assert_eq!(endpoints.0.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a:1", "b:2"]);
        }
        for (list, expected) in [
            ("", "the list is empty"),
            (",", "the list is empty"),
            ("a:1,,b:2", "item 2 of the list 'a:1,,b:2' is empty"),
            ("a:1;b:2", "';' (character 4)"),
            ("a:1 b:2", "a space (character 4)"),
        ] {
            let line = list.parse::<Endpoints>().expect_err(list);
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn a_file_is_utf_8_unless_its_byte_order_mark_says_otherwise() {
        let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let marked = "\u{feff}a = '\u{e4}'";
        for bytes in [marked.into(), utf_16(marked, u16::to_le_bytes), utf_16(marked, u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok("a = '\u{e4}'"));
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));

        for (bytes, line) in [
            (b"a\nb \xe4".to_vec(), 2),
            (b"\x30\x82\x00\x00".to_vec(), 1),
            (b"\xff\xfea\0\n\0b".to_vec(), 2),
            (utf_16("id = 1", u16::to_le_bytes), 1),
        ] {
            assert_eq!(decode(&bytes), Err(format!("line {line} is not valid text; save the file as UTF-8")));
        }
    }
}
