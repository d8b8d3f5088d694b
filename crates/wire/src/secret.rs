//! Keeps secrets out of messages: no message echoes a setting that looks like a secret.
//!
//! People paste a key where its path belongs, or into the wrong variable, and errors end up in logs. `spec/secrets.txt`
//! defines the patterns. They only affect what a message shows, so a false positive costs little.

use std::path::Path;

/// Placeholder for text that a message must not echo.
pub const HIDDEN: &str = "<not shown: it can be a secret>";
/// Substrings that indicate a secret, in lower case.
const MARKERS: [&str; 3] = ["private key-----", "secret_access_key", "password="];
/// Minimum length of a random string: 128 bits in hexadecimal.
const RANDOM_MIN_BYTES: usize = 32;
/// Length of the shortest private key in base64, which is an Ed25519 key.
const KEY_MIN_BYTES: usize = 64;

/// Whether the text looks like a key, a token, a ticket or an address with a password.
pub fn can_be_secret(text: &str) -> bool {
    let lower_case = text.to_ascii_lowercase();
    let has_marker = MARKERS.iter().any(|marker| lower_case.contains(marker));
    let is_hexadecimal_token = text.len() >= RANDOM_MIN_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    has_marker
        || is_hexadecimal_token
        || text.split_ascii_whitespace().any(can_have_password)
        || words(text).any(is_random)
}

/// Whether an address has a part that can contain a password, as in `user:password@host` or `scheme://host?query`.
fn can_have_password(address: &str) -> bool {
    let has_user = address.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    let has_query = address.split_once(":/").is_some_and(|(_, rest)| rest.contains('?'));
    has_user || has_query
}

/// Splits text at every character that is neither a dot nor part of a base64 alphabet.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/=_.-".contains(c))
}

/// Whether a word looks like random bytes in base64, rather than a long name or path.
fn is_random(word: &str) -> bool {
    if word.len() < RANDOM_MIN_BYTES {
        return false;
    }
    // On average, two fifths of base64 characters are upper case. Requiring one fifth leaves room for chance.
    let has_many_capitals = 5 * word.bytes().filter(u8::is_ascii_uppercase).count() >= word.len();
    let has_mixed_case =
        word.as_bytes().windows(2).any(|pair| pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase());
    has_many_capitals && has_mixed_case && !has_file_extension(word)
}

fn has_file_extension(word: &str) -> bool {
    let Some((_, end)) = word.rsplit_once('.') else { return false };
    matches!(end.len(), 1..=5) && end.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the text, or [`HIDDEN`].
pub fn redacted(text: &str) -> &str {
    if can_be_secret(text) { HIDDEN } else { text }
}

/// Hides the parts of a finished message that may be secrets, such as values echoed by a parser. Parts are separated by
/// `: `, `; ` and the quotes around a value. The last word before `: ` is also checked on its own, because it is the
/// path in "cannot read PATH: CAUSE".
pub fn hide_in(message: &str) -> String {
    const QUOTES: [char; 2] = ['\'', '`'];
    let mut result = String::new();
    let mut part = String::new();
    let mut words = message.split_inclusive(' ').peekable();
    while let Some(word) = words.next() {
        part += word;
        let ends_with_separator = word.trim_end_matches([' ', ',']).ends_with([':', ';', '\'', '`']);
        let is_before_quote_or_end = words.peek().is_none_or(|next| next.starts_with(QUOTES));
        if ends_with_separator || is_before_quote_or_end {
            let (text, separator) = part.split_at(part.trim_end_matches([' ', ',', ':', ';']).len());
            let is_path_secret = |path: &str| separator.starts_with(':') && can_be_secret(path);
            match text.rsplit_once(' ') {
                _ if can_be_secret(text.trim_matches(QUOTES)) => result += HIDDEN,
                Some((action, path)) if is_path_secret(path) => result.extend([action, " ", HIDDEN]),
                _ => result += text,
            }
            result += separator;
            part.clear();
        }
    }
    result
}

/// Checks the path of a file that must exist, before a message has a chance to echo it.
///
/// # Errors
/// Fails if there is no such file and the path may be a secret.
pub fn check_file(path: &Path) -> Result<(), &'static str> {
    if can_be_secret(&path.to_string_lossy()) && !path.exists() {
        return Err("there is no such file; pass the path of a file, not its content");
    }
    Ok(())
}

/// Whether this is the text of a key, rather than the path of a file that does not exist yet.
pub(crate) fn is_key(path: &str) -> bool {
    // Base64 can contain slashes. The text counts as a path if its first component exists.
    let top = Path::new(path).ancestors().filter(|part| part.parent().is_some()).last();
    words(path).any(|word| word.len() >= KEY_MIN_BYTES && is_random(word)) && !top.is_some_and(Path::exists)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_in_the_table_are_redacted_from_a_message() {
        let rows = include_str!("../../../spec/secrets.txt").lines().filter_map(|line| line.split_once(' '));
        for (kind, text) in rows.filter(|(kind, _)| *kind != "#") {
            let text = text.replace("<LF>", "\n");
            assert_eq!(can_be_secret(&text), kind == "secret", "{text}");
            let message = format!("invalid value '{text}' for '--key <FILE>': {text}: no such file; see --help");
            let hidden = hide_in(&message);
            assert_eq!(hidden == message, kind == "plain", "{hidden}");
            assert!(hidden.starts_with("invalid value ") && hidden.ends_with(": no such file; see --help"), "{hidden}");
            assert!(hidden.contains(" for '--key <FILE>': ") && !hidden.contains("toast"), "{hidden}");
            let message = format!("cannot read {text}: no such file");
            assert_eq!(hide_in(&message) == message, kind == "plain", "{message}");
        }
    }

    #[test]
    fn a_new_path_with_a_random_name_is_a_key_only_if_its_first_directory_is_missing() {
        let name = "aB".repeat(32);
        assert!(is_key(&name) && is_key(&format!("/{name}/x")));
        assert!(!is_key(&format!("./{name}")) && !is_key(&format!("/dev/{name}")) && !is_key(&name[1..]));
    }
}
