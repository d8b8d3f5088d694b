//! Decides for which process `lockctl acquire` holds a lock.
//!
//! A lock must last as long as the work that it protects. Usually the shell that calls `lockctl`
//! does this work, so the lock is held until this shell ends. Some callers end as soon as `lockctl`
//! does: `sh -c 'lockctl acquire a'`, as `make` and Python start it, or `sudo` and `timeout`. Then
//! the lock is held for the program that called them. A service such as cron starts a new process
//! for each command. If such a service is the caller, no process stays for which the lock could be
//! held, and `acquire` fails.
//!
//! `rule` says when a script counts as such a caller, and users can rely on it. For other scripts,
//! `flow` guesses. A guess that can surprise the user comes with a [`Doubt`].
//!
//! `lockctl` reads the script, its variables and the files that it includes with `.` and a fixed path,
//! up to 1 MiB each. The last `acquire` in the text decides for all locks of the script. A last command
//! `lockctl "$@"` counts as an `acquire`, and so does one that starts another such script. If `lockctl`
//! cannot read the script's file, the lock is held for the script.
//!
//! A shell forks for `$(...)`, for a pipeline and for `( ... )`. The kernel marks processes that
//! have executed no program since they were forked. Such a process belongs to the shell that forked
//! it. In all forks of a shell, `$$` is the process number of the shell. The search for an owner
//! never continues to a process that has only adopted the caller, see `adoption`.

mod adoption;
mod flow;
mod rule;
mod tokens;

use rustix::process::Pid;

pub(crate) use crate::acquire::caller::adoption::real_parent;
use crate::acquire::caller::flow::{AfterCall, after_call};
use crate::acquire::caller::rule::{Calls, ends_with_call};
use crate::acquire::caller::tokens::{Token, file_name, tokens_with_sourced};
use crate::platform::processes::{Process, Processes, STANDARD_INPUT, Unread, Variables};

const SHELLS: [&str; 10] = ["sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "mksh", "yash", "zsh"];
/// Programs that run one command and end with it.
const WRAPPERS: [&str; 16] = [
    "doas", "find", "flock", "lockctl", "ltrace", "nsenter", "runuser", "script", "setsid", "strace", "su", "sudo",
    "time", "timeout", "unshare", "xargs",
];
/// Services that start a new process for each command. This process ends with the command.
const SERVICES: [&str; 5] = ["atd", "cron", "crond", "sshd", "sshd-session"];
/// Words with which a script passes on its arguments.
const ALL_ARGUMENTS: [&str; 3] = ["$@", "${@}", "$*"];

/// The program for which a lock is held.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Owning {
    /// The lock is held until all of them have ended.
    pub(crate) processes: Vec<Pid>,
    pub(crate) doubt: Option<Doubt>,
}

/// Why the owner of a lock may not be the one that the user expects. The text is the warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Doubt {
    #[error(
        "the lock outlives the calling script, because the commands after 'acquire' seem not to need it: \
         pass --pid $$ to end it with the script, or --pid $PPID to hold it for the script's caller"
    )]
    Outlives,
    #[error(
        "the lock ends with the calling script, although the commands after 'acquire' may not need it: \
         pass --pid $$ to confirm this, or --pid $PPID to hold it for the script's caller"
    )]
    NoWork,
    #[error(
        "the lock ends with the calling script, whose text does not show the call of 'acquire': \
         pass --pid $$ to confirm this, or --pid $PPID to hold it for the script's caller"
    )]
    NoCall,
    #[error(
        "the lock is free again when the calling shell ends, because its script comes through a pipe: \
         pass --pid $$ to confirm this, or name another process"
    )]
    Piped,
    #[error(
        "the lock is free again at once, because --pid names this call's own process: \
         name a process that stays, and copy $BASHPID into a variable before you use it in $(...)"
    )]
    OwnProcess,
    #[error(
        "the lock ends with the parent process of lockctl, which may be a subshell, because /proc belongs to another \
         PID namespace: pass --pid $$ to hold it for the script"
    )]
    OtherNamespace,
}

/// Why `lockctl acquire` has no process to hold the lock for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoCaller {
    #[error("no process that called lockctl is visible: name one with --pid, or use 'lockctl run'")]
    Invisible,
    #[error(
        "the lock would be free again at once, because {0} ends its processes together with lockctl: \
             name a process that stays with --pid, or use 'lockctl run'"
    )]
    Service(String),
}

/// A running program. `processes` starts with the program's first process, followed by its forks
/// down to the one that made the call.
#[derive(Debug)]
struct Program {
    processes: Vec<Pid>,
    /// The process that started it. `None` if that has exited or is not visible.
    parent: Option<Pid>,
    is_adopted: bool,
    /// Its first process is a subshell that has outlived its script.
    is_subshell: bool,
    name: String,
    /// What a shell executes. An error if the program is not a shell.
    script: Result<Script, Unread>,
}

#[derive(Debug)]
struct Script {
    /// `None` for the text after `-c` and for standard input.
    file: Option<String>,
    text: Vec<Token>,
    /// Its arguments, and the environment with which it has started.
    variables: Variables,
    /// One of its arguments is "acquire", as for a script that adds options to `lockctl "$@"`.
    forwards_call: bool,
}

impl Script {
    /// Whether the lock belongs to the caller of this script, and why the user may not expect that.
    fn passes_lock_on(&self, calls: &Calls) -> (bool, Option<Doubt>) {
        let calls = Calls { arguments: if self.forwards_call { &ALL_ARGUMENTS } else { &[] }, ..calls.clone() };
        if ends_with_call(&self.text, &calls) {
            return (true, None);
        }
        match after_call(&self.text, &self.variables, &calls) {
            AfterCall::Works => (false, None),
            AfterCall::Ends => (true, Some(Doubt::Outlives)),
            AfterCall::MayWork => (false, Some(Doubt::NoWork)),
            AfterCall::NoCall => (false, Some(Doubt::NoCall)),
        }
    }

    /// Adds the name of the script's file, because a shell that calls the script has this name in
    /// its own text.
    fn add_to(&self, calls: &mut Calls) {
        let names = if self.forwards_call { &mut calls.forwarders } else { &mut calls.scripts };
        names.extend(self.file.as_deref().map(|file| file_name(file).to_owned()));
    }
}

impl Program {
    /// The program to which the process `caller` belongs. For a fork of a shell, that is the shell.
    fn of(caller: Pid, all: &impl Processes) -> Self {
        let mut processes = vec![caller];
        let mut process = all.process(caller);
        let name = name(&process);
        let is_shell = SHELLS.contains(&name.as_str());
        while is_shell
            && process.is_fork
            && let Some(parent) = real_parent(processes[0], all)
        {
            process = all.process(parent);
            processes.insert(0, parent);
        }
        let parent = real_parent(processes[0], all);
        let is_adopted = parent.is_none() && process.parent.is_some();
        let is_subshell = is_shell && process.is_fork;
        let script =
            if is_shell { script(process, |path| all.file(processes[0], path)) } else { Err(Unread::default()) };
        Program { processes, parent, is_adopted, is_subshell, name, script }
    }

    /// Whether it may acquire a lock for its own work. That is assumed of a program whose script is unknown.
    fn may_have_own_lock(&self) -> bool {
        if self.is_wrapper() {
            return false;
        }
        let Ok(script) = &self.script else { return true };
        let after = after_call(&script.text, &script.variables, &Calls::default());
        matches!(after, AfterCall::Works | AfterCall::MayWork)
    }

    fn is_wrapper(&self) -> bool {
        WRAPPERS.contains(&self.name.as_str())
    }
}

/// Returns the program for which a lock is held if `caller` calls `lockctl acquire`.
pub(crate) fn owner(caller: Option<Pid>, all: &impl Processes) -> Result<Owning, NoCaller> {
    let (mut next, mut calls, mut earlier_doubt) = (caller, Calls::default(), None);
    while let Some(caller) = next {
        let program = Program::of(caller, all);
        if SERVICES.contains(&program.name.as_str()) {
            return Err(NoCaller::Service(program.name));
        }
        let (passes_on, doubt) = match &program.script {
            Ok(script) => script.passes_lock_on(&calls),
            Err(unread) => (program.is_wrapper(), unread.is_pipe.then_some(Doubt::Piped)),
        };
        // An adopted shell has no caller to pass the lock to, so it keeps the lock if further commands may follow. A
        // subshell runs only a part of the script, so the end of the text says nothing about that.
        if program.is_adopted && (program.is_subshell || doubt == Some(Doubt::Outlives)) {
            return Ok(Owning { processes: program.processes, doubt: earlier_doubt });
        }
        earlier_doubt = earlier_doubt.or(doubt);
        if !passes_on {
            return Ok(Owning { processes: program.processes, doubt: earlier_doubt });
        }
        if let Ok(script) = &program.script {
            script.add_to(&mut calls);
        }
        next = program.parent;
    }
    Err(NoCaller::Invisible)
}

/// The programs whose locks the process `lockctl` may release, nearest first. Each is a process with the forks that
/// lead to the call. A script that itself acquires a lock for its work cannot release the locks of its caller.
pub(crate) fn owners(lockctl: Pid, all: &impl Processes) -> Vec<Vec<Pid>> {
    let mut owners = Vec::new();
    let mut child = lockctl;
    let mut next = real_parent(lockctl, all);
    while let Some(caller) = next {
        let program = Program::of(caller, all);
        let mut processes = program.processes.clone();
        // A subshell executes its last command in its own process, which then looks like a command of the shell around
        // it. But only the subshell has run other commands before.
        if all.process(child).has_had_children {
            processes.push(child);
        }
        owners.push(processes.clone());
        child = program.processes[0];
        // A script that has called `exec` looks like an adopter, but its subshells may still release its locks. This
        // also lets an orphan release the locks of an adopter in its own session.
        if program.is_subshell
            && let Some(parent) = all.process(child).parent
            && all.process(parent).session == all.process(child).session
        {
            owners.push([Program::of(parent, all).processes, processes].concat());
        }
        if program.may_have_own_lock() {
            break;
        }
        next = program.parent;
    }
    owners
}

/// The name of the program, without its directory. Login shells begin with "-", and services append a
/// colon and their state.
fn name(process: &Process) -> String {
    let first = process.arguments.first().map(String::as_str).unwrap_or_default();
    let first = first.split([' ', ':']).next().unwrap_or_default();
    file_name(first).trim_start_matches('-').to_ascii_lowercase()
}

/// Finds what a shell executes, from its command line: the text after `-c`, a file, or its standard input. `read`
/// returns the text of a file of that shell.
fn script(shell: Process, read: impl Fn(&str) -> Result<String, Unread>) -> Result<Script, Unread> {
    let Process { arguments, mut variables, .. } = shell;
    let (flags, operands) = split_shell_arguments(&arguments);
    let has_inline_text = flags.contains('c');
    let reads_standard_input = flags.contains('s');

    let (file, text, script_arguments) = match operands.as_slice() {
        [text, rest @ ..] if has_inline_text => (None, (*text).to_owned(), rest),
        [file, rest @ ..] if !reads_standard_input => (Some((*file).to_owned()), read(file)?, rest),
        all => (None, read(STANDARD_INPUT)?, all),
    };

    // The arguments become the variables `$1`, `$2` and so on. After the text of `-c`, the first argument is `$0`.
    let first_number: usize = if has_inline_text { 0 } else { 1 };
    for (number, &argument) in (first_number..).zip(script_arguments) {
        variables.insert(number.to_string(), argument.to_owned());
    }
    let forwards_call = script_arguments.contains(&"acquire");
    let text = tokens_with_sourced(&text, |path| read(path).ok());
    Ok(Script { file, text, variables, forwards_call })
}

/// Splits the command line of a shell. Returns all its short options as one text, and the arguments after the options.
fn split_shell_arguments(arguments: &[String]) -> (String, Vec<&str>) {
    let mut rest = arguments.iter().skip(1).map(String::as_str).peekable();
    // In `busybox sh`, the name of the shell has two words.
    rest.next_if_eq(&"sh");

    let mut flags = String::new();
    while let Some(option) = rest.next_if(|argument| argument.starts_with(['-', '+'])) {
        let has_value = match option {
            "--" => break,
            "--rcfile" | "--init-file" => true,
            long if long.starts_with("--") => false,
            short => {
                flags.push_str(short);
                // As in `-euo pipefail`.
                short.ends_with(['o', 'O'])
            }
        };
        if has_value {
            rest.next();
        }
    }
    (flags, rest.collect())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// Each process is the child of the one before it. The numbers start at 1.
    struct Chain(HashMap<Pid, Process>);

    fn number(pid: i32) -> Pid {
        Pid::from_raw(pid).expect("not 0")
    }

    fn chain(processes: &[&[&str]]) -> (Option<Pid>, Chain) {
        let process = |(parent, arguments): (i32, &&[&str])| {
            let (is_fork, arguments) = match arguments {
                ["fork", rest @ ..] => (true, rest),
                all => (false, *all),
            };
            let arguments = arguments.iter().map(ToString::to_string).collect();
            (number(parent + 1), Process { parent: Pid::from_raw(parent), is_fork, arguments, ..Process::default() })
        };
        let processes: HashMap<Pid, Process> = (0..).zip(processes).map(process).collect();
        (Pid::from_raw(i32::try_from(processes.len()).expect("few")), Chain(processes))
    }

    impl Processes for Chain {
        fn process(&self, pid: Pid) -> Process {
            self.0[&pid].clone()
        }

        fn file(&self, _: Pid, path: &str) -> Result<String, Unread> {
            match path {
                STANDARD_INPUT => Err(Unread::default()),
                _ if path.ends_with("lock.sh") => Ok("lockctl acquire a".to_owned()),
                _ => Ok("lockctl acquire a; work".to_owned()),
            }
        }
    }

    fn owner_of(processes: &[&[&str]]) -> Result<Vec<i32>, NoCaller> {
        let (caller, all) = chain(processes);
        owner(caller, &all).map(|owner| owner.processes.iter().map(|pid| pid.as_raw_pid()).collect())
    }

    #[test]
    fn a_lock_belongs_to_the_shell_that_works_after_it() {
        assert_eq!(owner_of(&[&["bash"], &["sh", "-c", "lockctl acquire a; work"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["bash"], &["/bin/sh", "./work.sh", "x"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["bash"], &["sh", "-c", ". ./work.sh"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["bash"], &["sh", "-c", "lockctl acquire a; tar c . lock.sh"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["sshd: me@pts/0"], &["-bash"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["cron"], &["sh", "-c", "lockctl acquire a && work"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["bash"], &["fork", "bash"], &["fork", "bash"]]), Ok(vec![1, 2, 3]));
        assert_eq!(owner_of(&[&["python3"], &["fork", "python3"]]), Ok(vec![2]), "a worker of its own");
        assert_eq!(owner_of(&[&["/usr/lib/systemd/systemd"]]), Ok(vec![1]), "a unit that stays active");
    }

    #[test]
    fn a_lock_belongs_to_the_program_that_called_a_shell_that_ends_at_once() {
        let shell = ["sh", "-c", "lockctl acquire a"];
        for caller in [&["make", "all"][..], &["python3", "x.py"], &["bash"], &["Runner.Worker"]] {
            assert_eq!(owner_of(&[caller, &shell]), Ok(vec![1]), "{caller:?}");
            assert_eq!(owner_of(&[caller, &shell, &["fork", "sh", "-c", shell[2]]]), Ok(vec![1]), "{caller:?}");
        }
        assert_eq!(owner_of(&[&["bash"], &["bash", "-e", "lock.sh"]]), Ok(vec![1]));
        assert_eq!(owner_of(&[&["bash"], &["bash", "-c", "if true; then source lock.sh; fi"]]), Ok(vec![1]));
        assert_eq!(owner_of(&[&["make"], &["sh", "-c", "./lock.sh > token"], &["bash", "./lock.sh"]]), Ok(vec![1]));
        assert_eq!(owner_of(&[&["make"], &["sh", "-c", "./lock.sh; work"], &["bash", "./lock.sh"]]), Ok(vec![2]));
        assert_eq!(owner_of(&[&["bash"], &["bash", "-euo", "pipefail", "-c", shell[2]]]), Ok(vec![1]));
        assert_eq!(owner_of(&[&["bash"], &["sudo", "-u", "x", "lockctl"], &["timeout", "9", "lockctl"]]), Ok(vec![1]));
    }

    #[test]
    fn a_subshell_with_other_arguments_than_its_parent_was_adopted_and_keeps_the_lock() {
        for adopter in [&["/sbin/init"][..], &["systemd", "--user"], &["sh", "entrypoint.sh"], &["lockctl", "run"]] {
            for script in ["work.sh", "lock.sh"] {
                let subshell = ["fork", "sh", script];
                assert_eq!(owner_of(&[adopter, &subshell, &subshell]), Ok(vec![2, 3]), "{adopter:?} {script}");
            }
        }
    }

    #[test]
    fn a_doubt_about_any_script_between_lockctl_and_the_owner_is_reported() {
        for (text, owner_number, doubt) in [
            ("./lock.sh || exit", 1, None),
            ("./lock.sh; work", 2, None),
            ("./lock.sh; echo 1 >> counter", 1, Some(Doubt::Outlives)),
            ("./lock.sh; set +x", 2, Some(Doubt::NoWork)),
            ("$(cat step)", 2, Some(Doubt::NoCall)),
        ] {
            let (caller, all) = chain(&[&["make"], &["sh", "-c", text], &["sh", "./lock.sh"]]);
            assert_eq!(owner(caller, &all), Ok(Owning { processes: vec![number(owner_number)], doubt }), "{text}");
        }
    }

    #[test]
    fn a_lock_that_would_be_free_at_once_is_refused() {
        let shell = ["sh", "-c", "lockctl acquire a"];
        assert_eq!(owner_of(&[&["sshd: me@notty"]]), Err(NoCaller::Service("sshd".into())));
        assert_eq!(owner_of(&[&["/usr/sbin/CRON", "-f"], &shell]), Err(NoCaller::Service("cron".into())));
        assert_eq!(owner_of(&[&shell]), Err(NoCaller::Invisible), "the first process of a container");
        assert_eq!(owner(None, &chain(&[]).1), Err(NoCaller::Invisible));
    }

    #[test]
    fn a_release_finds_the_lock_of_the_caller_unless_the_script_acquires_one_itself() {
        let owners_of = |processes: &[&[&str]]| {
            let (lockctl, all) = chain(&[processes, &[&["lockctl"]]].concat());
            owners(lockctl.expect("a process"), &all).iter().map(|owner| owner[0].as_raw_pid()).collect::<Vec<_>>()
        };
        assert_eq!(owners_of(&[&["bash"], &["make"], &["sh", "-c", "lockctl release a"]]), [3, 2]);
        assert_eq!(owners_of(&[&["bash"], &["sh", "./work.sh"]]), [2]);
        assert_eq!(owners_of(&[&["bash"], &["bash"], &["sudo", "lockctl"]]), [3, 2]);
    }
}
