//! The log on stderr: lines for people, or one JSON object per line for machines.
//!
//! The view, the op or the session of an event is a field of the event or of a span around it. In
//! JSON, fields are keys. Logging never blocks; see [`daemon::output`].

use std::fmt;
use std::io::IsTerminal;
use std::str::FromStr;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};
use wire::input::{self, find_character, quoted};

use crate::Program;
use crate::telemetry::spans::{SpanLayer, warn_about_numbers};

/// Default filter: warnings, and where the member serves. It leaves out the spans of tarpc, because
/// one span for each call would cost more than half of the throughput.
pub(crate) const FILTER: &str = "warn,rsm_service::serve=info";
/// This crate, as `RUST_LOG` names it.
const OWN_CRATE: &str = "rsm_service";
/// Crates whose names may stand alone in `RUST_LOG`, beside those of the program.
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
    /// Starts logging to stderr with the filter of `RUST_LOG` or else `default`, and passes spans
    /// to `spans`, which has its own filter. Call it once.
    pub(crate) fn start(self, program: &Program, default: &str, spans: Option<SpanLayer>) {
        daemon::output::start();
        let wanted = input::variable("RUST_LOG");
        let wanted = wanted.map_or_else(|| default.into(), |value| value.to_string_lossy().into_owned());
        let (filter, problem) = match filter(program, &wanted) {
            Ok(filter) => (filter, None),
            Err(problem) => (EnvFilter::new(default), Some(problem)),
        };
        let sends_spans = spans.is_some();
        let lines = tracing_subscriber::fmt::layer().with_writer(daemon::output::LogLine::default);
        let lines = match self {
            LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).boxed(),
        };
        // The layers are in a list, because a layer that is `None` would count as one that wants
        // every span. Then tarpc would make a span for each call.
        let layers: Vec<SpanLayer> = spans.into_iter().chain([lines.with_filter(filter).boxed()]).collect();
        tracing_subscriber::registry().with(layers).init();
        if let Some(problem) = problem {
            let problem = wire::secret::hide_in(&problem);
            tracing::warn!("the variable RUST_LOG: {problem}; using {default}");
        }
        if sends_spans {
            warn_about_numbers();
        }
    }
}

impl Program {
    /// Starts logging to stderr as text, for a part of the program that is not a member. `default`
    /// applies if the variable `RUST_LOG` is not set. Call it once. Outside of [`Program::run`], call
    /// [`daemon::output::flush`] before the process exits.
    pub fn start_log(&self, default: &str) {
        LogFormat::Text.start(self, default, None);
    }
}

/// Parses a filter. A mistyped level is refused, because the library would treat it as the name of
/// a module and log only that module.
fn filter(program: &Program, text: &str) -> Result<EnvFilter, String> {
    // Spaces are removed, because the library parses directives with spaces around them wrongly.
    let directives: Vec<&str> = text.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    for &directive in &directives {
        let name = directive.split(['=', '[']).next().unwrap_or_default();
        if let Some(place) = find_character(name, |c| !c.is_alphanumeric() && !"_:-.".contains(c)) {
            return Err(format!("{} has {place}; separate filters with commas", quoted(directive)));
        }
        let crate_name = name.split("::").next().unwrap_or_default();
        let is_crate = |name: &str| CRATES.iter().chain(program.crates).any(|other| *other == name);
        let is_module = is_crate(crate_name);
        if !is_module && is_crate(&crate_name.replace('-', "_")) {
            return Err(format!("{} is not a module; write {}", quoted(crate_name), crate_name.replace('-', "_")));
        }
        if name == directive && name.parse::<LevelFilter>().is_err() && !is_module {
            return Err(format!("{} is not a level; write off, error, warn, info, debug or trace", quoted(name)));
        }
    }
    let own = own_level(program, &directives).map(|level| format!("{OWN_CRATE}={level}"));
    let all: Vec<&str> = own.as_deref().into_iter().chain(directives).collect();
    EnvFilter::builder().parse(all.join(",")).map_err(|error| format!("{}: {error}", quoted(text)))
}

/// Returns the level for this crate, `rsm_service`. It is the level of the program's own crate.
/// Without it, a directive for `rsm` would also apply to `rsm_service`, because the library
/// compares only the beginnings of names. Returns `None` if there are no directives.
fn own_level<'a>(program: &Program, directives: &[&'a str]) -> Option<&'a str> {
    let of_program = |directive: &&'a str| match directive.split_once('=') {
        Some((name, level)) => (name == program.crates[0]).then_some(level),
        None => (*directive == program.crates[0]).then_some("trace"),
    };
    let of_all = |directive: &&&str| directive.parse::<LevelFilter>().is_ok();
    let level = directives.iter().rev().find_map(of_program);
    level.or_else(|| directives.iter().rev().find(of_all).copied()).or((!directives.is_empty()).then_some("off"))
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.to_ascii_lowercase().as_str() {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err(format!("{} is not a log format; write text or json", quoted(name))),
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
            ("wran", "'wran' is not a level"),
            ("rsm-service=info", "'rsm-service' is not a module; write rsm_service"),
            ("info,rsm=loud", "'info,rsm=loud': "),
        ] {
            let line = filter(&PROGRAM, text).expect_err(text);
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn the_level_of_the_program_applies_to_this_crate() {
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
