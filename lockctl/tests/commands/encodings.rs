//! Tests with process names that are not valid UTF-8.

use crate::shell::check;

#[test]
fn lockctl_runs_a_command_if_its_own_name_is_not_utf8() {
    check(r#"name=$(printf 'caf\351'); ln -s "$(command -v lockctl)" $name; ./$name run $L -- echo ran"#, "ran");
}
