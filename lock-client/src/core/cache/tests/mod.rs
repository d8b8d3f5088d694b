//! Tests for a single cached lock: scripted scenarios, and random interleavings with a model of the server.

use super::*;

pub(crate) mod interleavings;
mod scenarios;
