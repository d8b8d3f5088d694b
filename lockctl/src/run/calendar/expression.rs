//! Cron expressions, as used in crontabs and Kubernetes CronJobs.
//!
//! An expression is only accepted if it is unambiguous. `croner` parses it and searches for matching wall-clock times.
//!
//! For example, cron and Kubernetes disagree on how `*/2` in one day field combines with the other. We don't give
//! `croner` a time zone, because it would drop a run whose skipped hour ends on a day that the schedule does not match.

use croner::Cron;
use croner::parser::CronParser;
use jiff::civil::DateTime;
use lock_client::SCHEDULE_MAX_BYTES;
use wire::input::find_character;

const NICKNAMES: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];
/// Each field's name, its allowed values, and the end of an open range such as `1/2`.
const FIELDS: [(&str, &str, u8); 5] = [
    ("minute", "0-59", 59),
    ("hour", "0-23", 23),
    ("day of the month", "1-31", 31),
    ("month", "1-12 or jan-dec", 12),
    ("day of the week", "0-7 or sun-sat", 6),
];

/// The wall-clock times at which a job starts.
#[derive(Clone, Debug)]
pub(super) struct Expression {
    /// As typed, but with single spaces.
    pub(super) text: String,
    /// Whether neither the minute nor the hour starts with `*`. When the clocks change, cron starts such a job once.
    pub(super) has_fixed_time: bool,
    cron: Cron,
}

impl Expression {
    /// Parses five fields, or a nickname such as `@daily`. Returns the cause and the remedy if the words are not a
    /// valid, unambiguous expression.
    pub(super) fn parse(words: &[&str]) -> Result<Self, String> {
        let text = words.join(" ");
        if text.len() > SCHEDULE_MAX_BYTES {
            return Err(format!("the expression must be at most {SCHEDULE_MAX_BYTES} bytes long"));
        }
        if let Some(found) = find_character(&text, |character| !character.is_ascii()) {
            return Err(format!("an expression cannot contain {found}"));
        }

        let words = match words {
            [first, ..] if first.starts_with('@') => nickname(&text)?.split(' ').collect(),
            _ => words.to_vec(),
        };
        let [minute, hour, day, month, weekday] = words[..] else {
            return Err(format!(
                "expected 5 fields, not {}; use 'MINUTE HOUR DAY MONTH WEEKDAY' in quotes, without seconds, user \
                 or command",
                words.len()
            ));
        };
        let fields = [field(0, minute)?, field(1, hour)?, field(2, day)?, field(3, month)?, field(4, weekday)?];
        let [minute, hour, day, _, weekday] = &fields;

        let parser = CronParser::builder().dom_and_dow(needs_both_days(day, weekday)?).build();
        let cron = parser.parse(&fields.join(" ")).map_err(|error| error.to_string())?;
        let has_fixed_time = !minute.starts_with('*') && !hour.starts_with('*');
        Ok(Expression { text, has_fixed_time, cron })
    }

    /// The first match at or after this whole second.
    pub(super) fn first_from(&self, time: DateTime) -> Option<DateTime> {
        self.cron.find_next_occurrence(&time, true).ok()
    }

    /// The last match before this whole second.
    pub(super) fn last_before(&self, time: DateTime) -> Option<DateTime> {
        self.cron.find_previous_occurrence(&time, false).ok()
    }
}

fn nickname(text: &str) -> Result<&'static str, String> {
    match NICKNAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
        Some((_, expression)) => Ok(expression),
        None if text.starts_with("@every") || text.starts_with("@reboot") => {
            Err("this schedule would start at different times on different hosts; use --once-per instead".to_owned())
        }
        None => Err(format!("expected 5 fields or one of {}", NICKNAMES.map(|(name, _)| name).join(", "))),
    }
}

/// Checks the field at `index` in [`FIELDS`], and rewrites the Kubernetes-only forms `?` and `FIRST/STEP`.
fn field(index: usize, typed: &str) -> Result<String, String> {
    let (name, values, last) = FIELDS[index];
    // `~` and `H` stand for a random or hashed value, which `lockctl` cannot know.
    if typed.contains('~') || typed.starts_with('H') {
        return Err(format!(
            "'{typed}' lets the scheduler pick the {name}, which lockctl cannot predict; use the \
             earliest possible value instead"
        ));
    }

    // For minutes, `5/10` becomes `5-59/10`.
    let close_range = |item: &str| match item.split_once('/') {
        Some((first, step)) if !first.contains(['*', '-']) => format!("{first}-{last}/{step}"),
        _ => item.to_owned(),
    };
    let text = typed.replace('?', "*").split(',').map(close_range).collect::<Vec<_>>().join(",");

    // Parse the field with wildcards in all other positions, so that an error can be attributed to it.
    let mut alone = ["*"; 5];
    alone[index] = &text;
    // `6L` and `6#3` come from Quartz, which numbers the days differently.
    let is_quartz = index == 4 && text.contains(['#', 'L', 'l']);
    if is_quartz || CronParser::new().parse(&alone.join(" ")).is_err() {
        return Err(format!(
            "'{typed}' is not a valid {name}; use * or values in {values}, optionally with lists, ascending ranges and \
             steps"
        ));
    }
    Ok(text)
}

/// Whether a day must match both fields instead of either, which is the case if one of them is a wildcard. cron only
/// looks at the first character, so it counts `*/2` as a wildcard, whereas Kubernetes does not.
fn needs_both_days(day: &str, weekday: &str) -> Result<bool, String> {
    let in_cron = [day, weekday].iter().any(|field| field.starts_with('*'));
    let in_kubernetes = day.split(',').chain(weekday.split(',')).any(|item| matches!(item, "*" | "*/1"));
    if weekday.starts_with('+') {
        return Ok(true);
    }
    if in_cron == in_kubernetes {
        return Ok(in_cron);
    }
    let (both, either) = if in_cron { ("cron", "Kubernetes") } else { ("Kubernetes", "cron") };
    let days = day.replace('*', "1-31");
    let weekdays = weekday.replace('*', "0-6");
    Err(format!(
        "the day fields are ambiguous, because {both} requires both '{day}' and '{weekday}' to match, while {either} \
         requires only one of them. In those fields, use '{day}' and '+{weekday}' for {both}, or '{days}' \
         and '{weekdays}' for {either}"
    ))
}
