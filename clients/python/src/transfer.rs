//! Ending a hold with a transfer (C13).

use lock_client::LockName;
use plumeria::binding::duration;
use pyo3::prelude::*;

use crate::client::Client;
use crate::errors::{exception, invalid, with_name};
use crate::held::Held;
use crate::holds::{Hold, Kind};
use crate::operation::Operation;
use crate::request::Request;

/// Ends the acquisition of a lock. The operation resolves to the ticket.
///
/// `clients` lists all clients in the process. `held` has no reference to its own client, because that would keep the
/// client alive.
#[pyfunction]
pub(crate) fn begin_transfer(held: &Bound<'_, Held>, within: f64, clients: Vec<Py<Client>>) -> PyResult<Operation> {
    let lock = held.get().get()?;
    let name = lock.name();
    if has_reentrant_hold(&clients, name, held) {
        let problem = "a reentrant lock cannot be transferred, because an outer acquisition may still rely on it";
        return Err(with_name(name, invalid(format!("'{name}': {problem}"))));
    }

    let within = duration("within", within).map_err(exception)?;
    let transfer = lock.transfer(within).map_err(exception)?;
    held.get().acquisition.note_transfer();

    // A critical section ends its own hold. After `acquire`, the application need not call `release`. If it does, the
    // entry in `transferred_callers` stops that call from failing or from ending another caller's hold.
    if let Some(hold) = remove_manual_hold(&clients, name, held) {
        Request::of(held.py(), &hold).transferred_callers.lock().insert(hold.caller);
    }
    Ok(Operation::new(transfer))
}

/// Whether a reentrant lock has begun or joined this acquisition.
fn has_reentrant_hold(clients: &[Py<Client>], name: &LockName, held: &Bound<'_, Held>) -> bool {
    for client in clients {
        let mut holds = client.get().holds.lock();
        if holds.of(name).iter().any(|hold| hold.held.is(held) && matches!(hold.kind, Kind::Reentrant)) {
            return true;
        }
    }
    false
}

/// Removes and returns this acquisition's hold, if it was created by `acquire`.
fn remove_manual_hold(clients: &[Py<Client>], name: &LockName, held: &Bound<'_, Held>) -> Option<Hold> {
    for client in clients {
        let mut holds = client.get().holds.lock();
        let removed =
            holds.remove(name, |all| all.iter().position(|hold| hold.held.is(held) && hold.section.is_none()));
        if removed.is_some() {
            return removed;
        }
    }
    None
}
