//! Logging to stderr, as text for people or as one JSON object per line for machines.
//!
//! An event's view, op or session is a field of the event or of an enclosing span. In JSON, fields become keys. Logging
//! never blocks; see [`daemon::output`].

use std::fmt;
use std::io::IsTerminal;
use std::str::FromStr;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};
use wire::input::{self, find_character, quoted};

use crate::Program;
use crate::telemetry::spans::SpanLayer;

/// The default filter: warnings, what a restarted member found in its store, and where the member is serving. It
/// excludes tarpc's spans, because a span per call would cost more than half of the throughput.
pub(crate) const FILTER: &str = "warn,rsm::shell::storage::store=info,rsm_service::serve=info,wire::listener=info";
/// This crate's name in `RUST_LOG`.
const OWN_CRATE: &str = "rsm_service";
/// Crates whose names may appear on their own in `RUST_LOG`, besides the application's.
const CRATES: [&str; 7] = [OWN_CRATE, "rsm", "paxos", "nvm_log", "wire", "tarpc", "rustls"];

/// Format of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// For machines.
    Json,
}

impl LogFormat {
    /// Starts logging to stderr, filtered by `RUST_LOG` or else `default`, and passes spans to `spans`, which has its
    /// own filter. Call it once.
    pub(crate) fn start(self, program: &Program, default: &str, spans: Option<SpanLayer>) {
        daemon::output::start();
        let wanted = input::variable("RUST_LOG");
        let wanted = wanted.map_or_else(|| default.into(), |value| value.to_string_lossy().into_owned());
        let (filter, problem) = match filter(program, &wanted) {
            Ok(filter) => (filter, None),
            Err(problem) => (EnvFilter::new(default), Some(problem)),
        };
        let lines = tracing_subscriber::fmt::layer().with_writer(daemon::output::LogLine::default);
        let lines = match self {
            LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).boxed(),
        };
        // The layers are in a list because a `None` layer would count as interested in every span, which would make
        // tarpc create a span for each call.
        let layers: Vec<SpanLayer> = spans.into_iter().chain([lines.with_filter(filter).boxed()]).collect();
        tracing_subscriber::registry().with(layers).init();
        if let Some(problem) = problem {
            let problem = wire::secret::hide_in(&problem);
            tracing::warn!("ignoring RUST_LOG, because {problem}");
        }
    }
}

impl Program {
    /// Starts logging to stderr as text, for a part of the application that is not a member. `default` applies if
    /// `RUST_LOG` is not set. Call it once. Outside of [`Program::run`], call [`daemon::output::flush`] before the
    /// process exits.
    pub fn start_log(&self, default: &str) {
        LogFormat::Text.start(self, default, None);
    }
}

/// Parses a `RUST_LOG` value, which is a list of directives such as `warn,rsm::core=debug`.
fn filter(program: &Program, text: &str) -> Result<EnvFilter, String> {
    // Trim spaces, because the library misparses directives that are surrounded by them.
    let directives: Vec<&str> = text.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    for directive in &directives {
        check_directive(program, directive)?;
    }

    let mut all = directives.join(",");
    // This directive comes first, so that the user's own directive for this crate overrides it.
    if let Some(level) = own_level(program, &directives) {
        all = format!("{OWN_CRATE}={level},{all}");
    }
    EnvFilter::builder().parse(all).map_err(|error| format!("{} is not a valid filter ({error})", quoted(text)))
}

/// Rejects a wrong separator, a crate with '-' instead of '_', and a mistyped level. The library would treat each of
/// these as a module name, and log only that module.
fn check_directive(program: &Program, directive: &str) -> Result<(), String> {
    // A directive is a level alone, or `MODULE[SPAN]=LEVEL` with optional parts.
    let name = directive.split(['=', '[']).next().unwrap_or_default();
    if let Some(place) = find_character(name, |c| !c.is_alphanumeric() && !"_:-.".contains(c)) {
        return Err(format!("{} contains {place}; separate filters with commas", quoted(directive)));
    }

    let crate_name = name.split("::").next().unwrap_or_default();
    if is_known_crate(program, crate_name) {
        return Ok(());
    }
    let with_underscores = crate_name.replace('-', "_");
    if is_known_crate(program, &with_underscores) {
        return Err(format!("{} is not a module; use {with_underscores}", quoted(crate_name)));
    }

    let stands_alone = name == directive;
    if stands_alone && name.parse::<LevelFilter>().is_err() {
        return Err(format!("{} is not a log level; use off, error, warn, info, debug or trace", quoted(name)));
    }
    Ok(())
}

fn is_known_crate(program: &Program, name: &str) -> bool {
    CRATES.iter().chain(program.crates).any(|known| *known == name)
}

/// Returns the level for this crate, `rsm_service`, which is that of the application's own crate. Without it, a
/// directive for `rsm` would also apply to `rsm_service`, because the library matches names by prefix. Returns `None`
/// if there are no directives.
fn own_level<'a>(program: &Program, directives: &[&'a str]) -> Option<&'a str> {
    if directives.is_empty() {
        return None;
    }
    // The last directive wins. A crate without a level logs everything.
    for &directive in directives.iter().rev() {
        let (name, level) = directive.split_once('=').unwrap_or((directive, "trace"));
        if name == program.crates[0] {
            return Some(level);
        }
    }
    let level_of_all = directives.iter().copied().rfind(|directive| directive.parse::<LevelFilter>().is_ok());
    Some(level_of_all.unwrap_or("off"))
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.to_ascii_lowercase().as_str() {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err(format!("the log format must be text or json, not {}", quoted(name))),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tests::PROGRAM;

    #[test]
    fn a_mistyped_filter_is_refused() {
        for text in [
            "info",
            "WARN",
            FILTER,
            "info,tarpc=warn",
            "info, tarpc=warn",
            "counter::shell",
            "info,",
            "hyper=off",
            "other-target=off",
            "rsm[view{a=1}]=debug",
        ] {
            filter(&PROGRAM, text).expect(text);
        }
        for (text, expected) in [
            ("info;x", "';' (character 5)"),
            ("info rsm=debug", "a space (character 5)"),
            ("wran", "'wran' is not a log level"),
            ("rsm-service=info", "'rsm-service' is not a module; use rsm_service"),
            ("info,rsm=loud", "'info,rsm=loud' is not a valid filter"),
        ] {
            let line = filter(&PROGRAM, text).expect_err(text);
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn the_applications_log_level_applies_to_this_crate() {
        for (text, expected) in [
            ("info,rsm=debug", "rsm_service=info"),
            ("counter=debug,info", "rsm_service=debug"),
            ("rsm=debug", "rsm_service=off"),
            ("counter", "rsm_service=trace"),
            ("info,rsm_service=error", "rsm_service=error"),
        ] {
            let filter = filter(&PROGRAM, text).expect(text).to_string();
            assert!(filter.split(',').any(|directive| directive == expected), "wanted: {expected}\n{filter}");
        }
    }
}
