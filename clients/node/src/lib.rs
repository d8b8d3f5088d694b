//! The native module of the Node library.
