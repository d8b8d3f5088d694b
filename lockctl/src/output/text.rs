//! Text from other clients and members, made safe and unambiguous for a terminal.

use std::fmt::Write;
use std::time::{Duration, UNIX_EPOCH};

use lock_client::LockValue;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};
use wire::readable;

/// Replaces the end of a string that does not fit.
const ELLIPSIS: char = '…';

/// Number of terminal columns that `text` takes up.
pub(crate) fn width(text: &str) -> usize {
    text.width()
}

/// Whether a character would control the terminal, reorder other text, or be invisible.
fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Converts text to a single line without unprintable characters.
pub(crate) fn one_line(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let plain = |character| if is_unprintable(character) { ' ' } else { character };
    lines.join(" ").chars().map(plain).collect::<String>().trim().to_owned()
}

/// Formats a lock name for display, quoting it if spaces, quotes or invisible characters would be misleading.
pub(crate) fn lock_name(name: &str) -> String {
    let misleads = |character: char| {
        character.is_whitespace() || is_unprintable(character) || matches!(character, '\'' | '"' | '`')
    };
    if name.is_empty() || name.contains(misleads) { quoted(name) } else { name.to_owned() }
}

/// Formats a lock name as one word to paste into a shell, with `--` before it if it looks like an option.
pub(crate) fn shell_argument(name: &str) -> String {
    let word = shell_word(name);
    if name.starts_with('-') { format!("-- {word}") } else { word }
}

/// Returns `text` as one shell word, quoted if necessary.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/_.:@%+=,-".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { quoted(text) }
}

/// Whether a reader could not see the character, or could not distinguish it from a plain space.
fn is_invisible(character: char) -> bool {
    is_unprintable(character) || (character.is_whitespace() && character != ' ')
}

/// Returns `text` in the simplest shell quoting that shows all of it: 'a b', "it's", or $'...' with escapes.
pub(crate) fn quoted(text: &str) -> String {
    if text.contains(is_invisible) {
        return quoted_with_escapes(text);
    }
    if !text.contains('\'') {
        return format!("'{text}'");
    }
    // A shell interprets these characters inside double quotes.
    if text.contains(['"', '$', '`', '\\', '!']) {
        return quoted_with_escapes(text);
    }
    format!("\"{text}\"")
}

/// Returns `text` as $'...', with each invisible character as its hexadecimal code.
fn quoted_with_escapes(text: &str) -> String {
    let mut quoted = "$'".to_owned();
    for character in text.chars() {
        match character {
            '\'' | '\\' => quoted.extend(['\\', character]),
            _ if is_invisible(character) => {
                let number = u32::from(character);
                let written = match number {
                    0..=0x7f => write!(quoted, "\\x{number:02x}"),
                    0x80..=0xffff => write!(quoted, "\\u{number:04x}"),
                    _ => write!(quoted, "\\U{number:08x}"),
                };
                debug_assert!(written.is_ok(), "a String takes all");
            }
            _ => quoted.push(character),
        }
    }
    quoted.push('\'');
    quoted
}

/// Truncates `text` to at most `columns` columns, ending with an ellipsis.
pub(crate) fn truncate(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let mut left = columns.saturating_sub(1);
    let fits = |character: &char| {
        let columns = character.width().unwrap_or(0);
        let fits = columns <= left;
        left = left.saturating_sub(columns);
        fits
    };
    text.chars().take_while(fits).chain([ELLIPSIS]).collect()
}

/// Word-wraps each line of `text` to at most `columns` columns, indenting the continuation lines.
pub(crate) fn wrap(text: &str, columns: usize) -> String {
    const INDENT: &str = "  ";
    let mut wrapped = String::new();
    for line in text.lines() {
        let mut used = 0;
        for word in line.split(' ') {
            if used > 0 && used + 1 + width(word) > columns {
                wrapped.push('\n');
                wrapped.push_str(INDENT);
                used = INDENT.len();
            } else if used > 0 {
                wrapped.push(' ');
                used += 1;
            }
            wrapped.push_str(word);
            used += width(word);
        }
        wrapped.push('\n');
    }
    wrapped
}

/// "indexer-7 (host db1, pid 42)".
pub(crate) fn process(client: &str, host: &str, pid: u32) -> String {
    one_line(&format!("{client} (host {host}, pid {pid})"))
}

/// A suffix such as ", value 'migration'" for a holder's description, or nothing. A long value is truncated.
pub(crate) fn with_value(value: Option<&LockValue>) -> String {
    const COLUMNS_MAX: usize = 200;
    value.map(|value| format!(", value {}", quoted(&truncate(value.as_str(), COLUMNS_MAX)))).unwrap_or_default()
}

/// "indexer-7 on db1", or only the client's name if it contains the host.
pub(crate) fn client_on_host(client: &str, host: &str) -> String {
    if client.contains(host) { client.to_owned() } else { format!("{client} on {host}") }
}

/// "2026-03-01T14:00:00Z" for a time in ms since 1970.
pub(crate) fn utc(milliseconds: u64) -> String {
    /// The end of the year 9999. RFC 3339 has no later times.
    const RFC3339_MAX_S: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs((milliseconds / 1000).min(RFC3339_MAX_S)))
        .to_string()
}

/// A duration in a sentence, such as "2 min 30 s".
pub(crate) fn readable_ms(milliseconds: u64) -> String {
    readable(Duration::from_millis(milliseconds))
}

/// A duration in a table: "340 ms", "12.4 s", "7m 5s", "3h 20m", "2d 4h".
pub(crate) fn age(milliseconds: u64) -> String {
    let seconds = milliseconds / 1000;
    match seconds {
        0 => format!("{milliseconds} ms"),
        1..60 => format!("{seconds}.{} s", milliseconds % 1000 / 100),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h {}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// "1 lock", "2 locks".
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_timestamp_that_a_client_can_send_is_formatted() {
        assert_eq!([utc(86_400_999), utc(u64::MAX)], ["1970-01-02T00:00:00Z", "9999-12-31T23:59:59Z"]);
    }

    #[test]
    fn a_line_cannot_control_the_terminal_or_split_in_two() {
        assert_eq!(one_line("a\nb \u{1b}[2Jc\r"), "a b  [2Jc");
        assert_eq!(one_line("a\u{9b}31m\u{202e}b"), "a 31m b");
        assert_eq!(one_line("two  blanks stay"), "two  blanks stay");
    }

    #[test]
    fn a_lock_name_is_shown_as_it_is_unless_it_would_mislead() {
        for plain in ["orders/42", "a*b", "倉庫/注文", "zo\u{308}e", "-x", "a:b"] {
            assert_eq!(lock_name(plain), plain);
        }
        for (name, shown) in [
            ("a  b", "'a  b'"),
            (" a", "' a'"),
            ("it's", "\"it's\""),
            ("\"a\"", "'\"a\"'"),
            ("it's $5", "$'it\\'s $5'"),
            ("a\u{a0}b", "$'a\\u00a0b'"),
            ("a\u{202e}b\\", "$'a\\u202eb\\\\'"),
            ("a\u{1b}[31m", "$'a\\x1b[31m'"),
            ("a\u{e0041}", "$'a\\U000e0041'"),
        ] {
            assert_eq!(lock_name(name), shown);
        }
    }

    #[test]
    fn a_name_in_a_suggested_command_is_one_word_for_the_shell() {
        for (name, word) in [("a/b", "a/b"), ("a;b", "'a;b'"), ("$HOME", "'$HOME'"), ("-x", "-- -x"), ("ö", "ö")] {
            assert_eq!(shell_argument(name), word);
        }
    }

    #[test]
    fn text_is_truncated_and_wrapped_by_display_width() {
        assert_eq!((truncate("倉庫注文", 8).as_str(), truncate("倉庫注文", 6).as_str()), ("倉庫注文", "倉庫…"));
        assert_eq!(wrap("one two three\nfour", 9), "one two\n  three\nfour\n");
        assert_eq!(wrap("a-very-long-word b", 5), "a-very-long-word\n  b\n");
    }

    #[test]
    fn an_age_is_shown_with_at_most_two_units() {
        let ages = [0, 999, 1000, 12_450, 61_000, 3_599_999, 7_260_000, 90_000_000].map(age);
        assert_eq!(ages, ["0 ms", "999 ms", "1.0 s", "12.4 s", "1m 1s", "59m 59s", "2h 1m", "1d 1h"]);
    }
}
