//! `lockctl acquire` and `release` in processes whose parent has exited.

use crate::containers::{CONTAINER, has_containers};
use crate::subshells::check;

/// Writes the script `job`, which leaves a subshell behind. That runs `commands` once the file `adopted` exists.
fn job(commands: &str) -> String {
    format!("cat > job <<'END'\n(until [ -e adopted ]; do sleep 0.02; done; {commands}) &\nEND\n")
}

const FAILING_JOB: &str = "lockctl acquire $L > token || exit; touch held; env false || exit; lockctl release $L";
const AWAIT_FREE: &str =
    "touch adopted; until [ -e held ]; do sleep 0.02; done; lockctl run --wait 5s $L -- echo free; true";

#[test]
fn the_lock_of_an_adopted_subshell_ends_with_that_subshell() {
    // `lockctl run` is a subreaper.
    check(&format!("{}lockctl run outer-$L -- sh -c '$L job; {AWAIT_FREE}'", job(FAILING_JOB)), "free");
}

#[test]
fn pid_1_does_not_get_the_lock_of_an_adopted_subshell_even_with_the_same_command_line() {
    if !has_containers() {
        return;
    }
    for start in ["$L job", "$L < job"] {
        check(&format!("{}echo '{start}; {AWAIT_FREE}' > init; {CONTAINER} $L < init", job(FAILING_JOB)), "free");
    }
}

#[test]
fn a_subshell_that_is_adopted_while_it_holds_a_lock_can_release_it() {
    let script = "
cat > job <<'END'
(t=$(lockctl acquire $L | cat); touch held; until [ -e adopted ]; do sleep 0.02; done
lockctl release $L; echo $?; touch end) &
until [ -e held ]; do sleep 0.02; done
END
$L job; touch adopted; await end";
    check(script, "0");
}

#[test]
fn an_adopted_process_that_would_pass_its_lock_on_is_rejected() {
    if !has_containers() {
        return;
    }
    let init = "setsid -w $L job; touch adopted; until [ -s said ]; do sleep 0.02; done";
    for call in ["lockctl acquire $L", "timeout 20 lockctl acquire $L", "sh -c 'lockctl acquire $L || exit'"] {
        let job = job(&format!("exec {call} > said 2>&1"));
        check(&format!("{job}{CONTAINER} sh -c '{init}'; grep -c 'no process that called' said"), "1");
    }
}

#[test]
fn a_subshell_releases_the_lock_of_a_script_that_has_become_a_server() {
    let script = "
lockctl acquire $L > token
(await started; lockctl release $L; echo $?; is_free; echo $?; touch end) &
exec sh -c 'touch started; until [ -e end ]; do sleep 0.02; done'";
    check(script, "0\n0");
}

#[test]
fn an_orphan_cannot_release_the_lock_of_an_adopter_in_another_session() {
    if !has_containers() {
        return;
    }
    let job = job("lockctl release $L; echo $?; touch end; true");
    let init = "lockctl acquire --pid $$ $L > token; setsid -w $L job; touch adopted; \
                until [ -e end ]; do sleep 0.02; done; lockctl release --pid $$ $L; echo $?";
    check(&format!("{job}{CONTAINER} sh -c '{init}'"), "1\n0");
}
