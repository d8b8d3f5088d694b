//! Runs the tests of the Java library with Maven.

use std::path::Path;
use std::process::Command;

use libtest_mimic::{Completion, Failed, Trial};

use crate::{CHECKOUT, PATH, run, skipped};

pub(crate) fn trial() -> Trial {
    Trial::ignorable_test("java_library", test)
}

fn test() -> Result<Completion, Failed> {
    if let Err(reason) = run(Command::new("mvn").arg("--version")).and(run(Command::new("javac").arg("-version"))) {
        return skipped(&reason);
    }
    // tests/build-drivers compiles in the same folders, and takes the same lock.
    let mut maven = Command::new("flock");
    maven.args(["pom.xml", "mvn", "--batch-mode", "--no-transfer-progress", "test"]);
    let output = run(maven.current_dir(Path::new(CHECKOUT).join("clients/java")).env("PATH", &*PATH))?;
    for line in output.lines().filter(|line| line.contains("Tests run:")) {
        println!("java_library: {line}");
    }
    Ok(Completion::Completed)
}
