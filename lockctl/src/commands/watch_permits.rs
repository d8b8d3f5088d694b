//! What `lockctl watch` prints about semaphores.
//!
//! These events have their own names, so that a script that follows a lock is not misled by a semaphore of the same
//! name.

use lock_client::{LockName, PermitChange, PermitEntry, PermitEvent, SemaphoreEntry};
use serde::Serialize;

use crate::commands::semaphores::{PermitJson, SemaphoreJson};
use crate::commands::watch_lines::{line, timestamped_json};
use crate::output::text::{count, one_line};

#[derive(Serialize)]
struct StateJson<'a> {
    op: u64,
    semaphores: Vec<SemaphoreJson<'a>>,
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    op: u64,
    name: &'a LockName,
    #[serde(flatten)]
    permit: PermitJson<'a>,
}

pub(super) fn state_json(op: u64, state: &[SemaphoreEntry], time: Option<&str>) -> serde_json::Result<String> {
    timestamped_json("semaphores", StateJson { op, semaphores: state.iter().map(SemaphoreJson::from).collect() }, time)
}

pub(super) fn change_json(event: &PermitEvent, time: Option<&str>) -> serde_json::Result<String> {
    let PermitEvent { op, change, permit } = event;
    timestamped_json(event_name(*change), ChangeJson { op: *op, name: &permit.name, permit: permit.into() }, time)
}

pub(super) fn state_text(op: u64, state: &[SemaphoreEntry]) -> String {
    let mut text = format!("current state: {} (log position {op})\n", count(state.len() as u64, "semaphore"));
    for entry in state {
        text.extend(entry.holders.iter().map(|permit| permit_line(op, "permit_holds", permit)));
        text.extend(entry.waiters.iter().map(|permit| permit_line(op, event_name(PermitChange::Waiting), permit)));
    }
    text
}

pub(super) fn change_text(event: &PermitEvent) -> String {
    permit_line(event.op, event_name(event.change), &event.permit)
}

fn event_name(change: PermitChange) -> &'static str {
    match change {
        PermitChange::Waiting => "permit_waiting",
        PermitChange::Granted => "permit_granted",
        PermitChange::Released => "permit_released",
        PermitChange::Lost => "permit_lost",
        PermitChange::Left => "permit_left",
        _ => "unknown",
    }
}

fn permit_line(op: u64, event: &str, permit: &PermitEntry) -> String {
    let PermitEntry { name, size, session, token, .. } = permit;
    let weight = size.weight();
    let limit = size.limit();
    let client = one_line(&permit.client);
    let grant = permit.slot.map(|slot| format!(", slot {slot}, token {token}")).unwrap_or_default();
    line(
        op,
        &format!("{event:<15}"),
        name.as_str(),
        &format!("{weight} of {limit}, {client}, session {session}{grant}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::permit;

    #[test]
    fn a_permit_change_is_one_line_or_one_object_with_the_documented_keys() {
        let event = PermitEvent { op: 12, change: PermitChange::Granted, permit: permit("a b", 3, Some(1)) };
        assert_eq!(
            change_text(&event),
            "      12  permit_granted   'a b'  2 of 3, encoder, session 3, slot 1, token 13\n"
        );
        assert_eq!(
            change_json(&event, None).expect("plain data"),
            concat!(
                r#"{"event":"permit_granted","op":12,"name":"a b","session":3,"client":"encoder","host":"gpu1","#,
                r#""pid":42,"limit":3,"weight":2,"token":13,"slot":1,"since_ms":61000}"#
            )
        );
    }
}
