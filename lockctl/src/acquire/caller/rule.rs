//! The rule that `lockctl acquire --help` and `docs/reference/lockctl.md` promise: a lock belongs to the caller of a
//! script if `lockctl acquire` is the script's last command, apart from an `||` clause.

use crate::acquire::caller::tokens::{Token, assignment, file_name, tokens};
use crate::acquire::caller::{SHELLS, WRAPPERS};

/// Commands that replace themselves with their arguments, or execute them in the shell.
const PREFIXES: [&str; 6] = ["command", "env", "eval", "exec", "nice", "nohup"];

/// How a call of `lockctl acquire` can look in the text of a script.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    /// File names of scripts that end with a call.
    pub(super) scripts: Vec<String>,
    /// File names of scripts that pass their arguments on to `lockctl`.
    pub(super) forwarders: Vec<String>,
    /// Words that stand for the script's own arguments, if "acquire" is among them.
    pub(super) arguments: &'static [&'static str],
}

impl Calls {
    /// Whether this whole word is "acquire", or stands for it.
    pub(super) fn is_verb(&self, word: &str) -> bool {
        word == "acquire" || self.arguments.contains(&word)
    }

    /// Whether this word is the path of a script that ends with a call.
    pub(super) fn is_script(&self, word: &str) -> bool {
        self.scripts.iter().any(|script| script == file_name(word))
    }

    fn is_lockctl(&self, word: &str) -> bool {
        file_name(word) == "lockctl" || self.forwarders.iter().any(|script| script == file_name(word))
    }
}

/// Whether the last command is a call, apart from an `||` clause.
pub(super) fn ends_with_call(text: &[Token], calls: &Calls) -> bool {
    let outer = outermost(text);
    let last = outer.rsplit(|token| **token == Token::Next).find(|statement| !statement.is_empty());
    last.unwrap_or_default().split(|token| **token == Token::Or).any(|pipeline| {
        let command = pipeline.rsplit(|token| **token == Token::Pipe).next().unwrap_or_default();
        let words: Vec<&str> = command.iter().filter_map(|token| token.word()).collect();
        is_call(&words, calls)
    })
}

/// The tokens outside of parentheses, braces and substitutions. Each `{` stays.
fn outermost(text: &[Token]) -> Vec<&Token> {
    let (mut outer, mut depth) = (Vec::<&Token>::new(), 0_usize);
    for token in text {
        // A new line after `||` or `|` does not end the statement.
        let continues = *token == Token::Next && matches!(outer.last(), Some(Token::Or | Token::Pipe));
        if depth == 0 && !continues {
            outer.push(token);
        }
        match (token, token.word()) {
            (Token::Open, _) | (_, Some("{")) => depth += 1,
            (Token::Close, _) | (_, Some("}")) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    outer
}

/// Whether the command with these words calls `lockctl acquire`: directly, or through a script, a shell or a wrapper.
fn is_call(words: &[&str], calls: &Calls) -> bool {
    // Assignments can precede the program, as in `A=1 lockctl acquire a`.
    let assignments = words.iter().take_while(|word| assignment(word).is_some()).count();
    let [program, arguments @ ..] = &words[assignments..] else { return false };
    if is_direct_call(program, arguments, calls) {
        return true;
    }
    if !runs_its_arguments(file_name(program), calls) {
        return false;
    }

    // The options of a wrapper are unknown, so each argument can be the program that it runs.
    for (index, argument) in arguments.iter().enumerate() {
        if is_direct_call(argument, &arguments[index + 1..], calls) {
            return true;
        }
        // The argument of `sh -c` or `eval` is a script itself.
        if argument.contains(' ') && ends_with_call(&tokens(argument), calls) {
            return true;
        }
    }
    false
}

/// Whether `program` is a script that ends with a call, or is `lockctl` with the argument "acquire".
fn is_direct_call(program: &str, arguments: &[&str], calls: &Calls) -> bool {
    if calls.is_script(program) {
        return true;
    }
    // The words after `--` belong to another command, as in `lockctl run b -- ./tool acquire`.
    let mut own_arguments = arguments.iter().take_while(|word| **word != "--");
    calls.is_lockctl(program) && own_arguments.any(|word| calls.is_verb(word))
}

/// Whether a program other than `lockctl` executes its arguments, as `sh`, `sudo` and `env` do.
fn runs_its_arguments(name: &str, calls: &Calls) -> bool {
    !calls.is_lockctl(name) && (SHELLS.contains(&name) || WRAPPERS.contains(&name) || PREFIXES.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applies(text: &str) -> bool {
        let calls = Calls { scripts: vec!["lock.sh".into()], forwarders: vec!["with-tls".into()], arguments: &["$@"] };
        ends_with_call(&tokens(text), &calls)
    }

    #[test]
    fn the_rule_applies_if_acquire_is_the_last_command_apart_from_an_or_clause() {
        for text in [
            "lockctl acquire a",
            "set -e\n./build.sh\n/usr/bin/lockctl --json acquire a > token 2>&1 # done\n\n",
            "cd /tmp && A=1 lockctl acquire --value \"$(hostname)\" a",
            "lockctl acquire a || exit 1",
            "lockctl acquire a ||\n { ./notify.sh; exit 1; }",
            "[ -e token ] || lockctl acquire a",
            "echo a | xargs lockctl acquire",
            "sudo -u me timeout 5 lockctl acquire a",
            "sh -c 'lockctl acquire a'",
            "bash ./lock.sh",
            "./with-tls acquire a",
            "lockctl --endpoints h:1 \"$@\"",
        ] {
            assert!(applies(text), "{text}");
        }
    }

    #[test]
    fn the_rule_does_not_apply_if_another_command_follows_or_acquire_is_only_an_argument() {
        for text in [
            "",
            "lockctl acquire a; echo 1 >> counter",
            "lockctl acquire a && echo locked",
            "lockctl acquire a || exit 1; ./work.sh",
            "lockctl acquire a | xargs ./work.sh",
            "! lockctl acquire a || ./work.sh",
            "./work.sh --token \"$(lockctl acquire a)\"",
            "if true; then lockctl acquire a; fi",
            "take() { lockctl acquire a; }",
            "sh -c 'lockctl acquire a; ./work.sh'",
            "./acquire-data.sh",
            "./tool acquire",
            "echo lockctl acquire a",
            "lockctl run b -- ./tool acquire",
            "cp lock.sh old",
            "./with-tls release a",
        ] {
            assert!(!applies(text), "{text}");
        }
    }
}
