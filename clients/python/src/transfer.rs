//! Ending a hold with a transfer (C13).

use lock_binding::v2::duration;
use pyo3::prelude::*;

use crate::client::Client;
use crate::errors::{about, exception, invalid};
use crate::held::Held;
use crate::holds::{Hold, Kind};
use crate::operation::Operation;
use crate::request::Request;

/// Ends the use of a lock. The result of the operation is the ticket.
///
/// `clients` are all clients of the process. `held` does not refer to its own one, which it would keep alive.
#[pyfunction]
pub(crate) fn begin_transfer(held: &Bound<'_, Held>, within: f64, clients: Vec<Py<Client>>) -> PyResult<Operation> {
    let lock = held.get().get()?;
    let (name, lists) = (lock.name(), || clients.iter().map(|client| &client.get().holds));
    let is_reentrant = |hold: &Hold| hold.held.is(held) && matches!(hold.kind, Kind::Reentrant);
    if lists().any(|holds| holds.lock().of(name).iter().any(is_reentrant)) {
        let problem = "a reentrant lock cannot be transferred, because an outer use may rely on it";
        return Err(about(name, invalid(format!("'{name}': {problem}"))));
    }
    let transfer = duration("within", within).and_then(|within| lock.transfer(within)).map_err(exception)?;
    // A block ends its own hold. After `acquire`, the program need not call `release`.
    let acquired = |holds: &[Hold]| holds.iter().position(|hold| hold.held.is(held) && hold.block.is_none());
    if let Some(hold) = lists().find_map(|holds| holds.lock().remove(name, acquired)) {
        Request::of(held.py(), &hold).transferred.lock().insert(hold.caller);
    }
    Ok(Operation::new(transfer))
}
