//! The native module of the Node library. `lib/native.d.ts` declares its classes.
//!
//! - Each call that can wait returns the key of an operation. JavaScript polls it through `Operations`, which reports
//!   when it can make progress. All futures therefore run on their event loop's thread, and this module needs no
//!   runtime.
//! - JavaScript also refers to held locks and watches by key, and frees them explicitly. Node runs finalizers only
//!   between turns of the event loop, which is too late for a lock.

// napi-derive exports only items that are `pub`.
#![allow(unreachable_pub)]

mod client;
mod errors;
mod operations;
mod rows;
mod settings;
mod table;
