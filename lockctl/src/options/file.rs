//! The per-user and system-wide configuration files, which are TOML with flag names as keys.

use std::path::{Path, PathBuf};
use std::time::Duration;

use toml::de::{DeTable, DeValue};
use wire::input::{self, Endpoints, find_character, line_of, quoted, variable};
use wire::secret::can_be_secret;

use crate::options::values::outage_grace;

/// The system-wide file.
const SYSTEM_FILE: &str = "/etc/plumeria/lockctl.toml";
/// The per-user file, relative to the user's configuration directory.
const USER_FILE: &str = "plumeria/lockctl.toml";
/// Maximum size of a configuration file.
const FILE_MAX_BYTES: u64 = 1 << 20;
/// Characters that word processors substitute for straight quotes, dashes and spaces.
const TYPOGRAPHIC: &str = "\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}\u{2013}\u{a0}\u{200b}\u{feff}";

/// The settings from one source. `None` leaves a setting to the next source.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) endpoints: Option<Endpoints>,
    pub(super) tls_cert: Option<PathBuf>,
    pub(super) tls_key: Option<PathBuf>,
    pub(super) tls_ca: Option<PathBuf>,
    pub(super) tls_cluster: Option<String>,
    pub(super) outage_grace: Option<Duration>,
}

/// The per-user and system-wide files, in that order, if they exist.
pub(super) fn default_files() -> Vec<PathBuf> {
    // The XDG Base Directory Specification says to ignore a relative path.
    let directory = |name| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let user = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
    user.map(|user| user.join(USER_FILE)).into_iter().chain([SYSTEM_FILE.into()]).filter(|file| file.exists()).collect()
}

impl Settings {
    /// Adds the settings from these files. Earlier sources take precedence.
    pub(super) fn or_files(self, files: &[PathBuf]) -> Result<Self, String> {
        files.iter().try_fold(self, |first, file| {
            let text =
                input::read_text(file, FILE_MAX_BYTES).map_err(|problem| format!("{}: {problem}", file.display()))?;
            let next = parse(&text, file.parent().unwrap_or(file));
            let next = next.map_err(|(line, problem)| format!("{}:{line}: {problem}", file.display()))?;
            Ok(Settings {
                endpoints: first.endpoints.or(next.endpoints),
                tls_cert: first.tls_cert.or(next.tls_cert),
                tls_key: first.tls_key.or(next.tls_key),
                tls_ca: first.tls_ca.or(next.tls_ca),
                tls_cluster: first.tls_cluster.or(next.tls_cluster),
                outage_grace: first.outage_grace.or(next.outage_grace),
            })
        })
    }

    /// Stores the value of one key. Paths may be relative to `directory`. Fails if the key is unknown or already set,
    /// or if the value is invalid.
    fn set(&mut self, key: &str, value: &DeValue<'_>, directory: &Path) -> Result<(), String> {
        let text = |value: &DeValue<'_>| {
            value.as_str().map(str::to_owned).ok_or_else(|| format!("the value of {key} must be a string in quotes"))
        };
        let path = || path(&text(value)?, directory);

        // TOML rejects duplicate keys, but `tls_key` and `tls-key` are the same setting. `replace` returns the earlier
        // value in that case.
        let is_repeated = match key.replace('_', "-").as_str() {
            "endpoints" => {
                // Both ["a", "b"] and "a,b" are accepted.
                let items = match value.as_array() {
                    Some(items) => items.iter().map(|item| text(item.get_ref())).collect::<Result<_, _>>()?,
                    None => vec![text(value)?],
                };
                self.endpoints.replace(items.join(",").parse()?).is_some()
            }
            "tls-cert" => self.tls_cert.replace(path()?).is_some(),
            "tls-key" => self.tls_key.replace(path()?).is_some(),
            "tls-ca" => self.tls_ca.replace(path()?).is_some(),
            "tls-cluster" => self.tls_cluster.replace(text(value)?.trim().to_owned()).is_some(),
            "outage-grace" => self.outage_grace.replace(outage_grace(&text(value)?)?).is_some(),
            _ => {
                let known = "endpoints, tls-cert, tls-key, tls-ca, tls-cluster and outage-grace, without a [section]";
                return Err(format!("unknown key {}; the keys are {known}", quoted(key)));
            }
        };
        if is_repeated { Err(format!("{key} is set twice")) } else { Ok(()) }
    }
}

/// Parses a file located in `directory`. Errors include the line number.
fn parse(text: &str, directory: &Path) -> Result<Settings, (usize, String)> {
    // TOML accepts Unix and Windows line endings, but not a lone carriage return.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let table = DeTable::parse(&text).map_err(|error| {
        let number = line_of(text.as_bytes(), error.span().map_or(0, |span| span.start));
        let line = text.lines().nth(number - 1).unwrap_or_default();
        match find_character(line.split('#').next().unwrap_or_default(), |character| TYPOGRAPHIC.contains(character)) {
            Some(found) => {
                (number, format!("the line contains {found}; TOML requires ASCII quotes, dashes and spaces"))
            }
            None => (number, "invalid TOML; specify each setting once, as key = \"text\"".to_owned()),
        }
    })?;
    let mut settings = Settings::default();
    for (key, value) in table.get_ref() {
        let set = settings.set(key.get_ref(), value.get_ref(), directory);
        set.map_err(|problem| (line_of(text.as_bytes(), key.span().start), problem))?;
    }
    Ok(settings)
}

/// Resolves a path given in the file. It can start with `~/`, or be relative to the file's directory.
fn path(text: &str, directory: &Path) -> Result<PathBuf, String> {
    match (text.strip_prefix("~/"), variable("HOME")) {
        (Some(rest), Some(home)) => Ok(Path::new(&home).join(rest)),
        // With the directory prepended, a token would look like part of the path.
        _ if can_be_secret(text) && !directory.join(text).exists() => {
            Err("there is no such file; specify the path of a file, not its contents".into())
        }
        _ => input::path(text.as_ref()).map(|path| directory.join(path)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PLAIN: &str = "endpoints = \"a:1,b:2\"\ntls-cert = \"/etc/me.pem\"\n";

    fn parsed(text: &str) -> Result<Settings, (usize, String)> {
        parse(text, Path::new("/etc"))
    }

    #[test]
    fn common_variations_of_a_config_file_are_accepted() {
        let expected =
            Settings { endpoints: "a:1,b:2".parse().ok(), tls_cert: Some("/etc/me.pem".into()), ..Settings::default() };
        assert_eq!(parsed(PLAIN), Ok(expected));
        for text in [
            PLAIN.replace('\n', "\r\n"),
            PLAIN.replace('\n', "\r"),
            PLAIN.replace('\n', " # note\n\n\t"),
            PLAIN.replace('"', "'"),
            PLAIN.replace("tls-", "tls_"),
            PLAIN.replace("/etc/", ""),
            PLAIN.replace("\"a:1,b:2\"", "[\n  \"a:1\",\n  \" b:2\",\n]"),
        ] {
            assert_eq!(parsed(&text), parsed(PLAIN), "{text}");
        }
    }

    #[test]
    fn an_error_reports_its_line_and_cause() {
        for (line, expected) in [
            ("tls-crt = \"a\"", "unknown key 'tls-crt'; the keys are endpoints"),
            ("[lockctl]", "without a [section]"),
            ("tls-key = /etc/key.pem", "key = \"text\""),
            ("tls-key = 7", "must be a string in quotes"),
            ("tls-key = \u{201c}a\u{201d}", "(U+201C)"),
            ("tls-key = \"$HOME/key\"", "variables are not expanded"),
            ("tls-key = \"\"", "it is empty"),
            ("tls_cert = \"b\"", "set twice"),
            ("outage-grace = \"25h\"", "at most 24h"),
            ("outage-grace = \"10ms\"", "at least 1s"),
        ] {
            let (number, problem) = parsed(&format!("{PLAIN}{line}\n")).expect_err(line);
            assert!(number == 3 && problem.contains(expected), "{line}: {number}: {problem}");
        }
    }

    #[test]
    fn each_setting_comes_from_the_first_source_that_has_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = ["user", "host"].map(|name| dir.path().join(name));
        std::fs::write(&files[0], "tls-cert = '/user'\ntls-key = '/user'").expect("written");
        std::fs::write(&files[1], "tls-cert = '/host'\ntls-key = '/host'\ntls-ca = '/host'").expect("written");
        let all = Settings { tls_cert: Some("/flag".into()), ..Settings::default() }.or_files(&files).expect("valid");
        assert_eq!([all.tls_cert, all.tls_key, all.tls_ca], ["/flag", "/user", "/host"].map(|path| Some(path.into())));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_input_gives_settings_or_an_error_with_a_valid_line_number(
            parts in prop::collection::vec(select(vec!["endpoints", "tls-ca", "=", "\"", "a:1", "[", "]", ",", "\n", "\r", "#", "ö"]), 0..16),
        ) {
            let text = parts.concat();
            let lines = 1..=text.split(['\n', '\r']).count();
            prop_assert!(parsed(&text).err().is_none_or(|(line, _)| lines.contains(&line)));
        }
    }
}
