//! The configuration file, in TOML, with flag names as keys.
//!
//! An error is a one-line message that gives the file, the line number, and what to write instead.

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};
use wire::input::{self, find_character, line_of, or_variable};
use wire::secret::{hide_in, redacted};

use crate::member::wildcard_address_warning;
use crate::options::table::Variables;
use crate::{MemberList, MemberSettings, Program, Setting, SettingsSource, SettingsTable};

/// Maximum size of a configuration file.
const FILE_MAX_BYTES: u64 = 1 << 20;
/// Characters that word processors put in place of straight quotes and spaces.
const TYPOGRAPHIC: &str = "\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}\u{a0}";

impl Program {
    /// Combines flags, environment variables and the configuration file, in that order of precedence. Without `file`,
    /// the application's `CONFIG` variable may specify one. `own` validates the application-specific settings.
    ///
    /// # Errors
    /// Returns a one-line message with the cause and the remedy.
    pub fn resolve<Table: SettingsTable, Own>(
        &self,
        mut table: Table,
        file: Option<PathBuf>,
        own: impl FnOnce(&Table) -> Result<Own, String>,
    ) -> Result<(MemberSettings, Own), String> {
        table.fill(&mut Variables(self))?;
        let file = or_variable(file, &self.variable("CONFIG"), input::path)?;
        if let Some(path) = &file {
            TomlFile::read(self, path)?.fill(&mut table)?;
        }
        table.common().settings(self, || own(&table)).map_err(|line| match file {
            Some(path) => format!("{}: {line}", path.display()),
            None => line,
        })
    }

    /// Reads a TOML file.
    ///
    /// # Errors
    /// Returns a one-line message with the file, the line number and the cause.
    pub fn read_toml<T: DeserializeOwned>(&self, path: &Path) -> Result<T, String> {
        let file = TomlFile::read(self, path)?;
        toml::from_str(&file.text).map_err(|error| file.error(error.span(), error.message()))
    }
}

struct TomlFile<'a> {
    program: &'a Program,
    path: &'a Path,
    text: String,
}

impl<'a> TomlFile<'a> {
    fn read(program: &'a Program, path: &'a Path) -> Result<Self, String> {
        let text =
            input::read_text(path, FILE_MAX_BYTES).map_err(|problem| format!("{}: {problem}", path.display()))?;
        Ok(TomlFile { program, path, text })
    }

    /// Fills in the table's missing settings from this file. Fails if the file has a key that is not in the table.
    fn fill(&self, table: &mut impl SettingsTable) -> Result<(), String> {
        let parsed = DeTable::parse(&self.text).map_err(|error| self.error(error.span(), error.message()))?;
        let mut entries = Entries { file: self, unread: parsed.into_inner(), known_keys: Vec::new() };
        table.fill(&mut entries)?;
        if let Some(key) = entries.unread.keys().min_by_key(|key| key.span().start) {
            let message = format!("unknown setting `{key}`, expected one of `{}`", entries.known_keys.join("`, `"));
            return Err(self.error(Some(key.span()), &message));
        }
        Ok(())
    }

    /// Describes a mistake in this byte range of the text.
    fn error(&self, span: Option<Range<usize>>, message: &str) -> String {
        let number = line_of(self.text.as_bytes(), span.map_or(0, |span| span.start));
        let code = without_strings(self.text.lines().nth(number - 1).unwrap_or_default());
        let problem = match find_character(&code, |c| TYPOGRAPHIC.contains(c)) {
            Some(place) => format!("found {place}, but TOML requires ASCII quotes and spaces"),
            None => {
                let message = message.split_whitespace().collect::<Vec<_>>().join(" ");
                // serde echoes a string of the wrong type in double quotes.
                let message = hide_in(&message).split('"').map(redacted).collect::<Vec<_>>().join("\"");
                in_plain_words(&message)
            }
        };
        format!("{}:{number}: {problem}; correct this line (see {} --help)", self.path.display(), self.program.name)
    }
}

/// Replaces serde's terms in an error message with the manual's.
fn in_plain_words(message: &str) -> String {
    let message =
        message.replace("expected u64", "expected a whole number").replace("expected a sequence", "expected a list");
    let mismatch = message.strip_prefix("invalid type: ").or_else(|| message.strip_prefix("invalid value: "));
    let Some((found, expected)) = mismatch.and_then(|rest| rest.rsplit_once(", expected ")) else {
        return message.replace("unknown field", "unknown setting").replace("unknown variant", "unknown value");
    };
    match found {
        "sequence" => format!("expected {expected}, not a list"),
        "map" => format!("expected {expected}, not a table"),
        _ => format!("expected {expected}, not the {}", found.replacen("floating point", "number", 1)),
    }
}

/// A configuration file's entries, from which a table takes its settings.
struct Entries<'a> {
    file: &'a TomlFile<'a>,
    unread: DeTable<'a>,
    known_keys: Vec<String>,
}

impl SettingsSource for Entries<'_> {
    fn fill<T: Setting>(&mut self, name: &str, setting: &mut Option<T>) -> Result<(), String> {
        let key = name.replace('_', "-");
        let entry = self.unread.remove(key.as_str());
        self.known_keys.push(key);
        let Some(mut value) = entry else { return Ok(()) };

        let span = value.span();
        if T::IS_NUMBER_OR_BOOLEAN
            && let Some(unquoted) = number_or_boolean_in(&self.file.text[span.clone()])
        {
            value = Spanned::new(span.clone(), unquoted);
        }
        // The value must be valid even if a flag or a variable overrides it.
        let value = T::from_file(ValueDeserializer::from(value));
        setting.get_or_insert(value.map_err(|error| self.file.error(Some(span), error.message()))?);
        Ok(())
    }
}

impl MemberSettings {
    /// Returns a multi-line description of the member that these settings start.
    pub fn describe(&self) -> String {
        let MemberSettings { node, listen, listen_anywhere, metrics_listen, .. } = self;
        let members = MemberList(node.members.clone());
        let callers = match (&node.tls, listen_anywhere) {
            (Some(_), _) => ", with TLS",
            (None, true) => ", open to all hosts without TLS",
            (None, false) => ", local connections only",
        };
        let metrics = metrics_listen.as_ref().map_or_else(|| "off".into(), ToString::to_string);
        let log_mib = node.ring_bytes >> 20;
        let volatile = if node.allow_volatile { " (RAM disk permitted by allow-volatile)" } else { "" };
        let warning =
            wildcard_address_warning(&node.members).map(|line| format!("warning     {line}\n")).unwrap_or_default();
        format!(
            "ok: member {} of cluster '{}'\nmembers     {members}\nlisten      {listen}{callers}\n\
             metrics     {metrics}\ndata-dir    {}{volatile}\ndurability  {}, with a log of {log_mib} MiB\n{warning}",
            node.member,
            node.cluster,
            node.data_dir.display(),
            node.durability,
        )
    }
}

/// Parses a TOML string, such as `"1"` or `'true'`, as if it had no quotes.
fn number_or_boolean_in(string: &str) -> Option<DeValue<'_>> {
    let value = DeValue::parse(string.trim_matches(['"', '\''])).ok()?.into_inner();
    matches!(value, DeValue::Integer(_) | DeValue::Boolean(_)).then_some(value)
}

/// Returns a TOML line without its comment, and with its strings blanked out so that all other characters keep their
/// positions.
fn without_strings(line: &str) -> String {
    let mut code = String::new();
    let mut open_quote = None;
    for character in line.chars() {
        if let Some(quote) = open_quote {
            code.push(' ');
            if character == quote {
                open_quote = None;
            }
            continue;
        }
        match character {
            '#' => break,
            '"' | '\'' => open_quote = Some(character),
            _ => {}
        }
        code.push(character);
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tests::{PROGRAM, flags};

    const PLAIN: &str = "id = 2\ncluster = \"1=a:1,2=b:2\"\ndata-dir = \"/\"\n";

    fn with_file(arguments: &[&str], text: &[u8]) -> Result<MemberSettings, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("counter.toml");
        std::fs::write(&path, text).expect("written");
        PROGRAM.resolve(flags(arguments).expect("flags"), Some(path), |_| Ok(())).map(|(settings, ())| settings)
    }

    #[test]
    fn flags_take_precedence_over_the_file() {
        let text = format!("{PLAIN}log-mib = 8\nallow-volatile = true\nname = \"file\"\n");
        let from_file = with_file(&[], text.as_bytes()).expect("right");
        assert_eq!((from_file.node.ring_bytes, from_file.node.allow_volatile), (8 << 20, true));
        let arguments = ["--id", "1", "--log-mib", "16", "--allow-volatile=false"];
        let mixed = with_file(&arguments, text.as_bytes()).expect("right");
        assert_eq!((mixed.node.member, mixed.node.ring_bytes), (rsm::MemberId(1), 16 << 20));
        assert_eq!((mixed.node.cluster.as_str(), mixed.node.allow_volatile), ("file", false));
        assert_eq!(mixed.listen.to_string(), "a:1");
    }

    #[test]
    fn a_wrong_value_in_the_file_is_an_error_although_a_flag_overrides_it() {
        let line = with_file(&["--log-mib", "16"], format!("{PLAIN}log-mib = 3").as_bytes()).expect_err("refused");
        assert!(line.contains("counter.toml:4: log-mib must be"), "{line}");
    }

    #[test]
    fn a_config_file_error_is_one_line_with_its_location_and_cause() {
        let plain = |rest: &str| format!("{PLAIN}{rest}").into_bytes();
        for (text, expected) in [
            (plain("lunch = 1"), "counter.toml:4: unknown setting `lunch`, expected one of `id`, `cluster`"),
            (plain("log-mib = \"8M\""), "counter.toml:4: expected a whole number, not the string \"8M\""),
            (plain("log-mib = \"3\""), "counter.toml:4: log-mib must be"),
            (plain("log-mib = 3"), "counter.toml:4: log-mib must be from 4 to 65536, not 3"),
            (plain("access-rules = \"r\""), "counter.toml:4: unknown setting `access-rules`"),
            (plain("auto-init = \"yes\""), "counter.toml:4: expected a boolean, not the string \"yes\""),
            (plain("log-mib ="), "counter.toml:4: "),
            (plain("id = 3"), "counter.toml:4: duplicate key"),
            (plain("durability = \"rong\""), "counter.toml:4: 'rong' is "),
            (plain("\nlisten = \"here\""), "counter.toml:5: 'here' is not an address"),
            (plain("allow-volatile = 1"), "counter.toml:4: expected a boolean, not the integer `1`"),
            (plain("config = \"other\""), "counter.toml:4: unknown setting `config`"),
            (
                b"id = 1\ncluster = \"1\"\n".to_vec(),
                "counter.toml:2: '1' is not a valid member entry; use ID=HOST:PORT",
            ),
            (b"id = 1\n".to_vec(), "counter.toml: the setting 'cluster' is missing"),
            (b"id = -1\n".to_vec(), "counter.toml:1: expected a whole number, not the integer `-1`"),
            (plain("[table]\n"), "counter.toml:4: unknown setting `table`"),
            (b"id = 9\nname = \"\xe4\"".to_vec(), "counter.toml: line 2 is not valid text; save the file as UTF-8"),
            (vec![b'#'; FILE_MAX_BYTES as usize + 1], "the file is larger than"),
            (plain("nome = \"\u{201c}a\u{201d}\""), "counter.toml:4: unknown setting `nome`"),
            (plain("name = \u{201c}a\u{201d}"), "counter.toml:4: found '\u{201c}' (U+201C) (character 8)"),
            (
                b"data-dir = \"~/plumeria\"\n".to_vec(),
                "counter.toml:1: '~/plumeria' is not a path: '~' is not expanded",
            ),
            (b"data-dir = \"$HOME/x\"\n".to_vec(), "but variables are not expanded"),
            (b"data-dir = \"\"\n".to_vec(), "counter.toml:1: '' is not a path: it is empty"),
            (b"data-dir = '\"/srv/x\"'\n".to_vec(), "remove '\"' (character 1)"),
            (b"data-dir = \"/srv/x\\r\"\n".to_vec(), "it ends with a carriage return from a Windows line ending"),
        ] {
            let line = with_file(&[], &text).expect_err("refused");
            assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn the_description_of_a_file_names_the_members_and_the_durability() {
        let settings = with_file(&[], format!("{PLAIN}durability = \"full-ss\"").as_bytes()).expect("right");
        let text = settings.describe();
        for expected in ["ok: member 2 of cluster 'numbers'", "1=a:1,2=b:2", "full-ss", "b:2", "64 MiB"] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains("warning"), "{text}");
        let everywhere = format!("{PLAIN}insecure-listen-anywhere = true").replace("2=b:2", "2=0.0.0.0:2");
        let text = with_file(&[], everywhere.as_bytes()).expect("right").describe();
        assert!(
            text.contains("warning     other hosts cannot connect to 0.0.0.0:2; put the real address of member 2"),
            "{text}"
        );
    }

    #[test]
    fn an_unambiguous_value_is_accepted_in_quotes_and_in_uppercase() {
        let text = PLAIN.replace("id = 2", "id = \"2\"")
            + "log-mib = '8'\nallow-volatile = \"true\"\nname = \"7\"\ndurability = \"Full-SS\"\nlog-format = \"JSON\"";
        let node = with_file(&[], text.as_bytes()).expect("right").node;
        assert_eq!((node.member, node.ring_bytes, node.allow_volatile), (rsm::MemberId(2), 8 << 20, true));
        assert_eq!((node.cluster.as_str(), node.durability.to_string().as_str()), ("7", "full-ss"));
    }

    #[test]
    fn a_file_from_windows_is_read_in_utf_16_and_in_utf_8() {
        let text = format!("\u{feff}{}", PLAIN.replace('\n', "\r\n"));
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            assert_eq!(with_file(&[], &bytes).expect("right").node.member, rsm::MemberId(2));
        }
    }
}
