//! The text that follows the options in the help for `lockctl run`. Lines are at most 80 columns wide.

pub(crate) const USAGE: &str = "lockctl run [OPTIONS] NAME -- COMMAND [ARGUMENT]...
       lockctl run [OPTIONS] --all NAME... -- COMMAND [ARGUMENT]...";

pub(crate) const RUN: &str = "\
lockctl waits until it holds the lock, runs the command, and releases the lock
when the command exits. With --all, it acquires several locks atomically, so two
runs cannot deadlock over them.

lockctl sets these environment variables for the command:
  LOCK_NAME, LOCK_TOKEN    the first lock's name and fencing token
  LOCK_NAMES, LOCK_TOKENS  all names and tokens, one per line; set only if there
                           are several locks
  LOCK_SLOT                with --limit: the lowest number, from 0, not used by
                           another holder; useful for choosing a port
  LOCK_CLAIMED             with a ticket: 1 if it claimed the lock, otherwise 0
  LOCK_PERIOD              for scheduled jobs: the period's start (RFC 3339)
The command inherits all other variables, including LOCK_CREDENTIALS and the
private key it contains.

If the lease cannot be renewed, lockctl terminates the command before another
client can acquire the lock, sending SIGTERM and then, after --grace, SIGKILL.
It does the same when --max-hold expires.

lockctl forwards signals to the command's first process. SIGINT, SIGQUIT and a
terminal's hangup go to its whole process group. Ctrl-Z does not suspend the
command, because that would lose the lock.

If the command's first process succeeds, lockctl waits up to 1h for any others
to finish under the lock, and the run fails if it has to terminate one. After a
failure, SIGTERM, SIGINT or SIGQUIT, it waits only 5 s. See also --linger.

With --outage-grace, lockctl pauses the command with SIGSTOP, and resumes it
once the cluster confirms that the lock is still held. It kills the command if
the lock is lost, or if --outage-grace or --max-hold expires. Signals are
deferred until the pause ends, and SIGTERM shortens the pause to 5 s. Work
running elsewhere, such as a container or SQL statement, cannot be paused, so
use a longer --lease and --outage-grace 0 for it.

If lockctl starts during an outage, it waits for the cluster until --wait
expires. Without --wait, it waits for the --outage-grace period, or for 1h if it
has a ticket. After the command exits, lockctl keeps trying to report the
outcome and release the lock until the lease and --outage-grace run out, or
until it receives a signal.

lockctl tracks the command's descendants on this host, but not work started
through ssh, docker or systemd-run. Daemons, such as those started by
'setsid -f', outlive the lock. They are terminated if the lock is lost, or if
the command's exit code indicates a timeout (124) or a signal that lockctl did
not see (129 to 192).

Only root can terminate another user's processes, so use 'sudo lockctl run ...'
rather than 'lockctl run ... sudo'.

lockctl cannot stop the command while it is itself stopped or its host is
suspended. If concurrent writers could do damage, send LOCK_TOKEN with every
read and write, and have your storage reject tokens lower than one it has seen.

Take all the locks that the command needs in a single run, with --all. A nested
run exits immediately with code 75 if an enclosing run holds what it needs,
unless su or sudo separates them. Other nested runs can deadlock, which you can
detect with 'lockctl deadlocks'.

With --any, lockctl takes the first lock that has no holder, or joins every
queue if they are all busy. LOCK_NAME tells the command which lock it got.

With --value, other clients can read the text, such as a leader's address, for
as long as the lock is held.

With --transfer, the lock stays held after the command succeeds. A later run on
any host can claim it with --ticket, ahead of all waiters and with a new token.
A ticket works only once: after that, --ticket waits for the lock as usual, and
--claim fails. If the command fails, the lock is released. To free a parked lock
early, use 'lockctl cancel-ticket FILE'.

With --as, the run borrows the lock ahead of all other waiters, and returns it
to the reservation however the command exits. If the holder has no reservation,
the run acquires the lock as usual. See 'lockctl reserve'.

With --limit, NAME refers to a semaphore, which is independent of any lock with
the same name. Permits are granted in the order they were requested. If clients
use different limits, each waits until it fits within its own.

With --schedule or --once-per, the first call in each period runs the command.
Later calls report who ran it and exit with code 0, as does a call that finds a
run still active (once any --wait has expired). If the lock's holder has not
started a run within 5 s, the exit code is 75, or 0 if the cluster knows the
schedule and will report the missed start. A failed run uses up its period
unless you pass --retry-failed. 'lockctl marks' lists the latest runs and their
outcomes.

--schedule does not wait for the start time, so call lockctl from cron or
another scheduler. A period lasts from one start time to the next. A call counts
towards the next start if it is early by at most 60 s or half the interval,
whichever is less.

The schedule is either 'MINUTE HOUR DAY MONTH WEEKDAY', with *, ?, lists,
ranges, steps and names, or one of @hourly, @daily, @weekly, @monthly and
@yearly. Weekdays 0 and 7 are both Sunday, and L is the last day of the month. A
CRON_TZ=ZONE prefix can replace --time-zone. If neither DAY nor WEEKDAY is *,
one of them must match, or both if you write +WEEKDAY. lockctl rejects
'0 0 */2 * 1', because cron and Kubernetes interpret it differently.

When the clocks change, a job scheduled for a skipped time starts at the change,
and one scheduled for a repeated time starts only the first time round. However,
if MINUTE or HOUR begins with *, skipped times are dropped and repeated times
run twice. lockctl has built-in rules for all time zones, but prefers the
host's.

With --once-per, each host uses its own clock to determine the period. A call in
the last second of a period (or its last tenth, if that is shorter) waits for
the next one. Periods of 1d begin at midnight UTC, and periods of 7d on
Thursday. Use --offset to move the boundaries.

If a lock name starts with '-', put '--' before it:
  lockctl run -- -x -- ./job.sh

Exit status: the command's own, 128 + N if it was killed by signal N, or
  2    invalid command line, environment variable or configuration file
  69   the cluster is unreachable, has no quorum, or has hit a quota or limit
  70   the command succeeded, but processes it left running were terminated
  71   a local operation failed
  75   timed out waiting for the lock, or an enclosing run holds it
  76   the command was terminated because its lock was lost or about to be lost,
       or because it exceeded --max-hold; or the --claim ticket is spent
  77   denied by the cluster's access rules
  78   the job was skipped because of a run with a different schedule
  126  the command is not executable
  127  the command does not exist

Examples:
  lockctl run backup -- ./backup.sh
  lockctl run --try nightly -- make report || [ $? -eq 75 ]
  lockctl run --wait 30s --lease 1m deploy/web -- ./deploy.sh
  lockctl run --value \"$(hostname):8080\" leader -- ./serve
  lockctl run --shared data -- ./read.sh
  lockctl run --any gpu/0 --any gpu/1 -- sh -c './train --gpu ${LOCK_NAME#*/}'
  lockctl run --limit 3 --weight 2 encode -- ./encode.sh
  lockctl run --schedule '0 3 1 * *' --time-zone Europe/London bill -- ./bill.sh
  lockctl run --outage-grace 10m import -- ./import.sh
  lockctl run --max-hold 2h backup -- ./backup.sh
  lockctl run --once-per 1d --offset 12h report -- ./report.sh
  lockctl run --once-per 1h --retry-failed --wait 30m sync -- ./sync.sh
  lockctl run --transfer ticket --within 10m deploy/web -- ./build.sh
  lockctl run --ticket ticket deploy/web -- ./deploy.sh
  lockctl run --all a b -- sh -c 'echo \"$LOCK_NAMES\"'";
