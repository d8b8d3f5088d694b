//! What `lockctl watch` prints.

use std::fmt::Write;

use lock_client::{
    FencingToken, Holder, LockChange, LockEvent, LockName, LockValue, Mode, SessionId, Waiter, WatchEvent, WatchedState,
};
use serde::Serialize;

use crate::commands::lock_json::LockJson;
use crate::output::text::{lock_name, one_line, quoted};

/// Formats the event as a single-line JSON object. Scripts rely on these keys being stable.
pub(crate) fn event_json(event: &WatchEvent, time: Option<&str>) -> Result<String, serde_json::Error> {
    match event {
        WatchEvent::State(state) => {
            let locks = state.locks.values().map(LockJson::from).collect();
            timestamped_json("state", StateJson { op: state.op, locks }, time)
        }
        WatchEvent::Change(LockEvent { op, name, change }) => {
            let json = |event, details| timestamped_json(event, ChangeJson { op: *op, name, details }, time);
            match change {
                LockChange::Granted(Holder { session, client, host, pid, mode, token, .. }) => {
                    json("granted", Details::session(session).with_client(client, host, *pid, *mode).with_token(token))
                }
                LockChange::Downgraded { session, token } => {
                    json("downgraded", Details::session(session).with_token(token))
                }
                LockChange::Published { session, token, value } => {
                    json("value", Details { value: Some(value), ..Details::session(session).with_token(token) })
                }
                LockChange::Released { session, token } => {
                    json("released", Details::session(session).with_token(token))
                }
                LockChange::Lost { session, token } => json("lost", Details::session(session).with_token(token)),
                LockChange::Waiting(Waiter { session, client, host, pid, mode, .. }) => {
                    json("waiting", Details::session(session).with_client(client, host, *pid, *mode))
                }
                LockChange::Left { session } => json("left", Details::session(session)),
            }
        }
        WatchEvent::Silent => timestamped_json("silent", (), time),
        WatchEvent::Resumed => timestamped_json("resumed", (), time),
        _ => timestamped_json("unknown", (), time),
    }
}

pub(super) fn timestamped_json(
    event: &'static str,
    content: impl Serialize,
    time: Option<&str>,
) -> Result<String, serde_json::Error> {
    serde_json::to_string(&EventJson { event, content, time })
}

#[derive(Serialize)]
struct EventJson<'a, C> {
    event: &'static str,
    #[serde(flatten)]
    content: C,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<&'a str>,
}

#[derive(Serialize)]
struct StateJson<'a> {
    op: u64,
    locks: Vec<LockJson<'a>>,
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    op: u64,
    name: &'a LockName,
    #[serde(flatten)]
    details: Details<'a>,
}

#[derive(Serialize)]
struct Details<'a> {
    session: SessionId,
    #[serde(flatten)]
    client: Option<ClientJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<FencingToken>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a LockValue>,
}

#[derive(Serialize)]
struct ClientJson<'a> {
    client: &'a str,
    host: &'a str,
    pid: u32,
    mode: Mode,
}

impl<'a> Details<'a> {
    fn session(session: &SessionId) -> Self {
        Details { session: *session, client: None, token: None, value: None }
    }

    fn with_client(self, client: &'a str, host: &'a str, pid: u32, mode: Mode) -> Self {
        Details { client: Some(ClientJson { client, host, pid, mode }), ..self }
    }

    fn with_token(self, token: &FencingToken) -> Self {
        Details { token: Some(*token), ..self }
    }
}

/// Formats the event as human-readable lines.
pub(crate) fn event_text(event: &WatchEvent) -> String {
    match event {
        WatchEvent::State(state) => state_text(state),
        WatchEvent::Change(LockEvent { op, name, change }) => {
            let (event, details) = match change {
                LockChange::Granted(holder) => ("granted", holder_text(holder)),
                LockChange::Downgraded { session, .. } => ("downgraded", format!("session {session}, now shared")),
                LockChange::Published { session, value, .. } => {
                    ("value", format!("{} of session {session}", quoted(value.as_str())))
                }
                LockChange::Released { session, .. } => ("released", format!("session {session}")),
                LockChange::Lost { session, .. } => ("lost", format!("session {session}")),
                LockChange::Waiting(waiter) => ("waiting", waiter_text(waiter)),
                LockChange::Left { session } => ("left", format!("session {session}")),
            };
            line(*op, event, name.as_str(), &details)
        }
        WatchEvent::Silent => "silent: the cluster is not responding, so the locks may have changed\n".to_owned(),
        WatchEvent::Resumed => "resumed: the cluster is responding again\n".to_owned(),
        _ => String::new(),
    }
}

fn state_text(state: &WatchedState) -> String {
    let locks = state.locks.len();
    let mut text =
        format!("current state: {locks} {} (log position {})\n", if locks == 1 { "lock" } else { "locks" }, state.op);
    for lock in state.locks.values() {
        let name = lock.name.as_str();
        for held in &lock.holders {
            text += &line(state.op, "holds", name, &holder_text(&held.holder));
            if let Some(value) = &held.value {
                let details = format!("{} of session {}", quoted(value.as_str()), held.holder.session);
                text += &line(state.op, "value", name, &details);
            }
        }
        for waiter in &lock.waiters {
            text += &line(state.op, "waiting", name, &waiter_text(waiter));
        }
    }
    text
}

pub(super) fn line(op: u64, event: &str, name: &str, details: &str) -> String {
    let mut line = String::new();
    let written = writeln!(line, "{op:>8}  {event:<10}  {}  {details}", lock_name(name));
    debug_assert!(written.is_ok(), "a String takes all");
    line
}

fn holder_text(holder: &Holder) -> String {
    format!("{}, token {}", session_text(holder.mode, &holder.client, holder.session), holder.token)
}

fn waiter_text(waiter: &Waiter) -> String {
    session_text(waiter.mode, &waiter.client, waiter.session)
}

fn session_text(mode: Mode, client: &str, session: SessionId) -> String {
    format!("{mode}, {}, session {session}", one_line(client))
}

#[cfg(test)]
mod tests {
    use lock_client::WatchedLock;

    use super::*;
    use crate::cluster::lock_pages::examples::{entry, holder, waiter};

    fn change(change: LockChange) -> WatchEvent {
        WatchEvent::Change(LockEvent { op: 12, name: LockName::new("a b").expect("a name"), change })
    }

    #[test]
    fn each_event_is_one_json_object_with_the_documented_keys() {
        let json = |event: &WatchEvent| event_json(event, None).expect("plain data");
        let mut state = WatchedState { op: 9, ..WatchedState::default() };
        let lock = WatchedLock::from(entry("a", &[holder(3)], &[]));
        state.locks.insert(lock.name.clone(), lock);
        let text = json(&WatchEvent::State(state));
        assert!(text.starts_with(r#"{"event":"state","op":9,"locks":[{"name":"a","holders":[{"session":3,"#), "{text}");
        let granted = r#"{"event":"granted","op":12,"name":"a b","session":3,"client":"indexer-7","host":"db1","pid":42,"mode":"shared","token":17}"#;
        assert_eq!(json(&change(LockChange::Granted(holder(3)))), granted);
        let waiting = r#"{"event":"waiting","op":12,"name":"a b","session":4,"client":"web","host":"db2","pid":9,"mode":"exclusive"}"#;
        assert_eq!(json(&change(LockChange::Waiting(waiter(4)))), waiting);
        let value = LockValue::new("x\"y").expect("a value");
        let published = LockChange::Published { session: SessionId(3), token: FencingToken(17), value };
        let value = r#"{"event":"value","op":12,"name":"a b","session":3,"token":17,"value":"x\"y"}"#;
        assert_eq!(json(&change(published)), value);
        let left = r#"{"event":"left","op":12,"name":"a b","session":3}"#;
        assert_eq!(json(&change(LockChange::Left { session: SessionId(3) })), left);
    }

    #[test]
    fn each_event_is_one_human_readable_line() {
        let text = event_text(&change(LockChange::Waiting(waiter(4))));
        assert_eq!(text, "      12  waiting     'a b'  exclusive, web, session 4\n");
        let value = LockValue::new("a\nb").expect("a value");
        let published = LockChange::Published { session: SessionId(3), token: FencingToken(17), value };
        assert_eq!(event_text(&change(published)), "      12  value       'a b'  $'a\\x0ab' of session 3\n");
        assert_eq!(
            event_text(&WatchEvent::State(WatchedState::default())),
            "current state: 0 locks (log position 0)\n"
        );
    }
}
