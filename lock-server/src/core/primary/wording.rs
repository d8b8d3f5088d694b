//! Rewords the text in the machine's replies into the messages that clients show.
//!
//! Members hash their replies, so that text can never change. The primary rewords it here, and clients pass the result
//! on unchanged. A message must keep its phrase from `spec/errors.txt`, and must not contain " is used up" or ": at
//! most ", because version 0.2.0 clients would append a second hint.

use lock_protocol::phrases::QUOTA;

/// The last part of the message for an exceeded quota.
const QUOTA_REACHED: &str =
    " has been reached; run 'lockctl usage' to see what is using it, or raise the quota in the access rules";
const ENTRIES: &str =
    "the cluster can store at most {} lock entries; run 'lockctl usage' to see which clients are using them";

/// Pairs of reply text and message. `{}` stands for a number.
const MESSAGES: [(&str, &str); 14] = [
    ("what all sessions hold, wait for and are answered: at most {}", ENTRIES),
    ("the cluster stores at most {} lock entries", ENTRIES),
    (
        "the cluster stores at most {} reservations",
        "the cluster can store at most {} reservations; run 'lockctl reservations' to find ones that are no longer \
         needed",
    ),
    (
        "marks of the whole cluster: at most {}",
        "the cluster can store at most {} marks (records of job runs); delete the marks of retired jobs with \
         'lockctl delete-mark'",
    ),
    (
        "at most {} sessions",
        "at most {} clients can be connected at a time; retry later, or run 'lockctl usage' to see which have sessions",
    ),
    ("locks of a session: at most {}", "a session can hold at most {} locks; release some, or use several clients"),
    (
        "queues in which a session waits: at most {}",
        "a session can wait for at most {} locks at a time; retry later, or use several clients",
    ),
    (
        "permits that a session holds or waits for: at most {}",
        "a session can hold or wait for at most {} permits; release some, or use several clients",
    ),
    (
        "request numbers above the session's floor: at most {}",
        "a session can have at most {} requests under way; this is a bug in the client, so please report it",
    ),
    (
        "acquires of a session in one lock's queue: at most {}",
        "a session can wait for a lock with at most {} request; this is a bug in the client, so please report it",
    ),
    (
        "at most {} tenures of a session are ended by force and not confirmed",
        "at most {} forced releases of a session can wait for its confirmation",
    ),
    (
        "its holder is dead and not recovered: let a session of its group do that, or say --without-recovery",
        "the holder died and its work has not been recovered; start a client in its recovery group, or pass \
         --without-recovery to free the lock even though that work may be incomplete",
    ),
    (
        "its holder is dead, and its lock delay is not over: wait for the end of it, or say --without-recovery",
        "the holder died, and the lock is freed automatically when the holder's lock delay expires; \
         --without-recovery frees it now, but the holder's last writes may still be in flight",
    ),
    (
        "a session whose death requires a recovery ends by saying that its locks were flushed",
        "the session's group requires recovery: end the session with `end`, which says whether its locks were flushed",
    ),
];

/// Returns the message for a reply's text, or the text itself if it needs no rewording.
pub(crate) fn reword(text: String) -> String {
    if let Some(quota) = text.strip_suffix(" is used up") {
        return format!("{quota}{QUOTA_REACHED}");
    }
    for (pattern, message) in MESSAGES {
        let (before, after) = pattern.split_once("{}").unwrap_or((pattern, ""));
        if let Some(number) = text.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)) {
            return message.replace("{}", number);
        }
    }
    text
}

/// Details of a quota refusal, which a reply carries only as text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExceededQuota<'a> {
    pub(crate) key: &'a str,
    /// Empty for a client without an identity.
    pub(crate) owner: &'a str,
}

impl<'a> ExceededQuota<'a> {
    /// Parses a message from [`reword`]. Returns `None` if it is not about a quota.
    pub(crate) fn parse(message: &'a str) -> Option<Self> {
        let (key, rest) = message.strip_prefix(QUOTA)?.strip_suffix(QUOTA_REACHED)?.split_once(' ')?;
        let owner = rest.split_once(" of the client ").map_or("", |(_, owner)| owner);
        Some(ExceededQuota { key, owner })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::quota_reached;

    #[test]
    fn key_and_owner_can_be_parsed_from_a_quota_message() {
        for owner in ["", "shop", "a of the client b is used up"] {
            let message = reword(quota_reached("lock-entries", 5, owner));
            assert_eq!(ExceededQuota::parse(&message), Some(ExceededQuota { key: "lock-entries", owner }));
        }
        assert_eq!(ExceededQuota::parse("at most 5 sessions"), None);
    }

    #[test]
    fn each_reply_text_has_a_distinct_message_that_old_clients_do_not_reword() {
        for (pattern, message) in MESSAGES {
            let reworded = reword(pattern.replace("{}", "7"));
            assert_eq!(reworded, message.replace("{}", "7"));
            assert!(
                [" is used up", ": at most ", "7 sessions"].iter().all(|old| !reworded.contains(old)),
                "{reworded}"
            );
        }
    }
}
