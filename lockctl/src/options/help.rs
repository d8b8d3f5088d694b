//! Text below the options in the help of each command. Lines have at most 80 columns.

pub(crate) const LOCKCTL: &str = "\
Examples:
  lockctl run backup -- ./backup.sh        run it while no other host does
  lockctl run --try backup -- ./backup.sh  skip it if another host runs it
  lockctl run --limit 3 encode -- ./job    run at most three at once
  lockctl run --once-per 1h sync -- ./job  run it on one host each hour
  lockctl reserve lab --as ann --for 2d    keep a lock without a process
  lockctl why backup                       show why a job waits for this lock
  lockctl locks orders/                    show which clients hold which locks
  lockctl usage                            show which client fills the cluster
  lockctl status                           show whether the cluster serves

A TIME is a number with one of the time units ms, s, m (minutes), h, d or w,
such as 500ms, 30s or 1h30m. Only 'lockctl history' also takes dates.

A configuration file is TOML with the keys endpoints, tls-cert, tls-key, tls-ca,
tls-cluster and outage-grace. Options and variables take precedence over it.

Exit status:
  0   success
  1   the lock is not held as the command line says, or there is no such mark
      or session
  2   error in the command line, a variable or a configuration file
  69  the cluster or its majority does not answer, or a quota or limit is full
  71  an operation of this host failed
  77  the access rules of the cluster do not allow it
The help of run, acquire, release and reserve lists further ones.";

pub(crate) const ACQUIRE: &str = "\
For scripts that cannot be one command. Prefer 'lockctl run' where possible: it
ends the command if the lock is lost. 'acquire' ends nothing. So send the token
with each read and write, and check the exit status of 'lockctl release'.

A background process holds the lock until 'lockctl release NAME', or until the
script that called lockctl ends. If 'acquire' is the script's last command,
apart from an '||' clause, the lock is held for the program that called the
script, such as make. If only commands such as echo or set follow, lockctl
guesses and prints a warning. Then pass --pid $$ for the script, or --pid $PPID
for its caller.

While the subshell that has acquired a lock runs, other subshells are other
clients: they wait, and cannot release it. If it ends without a release, the
lock belongs to the shell around it.

Use --pid if the lock must belong to another process, for example in the steps
of a CI job. 'release' then needs the same --pid. SIGTERM to the background
process also releases the lock. It ignores all other signals.

With --limit, it acquires a permit of the semaphore NAME. --json shows the slot.
A script can hold one lock or permit of each name.

Exit status:
  0   the lock is held
  2   error in the command line, the lock is already acquired, or no process
      stays that could hold it
  69  the cluster or its majority does not answer, or a quota or limit is full
  75  the lock was in use for too long
  77  the access rules of the cluster do not allow it

Examples:
  token=$(lockctl acquire --wait 30s deploy/web) || exit
  ./build.sh && ./deploy.sh --token \"$token\"
  lockctl release deploy/web || echo 'lock lost: check the deployment'";

pub(crate) const RELEASE: &str = "\
The command releases only a lock that the same script, or the program that
called the script, acquired. 'lockctl inspect' shows the holder of any lock, and
'lockctl force-release' takes a lock from its holder.

Exit status:
  0   the lock was held until now, and is released
  1   the caller did not acquire the lock
  76  the lock was lost earlier: another client may have held it since";

pub(crate) const LOCKS: &str = "\
A client may keep a lock for its next use. Such a lock is listed, too. Names
with blanks or quotes are shown as a shell takes them. Semaphores have their own
list: 'lockctl semaphores'.

Examples:
  lockctl locks orders/
  lockctl locks --watch --interval 2s
  lockctl locks --json | jq -r '.[] | select(.waiters != []) | .name'";

pub(crate) const WHY: &str = "\
The command shows the waiters and the holders of NAME. If a holder waits too, it
follows that wait, up to the holders that wait for nothing. A wait of a 'lockctl
run' inside another one counts as a wait of the outer one. It ends nothing.

Without NAME, it lists all clients that wait, the longest wait first. If no
client waits for NAME, it lists the waits that have NAME as a part of their
lock, client or host, or as their process id.

In JSON, 'value' is the text that a holder has published. Only the first 30
steps and 10 blockers have it. The waiter of an inner run has 'inside', the
sessions of its outer runs.

Examples:
  lockctl why
  lockctl why deploy/web
  lockctl why deploy/web --json | jq -r '.blockers[] | [.host, .pid] | @tsv'";

pub(crate) const DEADLOCKS: &str = "\
The command lists a cycle only if two readings, 1 s apart, show the same waits.
A cycle is a possible deadlock, not a certain one: a program with several tasks
can release one lock while it waits for another. A wait of a 'lockctl run'
inside another one counts as a wait of the outer one. It ends nothing.

The exit status is 0 with and without cycles. In JSON, a link has
'inner_session' if its blocker waits through an inner run.

Examples:
  lockctl deadlocks
  lockctl deadlocks --json | jq -e 'length == 0'";

pub(crate) const SEMAPHORES: &str = "\
A semaphore exists while a client holds or waits for one of its permits. USED is
the sum of the holders' weights. LIMIT is a range if the clients' limits differ.
'lockctl inspect NAME' shows each permit.

Examples:
  lockctl semaphores
  lockctl semaphores --json | jq '.[] | select(.waiters != []) | .name'";

pub(crate) const INSPECT: &str = "\
The command also shows the semaphore, the reservations and the mark of this
name.

Examples:
  lockctl inspect deploy/web
  lockctl inspect -- -x                    a name that starts with '-'";

pub(crate) const WATCH: &str = "\
The command first prints the current state, then each change with the number of
its op. If the cluster does not answer, it prints 'silent' within 10 s. After
the outage it prints the missed changes or the state again, and 'resumed'.

A client may keep a lock for its next use. The lock is then held without a
change, until another client wants it. A lock with a value is never kept.

Events: granted, downgraded, value, released, lost, waiting, left (the queue).
Events of semaphores: semaphores (their state, if there are any),
permit_granted, permit_released, permit_lost, permit_waiting, permit_left.
They are in order among themselves, but not with those of locks.

Examples:
  lockctl watch orders/
  lockctl watch --exact leader             not 'leader-test'
  lockctl watch --json --exact leader | jq -r '.value // empty'";

pub(crate) const SESSIONS: &str = "\
A session is one client program or one 'lockctl run'. HELD includes locks that
the client only keeps for its next use. LEASE-LEFT is the time until the session
expires, unless the client renews its lease. 'ends' means that an operator has
ended it. ENTRIES counts the lock entries of its locks, waits, permits and
values. With TLS, IDENTITY is the name in the client's certificate.

Examples:
  lockctl sessions
  lockctl sessions --json | jq '.[] | select(.host == \"db1\")'";

pub(crate) const FORCE_RELEASE: &str = "\
The cluster tells the holder that it lost the lock. Other clients can get the
lock when the holder has confirmed, or when its lease would have ended. With
--now they can get it immediately, while the old holder may still use it. Then
only fencing tokens protect your data. The same holds for a permit of a
semaphore. The token says which lock or permit is meant.

A reservation ends immediately, or after the valid_ms that its holder has got
over HTTP. A borrowed lock returns to its reservation.

A dead session retains its locks for its lock delay, or until a client of its
recovery group has recovered its work. --without-recovery frees such a lock.
Work that the dead client had not finished may be lost.

Exit status: 1 if no session holds the lock with that token.

Examples:
  lockctl inspect deploy/web               shows the token
  lockctl force-release deploy/web --token 4711";

pub(crate) const STATUS: &str = "\
The command also says if the cluster serves but opens no sessions, for example
because the logs of its members are full. It warns of certificates that expire
within 30 days, of clocks that differ, and of deleted data directories. With
--json, such lines are in 'warnings'. It also names the members that can create
an empty cluster after a loss of all data. With --json, they are in
'may_bootstrap'.

Exit status:
  0   the cluster serves
  69  no majority answers, the cluster has no primary or waits after a restore,
      or two clusters serve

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
A restore ends all sessions, so all locks without a reservation are free in the
new cluster. Its fencing tokens continue above those of the old cluster.

Examples:
  lockctl snapshot save locks.backup
  lockctl snapshot save - | gzip > locks.backup.gz
  lockctl snapshot show locks.backup
  lock-server show locks.backup            the locks at that time
  lock-server restore locks.backup --id 1 --cluster 1=HOST:PORT --data-dir DIR
                                           the first member of a new cluster";

pub(crate) const COMPLETIONS: &str = "\
bash, zsh and fish also complete the names of locks, semaphores and marks, and
the command of 'run'.

Examples:
  lockctl completions bash > /etc/bash_completion.d/lockctl
  lockctl completions zsh > \"${fpath[1]}/_lockctl\"
  lockctl completions fish > ~/.config/fish/completions/lockctl.fish";

pub(crate) const BENCH: &str = "\
Each measurement takes --duration:
  cached      acquire and release a lock that the session already has
  uncached    acquire a new lock, one at a time
  throughput  acquire new locks with --clients sessions, --in-flight in each
  hand-over   pass one lock between --clients sessions
  failover    with --kill-primary: longest time in which no lock is granted

The workloads acquire and release with the default settings of a client. Each
runs under load, with --tasks in each of --clients sessions, and one at a time:
  each name once  every acquire has a new name
  names move      all sessions choose among the same 2,000 names
  names stay      95 % of the acquires use 250 names of their own session
  permits         one semaphore with a limit of 1,000, of which 500 stay held
A latency includes the call that releases, which does not wait for the cluster.

With the default options, the benchmark takes about 30 s.
The names of all locks start with --prefix. All are released at the end.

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
