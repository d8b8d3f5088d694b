//! Runs the tests of the Java library with Maven.

use std::fs;
use std::path::Path;
use std::process::Command;

use libtest_mimic::{Completion, Failed, Trial};

use crate::{CHECKOUT, PATH, completed, empty_directory, run, skipped};

pub(crate) fn trial() -> Trial {
    Trial::ignorable_test("java_library", test)
}

fn test() -> Result<Completion, Failed> {
    if let Err(reason) = run(Command::new("mvn").arg("--version")).and(run(Command::new("javac").arg("-version"))) {
        return skipped(&reason);
    }
    let reports = Path::new(CHECKOUT).join("clients/java/tests/target/surefire-reports");
    empty_directory(&reports)?;
    // tests/scripts/build-drivers compiles in the same directories, and takes the same lock.
    let mut maven = Command::new("flock");
    maven.args(["pom.xml", "mvn", "--batch-mode", "--no-transfer-progress", "test"]);
    let output = run(maven.current_dir(Path::new(CHECKOUT).join("clients/java")).env("PATH", &*PATH))?;
    for line in output.lines().filter(|line| line.contains("Tests run:")) {
        println!("java_library: {line}");
    }
    let mut xml = String::new();
    for file in fs::read_dir(reports)?.flatten().filter(|file| file.path().extension().is_some_and(|it| it == "xml")) {
        xml += &fs::read_to_string(file.path())?;
    }
    let cases: Vec<&str> = xml.split("<testcase name=\"").skip(1).collect();
    if cases.is_empty() {
        return Err(format!("Maven ran no test:\n{output}").into());
    }
    let skips = cases.into_iter().filter(|case| case.contains("<skipped"));
    completed(skips.map(|case| case.split('"').next().unwrap_or_default()))
}
