//! Tests of one cached lock: scripts, and random interleavings with a model of the server.

use super::*;

pub(crate) mod interleavings;
mod scenarios;
