//! The arguments of `lockctl history`.

use clap::Args;
use lock_client::history::RECORDS_MAX;

use crate::options::values::{number, short_text};

const HELP: &str = "\
Members record long holds and waits (1 s or more by default), lost locks, forced
releases and job runs. The list includes every record that overlaps the time
range, even if it is still in progress. Cached locks count as held, and '~'
means that the true start may have been earlier. Cluster outages are listed at
the end, regardless of the prefix.

TIME can be 02:00, 3am, now, today, 'yesterday 23:00', 2026-03-01,
'2026-03-01 02:00', 2026-03-01T02:00:00Z, or an age such as 2h or 3d. A date
alone means the start of that day. '--since 02:00' means the most recent 02:00,
and '--until 04:00' the first 04:00 after that. Times are local; set TZ to use
another zone.

Examples:
  lockctl history --since 02:00 --until 04:00 db/schema
  lockctl history --longest-waits --since 7d
  lockctl history --json | jq '.records[] | select(.outcome == \"lost\")'";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct Options {
    /// List only names with this prefix
    #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
    pub(crate) prefix: String,
    /// Treat PREFIX as the whole name
    #[arg(long, requires = "prefix")]
    pub(crate) exact: bool,
    /// Start of the time range [default: 24 hours before its end]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) since: Option<String>,
    /// End of the time range [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) until: Option<String>,
    /// List the longest wait for each name, longest first
    #[arg(long)]
    pub(crate) longest_waits: bool,
    /// Maximum number of records, from 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = number(1..=RECORDS_MAX as u32))]
    pub(crate) limit: u32,
    /// Also show the process, session, fencing token, value and any other blockers
    #[arg(long)]
    pub(crate) wide: bool,
}
