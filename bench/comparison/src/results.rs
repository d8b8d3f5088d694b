//! The measured figures, as one JSON line each.

use std::fs::File;
use std::io::Write;

use anyhow::Result;
use serde::Serialize;

/// One figure.
#[derive(Debug, Serialize)]
struct Row<'a> {
    /// What was measured, with its unit.
    figure: &'a str,
    /// What it was measured on.
    system: &'a str,
    /// Round of the run, from 1.
    round: u32,
    value: f64,
}

/// Writes the figures of a run.
#[derive(Debug)]
pub(crate) struct Results {
    file: File,
    pub(crate) round: u32,
}

impl Results {
    /// Begins with a description of the run.
    pub(crate) fn new(mut file: File, run: &impl Serialize) -> Result<Results> {
        writeln!(file, "{}", serde_json::to_string(run)?)?;
        Ok(Results { file, round: 0 })
    }

    /// Adds a figure of this round.
    pub(crate) fn add(&mut self, figure: &str, system: &str, value: f64) -> Result<()> {
        let round = self.round;
        eprintln!("round {round}, {system}: {figure} {value:.3}");
        writeln!(self.file, "{}", serde_json::to_string(&Row { figure, system, round, value })?)?;
        Ok(())
    }
}
