//! State machine tests: scripted scenarios, and random histories that are compared with a simple model.

mod model;
mod scripts;
