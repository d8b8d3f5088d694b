//! The text that follows the options in each command's help. Lines are at most 80 columns wide.

pub(crate) const LOCKCTL: &str = "\
Examples:
  lockctl run backup -- ./backup.sh        run on one host at a time
  lockctl run --try backup -- ./backup.sh  skip if another host is running it
  lockctl run --limit 3 encode -- ./job    run at most three at once
  lockctl run --once-per 1h sync -- ./job  run on one host each hour
  lockctl reserve lab --as ann --for 2d    keep a lock without a process
  lockctl why backup                       find out why a job is waiting
  lockctl locks orders/                    show who holds which locks
  lockctl usage                            show resource usage by client
  lockctl status                           show the cluster's health

TIME is a number followed by ms, s, m (minutes), h, d or w, such as 500ms, 30s
or 1h30m. Only 'lockctl history' also accepts dates.

Configuration files are TOML, with the keys endpoints, tls-cert, tls-key,
tls-ca, tls-cluster and outage-grace. Flags and variables override them.

Exit status:
  0   success
  1   the lock is not held as specified, or the mark or session does not exist
  2   invalid command line, environment variable or configuration file
  69  the cluster is unreachable, has no quorum, or has hit a quota or limit
  71  a local operation failed
  77  denied by the cluster's access rules
For more exit codes, see the help for run, acquire, release and reserve.

Exit code 69 does not prove that a change has failed. If the message says that
the outcome is unknown, the change may still take effect.";

pub(crate) const ACQUIRE: &str = "\
Use 'acquire' when the work cannot be wrapped in a single command. Unlike
'lockctl run', which you should prefer, it does not stop your script if the lock
is lost, so send the token with every read and write, and check the exit code of
'lockctl release'.

A background process holds the lock until you run 'lockctl release' with the
same --pid, or until that process exits. You can also release the lock by
sending SIGTERM to the background process, which ignores all other signals.

Add '|| exit' to every 'acquire', or the script continues without the lock if
the call fails. Subshells share $$, so use 'lockctl run' for parallel jobs.

With --limit, lockctl acquires a permit from the semaphore NAME, and --json
shows its slot. A process can hold one lock or permit per name.

Exit status:
  0   the lock was acquired
  2   invalid command line, or the process does not exist or has already
      requested the lock
  69  the cluster is unreachable, has no quorum, or has hit a quota or limit
  75  timed out waiting for the lock
  77  denied by the cluster's access rules

Examples:
  token=$(lockctl acquire --pid $$ --wait 30s deploy/web) || exit
  ./build.sh && ./deploy.sh --token \"$token\"
  lockctl release --pid $$ deploy/web || echo 'lock lost: check the deployment'";

pub(crate) const HOLDS: &str = "\
Only the innermost 'lockctl run' counts, and not in its daemons. The cluster
must confirm that it still holds the lock, which needs the 'list' permission if
there are access rules. 'su -' and 'env -i' hide the run.

Exit status:
  0   that run holds the lock exclusively
  1   it does not, or there is no such run
  69  the cluster is unreachable or has no quorum
  77  denied by the cluster's access rules

Examples:
  lockctl holds deploy || exec lockctl run deploy -- sh \"$0\" \"$@\"";

pub(crate) const RELEASE: &str = "\
Pass the same --pid as to 'lockctl acquire', as the same user. For other locks,
use 'lockctl inspect' to find the holder, and 'lockctl force-release' to take
the lock away.

Exit status:
  0   the lock was still held, and has been released
  1   the lock was not acquired for this process
  76  the lock was already lost, so another client may have held it since";

pub(crate) const LOCKS: &str = "\
The list includes locks that clients have cached for reuse. Names containing
spaces or quotes are shell-quoted. To list semaphores, use 'lockctl semaphores'.

Examples:
  lockctl locks orders/
  lockctl locks --watch --interval 2s
  lockctl locks --json | jq -r '.[] | select(.waiters != []) | .name'";

pub(crate) const WHY: &str = "\
'lockctl why NAME' shows the lock's waiters and holders. If a holder is itself
waiting, the command follows the chain to the holders that are not. When a
nested 'lockctl run' waits, the outer run counts as waiting too. Nothing is
stopped or released.

Without NAME, the command lists all waiting clients, longest wait first. If
nobody is waiting for NAME, it lists the waiters whose lock, client or host name
contains NAME, or whose process id is NAME.

In JSON output, 'value' is the text published by a holder, and is included only
for the first 30 steps and 10 blockers. For a waiter in a nested run, 'inside'
lists the sessions of the enclosing runs.

Examples:
  lockctl why
  lockctl why deploy/web
  lockctl why deploy/web --json | jq -r '.blockers[] | [.host, .pid] | @tsv'";

pub(crate) const DEADLOCKS: &str = "\
A cycle is listed only if it appears in two samples taken 1 s apart. Even then,
it may not be a deadlock, because a client with several tasks can release one
lock while waiting for another. When a nested 'lockctl run' waits, the outer run
counts as waiting too. Nothing is stopped or released.

The exit code is 0 whether or not there are cycles. In JSON output, a link
includes 'inner_session' if its blocker is waiting in a nested run.

Examples:
  lockctl deadlocks
  lockctl deadlocks --json | jq -e 'length == 0'";

pub(crate) const SEMAPHORES: &str = "\
A semaphore exists only while it has holders or waiters. USED is the sum of the
holders' weights, and LIMIT shows a range if clients disagree on the limit. To
see individual permits, use 'lockctl inspect NAME'.

Examples:
  lockctl semaphores
  lockctl semaphores --json | jq '.[] | select(.waiters != []) | .name'";

pub(crate) const INSPECT: &str = "\
The output also includes any semaphore, reservations or mark with the same name.

Examples:
  lockctl inspect deploy/web
  lockctl inspect -- -x                    a name that starts with '-'";

pub(crate) const WATCH: &str = "\
'lockctl watch' prints the current state, followed by each change and its op
number. If the cluster stops responding, it prints 'silent' within 10 s. After
the outage, it prints the missed changes or the full state, then 'resumed'.

A lock that a client has cached for reuse stays held, and produces no events
until another client wants it. Locks with a value are never cached.

Lock events are granted, downgraded, value, released, lost, waiting and left
(the queue). Semaphore events are semaphores (the state of any that exist),
permit_granted, permit_released, permit_lost, permit_waiting and permit_left.
Semaphore events are ordered relative to each other, but not to lock events.

Examples:
  lockctl watch orders/
  lockctl watch --exact leader             not 'leader-test'
  lockctl watch --json --exact leader | jq -r '.value // empty'";

pub(crate) const SESSIONS: &str = "\
Each session belongs to one client process or one 'lockctl run'. HELD includes
cached locks. LEASE-LEFT is the time until the session expires unless it is
renewed, and 'ends' means that an operator has ended it. ENTRIES counts the lock
entries used by its locks, waits, permits and values. With TLS, IDENTITY is the
name in the client's certificate.

Examples:
  lockctl sessions
  lockctl sessions --json | jq '.[] | select(.host == \"db1\")'";

pub(crate) const FORCE_RELEASE: &str = "\
The cluster tells the holder that it has lost the lock, and frees the lock once
the holder confirms or its lease would have expired. --now frees it immediately,
while the old holder may still be using it, so only fencing tokens protect your
data. Semaphore permits work the same way, and the token identifies which lock
or permit to release.

A reservation ends immediately, or once any valid_ms that its holder received
over HTTP has elapsed. A borrowed lock returns to its reservation.

A dead session retains its locks until its lock delay has passed, or until a
client in its recovery group has recovered its work. --without-recovery frees
such a lock, at the risk of losing the dead client's unfinished work. For a live
client in a recovery group, use 'lockctl end-session' instead.

Exit status: 1 if no session holds the lock with that token.

Examples:
  lockctl inspect deploy/web               find the token
  lockctl force-release deploy/web --token 4711";

pub(crate) const STATUS: &str = "\
'lockctl status' also tells you if the cluster is serving but not opening new
sessions, for example because the members' logs are full. It warns about
certificates that expire within 30 days, clock skew and deleted data
directories, and lists the members that could create an empty cluster if all
data were lost. In JSON output, these messages appear under 'warnings', and the
members under 'may_bootstrap'.

Exit status:
  0   the cluster is available
  69  the cluster has no quorum or no primary, is waiting after a restore, or
      two clusters are serving

Examples:
  lockctl status
  lockctl status --watch
  lockctl status --json | jq '.view.primary'";

pub(crate) const MEMBERS: &str = "\
Examples:
  lockctl members                          list all members
  lockctl members add 4 10.0.0.4:7101      then start member 4 with an empty
                                           directory and this cluster's members
  lockctl members add 5 10.0.0.5:7101 --witness
  lockctl members promote 2                before you stop the primary
  lockctl members wait                     before you restart the next member
  lockctl members remove 1";

pub(crate) const SNAPSHOT: &str = "\
A restore ends all sessions, so the new cluster starts with all unreserved locks
free. Its fencing tokens are higher than the old cluster's.

Examples:
  lockctl snapshot save locks.backup
  lockctl snapshot save - | gzip > locks.backup.gz
  lockctl snapshot show locks.backup
  lock-server show locks.backup            list the locks in the backup
  lock-server restore locks.backup --id 1 --cluster 1=HOST:PORT --data-dir DIR
                                           create a new cluster's first member";

pub(crate) const COMPLETIONS: &str = "\
The bash, zsh and fish scripts also complete lock, semaphore and mark names, and
the command passed to 'run'.

Examples:
  lockctl completions bash > /etc/bash_completion.d/lockctl
  lockctl completions zsh > \"${fpath[1]}/_lockctl\"
  lockctl completions fish > ~/.config/fish/completions/lockctl.fish";

pub(crate) const BENCH: &str = "\
Each of these measurements runs for --duration:
  cached      acquire and release a lock that the session has cached
  uncached    acquire new locks, one at a time
  throughput  acquire new locks from --clients sessions, --in-flight in each
  hand-over   pass one lock between --clients sessions
  failover    with --kill-primary: the longest gap between grants

The following workloads acquire and release locks with the libraries' defaults.
Each runs sequentially and under load (--clients sessions of --tasks each):
  each name once  every acquisition uses a new name
  names move      all sessions choose from the same 2,000 names
  names stay      95 % of acquisitions use the session's own 250 names
  permits         one semaphore with a limit of 1,000 and 500 permits kept held
Latencies include the release call, which does not wait for the cluster.

With the default options, the benchmark takes about 30 s. It uses only lock
names that start with --prefix, and releases all its locks when it finishes.

Examples:
  lockctl bench
  lockctl bench --duration 1s --json
  lockctl bench --kill-primary             only for test clusters";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::options::arguments::Arguments;
    use crate::output::text::width;

    #[test]
    fn every_help_text_fits_into_80_columns() {
        let mut command = Arguments::command();
        command.build();
        let mut commands = vec![command];
        while let Some(command) = commands.pop() {
            let below = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in below.lines() {
                assert!(width(line) <= 80, "{}: {line}", command.get_name());
            }
            commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
        }
    }
}
