//! Names of sockets and processes that are not UTF-8.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixListener;

use crate::subshells::check;

#[test]
fn a_release_finds_its_lock_beside_a_socket_whose_name_is_not_utf8() {
    let dir = tempfile::tempdir().expect("a directory");
    let _socket = UnixListener::bind(dir.path().join(OsStr::from_bytes(b"caf\xe9"))).expect("a socket");
    check("token=$(lockctl acquire --json $L | cat); lockctl release $L; echo $?; is_free; echo $?", "0\n0");
}

#[test]
fn a_script_whose_name_is_not_utf8_holds_its_lock_or_passes_it_on() {
    // The second name is valid, but the kernel truncates it in the middle of a character.
    let script = r#"
for name in "$(printf 'caf\351')" ääääääää; do
    printf '#!/bin/sh\nt=$(lockctl acquire $L | cat); sleep 0; lockctl release $L' > $name; chmod +x $name
    ./$name; echo own $?
    printf '#!/bin/sh\nlockctl acquire --json $L || exit' > $name
    ./$name > report; grep -c "\"pid\":$$," report; lockctl release $L
done"#;
    check(script, "own 0\n1\nown 0\n1");
}

#[test]
fn lockctl_runs_a_command_if_its_own_name_is_not_utf8() {
    check(r#"name=$(printf 'caf\351'); ln -s "$(command -v lockctl)" $name; ./$name run $L -- echo ran"#, "ran");
}
