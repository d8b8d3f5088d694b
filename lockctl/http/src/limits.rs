//! Plain wording for the lock table's replies about quotas and limits.
//!
//! Those replies are part of the hashed state, so their text can never change on the wire. Classify a reply first,
//! and reword it only for display.

const SEE_USAGE: &str = "run 'lockctl usage' to see which clients are using them";

/// The text before and after the number in a reply, and the message to show instead, in which `{}` is the number.
const LIMITS: [(&str, &str, &str); 5] = [
    ("locks of a session: at most ", "", "a session can hold at most {} locks; spread them over several sessions"),
    (
        "queues in which a session waits: at most ",
        "",
        "a session can wait for at most {} locks at a time; spread the requests over several sessions",
    ),
    (
        "permits that a session holds or waits for: at most ",
        "",
        "a session can hold or wait for at most {} permits; spread them over several sessions",
    ),
    (
        "marks of the whole cluster: at most ",
        "",
        "the cluster has reached its limit of {} marks (records of job runs); delete the marks of retired jobs with \
         'lockctl delete-mark'",
    ),
    (
        "the cluster stores at most ",
        " reservations",
        "the cluster has reached its limit of {} reservations; run 'lockctl reservations' to find ones that are no \
         longer needed",
    ),
];

/// The text before and after the number in the two replies about the cluster's lock entries.
const ENTRIES: [(&str, &str); 2] =
    [("lock entries of the whole cluster: at most ", ""), ("the cluster stores at most ", " lock entries")];

/// Rewords a message that ends with a reply about a quota or limit, and adds a remedy. Returns `None` for any other
/// message.
#[must_use]
pub fn explain_limit(message: &str) -> Option<String> {
    let (context, explanation) = quota(message).or_else(|| limit(message))?;
    Some(format!("{}{explanation}", context.trim_end_matches("limit reached: ")))
}

/// Returns the text before a reply about a quota, and the explanation of that reply.
fn quota(message: &str) -> Option<(&str, String)> {
    let (context, reply) = message.strip_suffix(" is used up")?.split_once("the quota ")?;
    let (setting, owner) = reply.split_once(" of ")?;
    let client = owner.strip_prefix("the client ").map_or_else(|| owner.to_owned(), |name| format!("client '{name}'"));
    let remedy = "run 'lockctl usage' to see what is using it, or raise the quota in the access rules";
    Some((context, format!("{client} has reached its quota ({setting}); {remedy}")))
}

/// Returns the text before a reply about a limit, and the explanation of that reply.
fn limit(message: &str) -> Option<(&str, String)> {
    if let Some((context, most)) = ENTRIES.iter().find_map(|(before, after)| number(message, before, after)) {
        return Some((context, format!("the cluster has reached its limit of {most} lock entries; {SEE_USAGE}")));
    }
    LIMITS.iter().find_map(|(before, after, explanation)| {
        let (context, most) = number(message, before, after)?;
        Some((context, explanation.replace("{}", &most.to_string())))
    })
}

/// If `message` ends with `before`, a number and `after`, returns the text that precedes them, and the number.
fn number<'a>(message: &'a str, before: &str, after: &str) -> Option<(&'a str, u64)> {
    let (context, digits) = message.strip_suffix(after)?.rsplit_once(before)?;
    Some((context, digits.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_about_limits_are_reworded_once() {
        for (reply, start) in [
            (
                "a:1: the quota sessions = 2 of the client b is used up",
                "a:1: client 'b' has reached its quota (sessions",
            ),
            (
                "limit reached: the quota marks = 0 of this client is used up",
                "this client has reached its quota (marks",
            ),
            ("limit reached: locks of a session: at most 9", "a session can hold at most 9 locks; "),
            ("the cluster stores at most 6 reservations", "the cluster has reached its limit of 6 reservations; "),
            ("the cluster stores at most 7 lock entries", "the cluster has reached its limit of 7 lock entries; "),
        ] {
            let explained = explain_limit(reply).expect("a reply about a limit");
            assert!(explained.starts_with(start), "{explained}");
            assert_eq!(explain_limit(&explained), None);
        }
    }
}
