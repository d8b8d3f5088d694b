//! Decides which subshell of a script may release a lock, and which must wait for it.
//!
//! Each `lockctl acquire` makes a *request*, which waits for a lock or holds it. Its [`Owner`] is a shell, with the
//! subshells that lead to the call. The innermost of these that still runs is the request's *user*. So when a subshell
//! ends, the shell around it becomes the user, as after `token=$(lockctl acquire a)`.
//!
//! | caller | `acquire` | `release` |
//! |---|---|---|
//! | the user, or a subshell inside it | fails, because it would wait for itself | releases the lock |
//! | a shell around the user | waits | releases the lock, if only one of its subshells has a request |
//! | any other subshell | waits | fails |

use lock_client::LockName;
use rustix::process::Pid;

use crate::acquire::owner::Owner;
use crate::acquire::release_socket;
use crate::platform::RunningProcesses;
use crate::platform::processes::Processes;

/// A wait for a lock, or a hold of it, by a background process.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) owner: Owner,
    pub(crate) user: Pid,
}

impl Request {
    fn new(owner: Owner, all: &impl Processes) -> Self {
        let mut user = owner.pid();
        for pair in owner.processes().windows(2) {
            let (shell, subshell) = (pair[0], pair[1]);
            if still_runs(subshell, shell, all) {
                user = subshell;
            }
        }
        Request { owner, user }
    }

    /// Whether `caller` is the user, or a subshell inside it.
    fn is_used_by(&self, caller: &Owner) -> bool {
        self.owner.contains(caller.pid()) && caller.contains(self.user)
    }
}

fn still_runs(subshell: Pid, shell: Pid, all: &impl Processes) -> bool {
    let process = all.process(subshell);
    // A process with another parent has only reused the number, unless the shell has ended.
    process.is_running && (process.parent == Some(shell) || !all.process(shell).is_running)
}

/// All requests of this Unix user for the lock.
pub(crate) fn requests(name: &LockName) -> Vec<Request> {
    release_socket::owners(name).into_iter().map(|owner| Request::new(owner, &RunningProcesses)).collect()
}

/// Finds another request that `caller` uses, and for which it would therefore wait for ever.
pub(crate) fn other_request_of(caller: &Owner, name: &LockName) -> Option<Request> {
    let request = requests(name).into_iter().find(|it| it.owner != *caller && it.is_used_by(caller))?;
    // A sibling can release its lock and end after the requests were listed. That looks like an end without a release.
    let still_exists = release_socket::owners(name).contains(&request.owner);
    still_exists.then_some(request)
}

/// Selects the request that a `release` by `caller` ends.
pub(crate) fn released_by<'a>(caller: &Owner, requests: &'a [Request]) -> Option<&'a Request> {
    // A subshell can hold the lock while its shell waits for it, so the innermost process comes first.
    for process in caller.processes().iter().rev() {
        if let Some(own) = requests.iter().find(|it| it.user == *process && it.is_used_by(caller)) {
            return Some(own);
        }
    }
    let of_subshells: Vec<&Request> = requests.iter().filter(|it| it.owner.contains(caller.innermost())).collect();
    match of_subshells[..] {
        [only] => Some(only),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::processes::{Process, Unread};

    /// Each running process with its parent.
    struct Running(&'static [(i32, i32)]);

    impl Processes for Running {
        fn process(&self, pid: Pid) -> Process {
            match self.0.iter().find(|(id, _)| *id == pid.as_raw_pid()) {
                Some((_, parent)) => Process { parent: Pid::from_raw(*parent), is_running: true, ..Process::default() },
                None => Process::default(),
            }
        }

        fn file(&self, _: Pid, _: &str) -> Result<String, Unread> {
            Err(Unread::default())
        }
    }

    fn owner(text: &str) -> Owner {
        Owner::parse(text).expect("process numbers")
    }

    #[test]
    fn the_user_of_a_request_is_the_innermost_subshell_that_still_runs() {
        let user = |running| Request::new(owner("10,11,12"), &Running(running)).user.as_raw_pid();
        assert_eq!(user(&[(10, 1), (11, 10), (12, 11)]), 12);
        assert_eq!(user(&[(10, 1), (11, 10)]), 11);
        assert_eq!(user(&[(10, 1)]), 10);
        assert_eq!(user(&[(11, 1)]), 11, "the script has ended before its subshell");
        assert_eq!(user(&[(10, 1), (11, 7)]), 10, "another process has the number of the subshell");
    }

    #[test]
    fn a_release_ends_the_request_of_the_caller_or_of_its_only_subshell() {
        let running = Running(&[(10, 1), (11, 10), (12, 10), (13, 11), (20, 1)]);
        for (owners, caller, expected) in [
            (&["10,11", "10,12"][..], "10,12", Some("10,12")),
            (&["10", "10,11"], "10,11,13", Some("10,11")),
            (&["10,11"], "10,12", None),
            (&["10,11"], "10", Some("10,11")),
            (&["10,11", "10,12"], "10", None),
            (&["10,11", "10,12"], "11", Some("10,11")),
            (&["10,99"], "10,12", Some("10,99")),
            (&["10,11"], "20", None),
            // `--pid` has named the subshell, so the release must name it, too.
            (&["11"], "10,11", None),
        ] {
            let requests: Vec<Request> = owners.iter().map(|text| Request::new(owner(text), &running)).collect();
            let released = released_by(&owner(caller), &requests).map(|it| it.owner.to_string());
            assert_eq!(released.as_deref(), expected, "{caller} among {owners:?}");
        }
    }
}
