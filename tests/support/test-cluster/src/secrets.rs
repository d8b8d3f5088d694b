//! The strings in `spec/secrets.txt`.

/// The strings that must never appear in a message.
pub fn secrets() -> impl Iterator<Item = String> {
    texts("secret ")
}

/// The paths that a message must echo back.
pub fn mistyped_paths() -> impl Iterator<Item = String> {
    texts("plain ")
}

fn texts(kind: &'static str) -> impl Iterator<Item = String> {
    let lines = include_str!("../../../../spec/secrets.txt").lines();
    lines.filter_map(move |line| line.strip_prefix(kind)).map(|text| text.replace("<LF>", "\n"))
}

/// Checks the output of a process that was given `secret` in `setting`.
///
/// # Panics
/// Panics if the process did not exit with status 2, or if it printed 10 consecutive bytes of the secret.
#[track_caller]
pub fn assert_rejected_without_leak(secret: &str, setting: &str, output: &std::process::Output) {
    let printed = [&output.stdout[..], &output.stderr].concat();
    let has_part = secret.as_bytes().windows(10).any(|part| printed.windows(10).any(|it| it == part));
    assert!(output.status.code() == Some(2) && !has_part, "{setting}: {output:?}");
}
