//! Runs the commands of the tutorial's second terminal. The tests of the Python library run its scripts.

use std::path::Path;
use std::process::Command;

use libtest_mimic::{Failed, Trial};

use crate::{CHECKOUT, PATH, run};

pub(crate) fn trial() -> Trial {
    Trial::test("the_commands_of_the_tutorial_print_what_it_says", test)
}

fn test() -> Result<(), Failed> {
    let page = std::fs::read_to_string(Path::new(CHECKOUT).join("docs/tutorial.md"))?;
    let script: String = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    // A reader sees that the holder has started. A busy machine needs more than a second.
    let script = script.replace("sleep 1\n", "until lockctl locks | grep -q report; do sleep 0.1; done\n");
    let mut dev = Command::new("lock-server");
    dev.args(["dev", "--restart", "--base-port=0", "--exec", &format!("set -e\n{script}")]);
    let output = run(dev.env("PATH", &*PATH).env("LOCK_CONFIG", "/dev/null"))?;
    let has = |text| output.contains(text);
    let is_as_described = has("my turn, with token") && has("still locked") && has("the lease has ended");
    if is_as_described && !has("a second holder") { Ok(()) } else { Err(output.into()) }
}
