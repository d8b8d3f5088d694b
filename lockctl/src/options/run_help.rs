//! Text below the options in the help of `lockctl run`. Lines have at most 80 columns.

pub(crate) const RUN: &str = "\
lockctl waits until it holds all locks, runs the command, and releases the locks
after the command has ended. Several locks are acquired in one step, so two runs
cannot block each other.

The command gets these variables:
  LOCK_NAME, LOCK_TOKEN    name and fencing token of the first lock
  LOCK_NAMES, LOCK_TOKENS  the same of all locks, one per line, if there are
                           several; otherwise they are not set
  LOCK_SLOT                with --limit: the lowest number from 0 that no other
                           holder has, for example to choose a port
  LOCK_CLAIMED             with a ticket: 1 if it has obtained the lock, else 0
  LOCK_PERIOD              scheduled jobs: start of the period, in RFC 3339
It inherits all other variables, also LOCK_CREDENTIALS with its private key.

If the lease cannot be renewed, lockctl ends the command before another client
can get the lock: first with SIGTERM, and after --grace with SIGKILL. --max-hold
ends the command in the same way. Signals to lockctl are forwarded to the
command's process group, or with --single-child only to its first process.
Ctrl-Z does not suspend the command, because it would lose the lock.

After the command's first process has ended, its other processes get the time of
--linger under the lock. lockctl then ends and names them, but sends no process
a second SIGTERM.

With --outage-grace, lockctl pauses the command instead (SIGSTOP). It continues
the command when the cluster confirms the same lock. If the lock is lost, or
--outage-grace or --max-hold is over, it kills the command. Signals wait for the
end of the pause, and SIGTERM cuts it to 5 s. A pause does not reach work
elsewhere, such as a container or a SQL statement: use a longer --lease and
--outage-grace 0 for that.

A call that begins during an outage waits for the cluster until --wait is over.
Without --wait, it waits for its --outage-grace, and with a ticket for 1h. After
the command, lockctl tries to report the outcome and to release the lock until
the lease and --outage-grace are over, or until a signal arrives.

The command includes its descendants on this host, but no work behind ssh,
docker or systemd-run. A daemon, such as that of 'setsid -f', outlives the lock.
It ends if the lock is lost, or if the command ends with the status of timeout
(124) or of a signal that lockctl has not seen (129 to 192).

Only root can end processes of another user: write
'sudo lockctl run ...', not 'lockctl run ... sudo'. lockctl cannot act while it
is stopped or its host is suspended. If two writers at once would do damage,
send LOCK_TOKEN with each read and write, and let the storage refuse a token
that is smaller than an earlier one.

Name all locks that the command needs. A run inside a run exits with 75 at once
if the runs around it hold what it needs, unless su or sudo is between them.
Other nested runs can block each other, which 'lockctl deadlocks' shows.

With --any, one lock is enough, and LOCK_NAME tells the command which. lockctl
takes the first one without a holder, or else waits for all.

With --value, others see the text while the lock is held, for example the
address of a leader.

With --transfer, the lock stays taken after the command has succeeded. A later
run on any host takes it over with --ticket, ahead of all waiters and with a new
token. A ticket works once. After that, --ticket waits for the lock as usual,
and --claim fails. If the command fails, the lock is released. To free a parked
lock early, use 'lockctl cancel-ticket FILE'.

With --as, the run borrows the lock from that holder's reservation, ahead of all
other waiters. The lock returns to the reservation however the command ends. If
the holder has no reservation, it is an ordinary run. See 'lockctl reserve'.

With --limit, NAME is a semaphore, which is independent of the lock of that
name. Clients get their permits in the order in which they asked. If their
limits differ, each waits until it fits under its own.

With --schedule or --once-per, the first call of each period starts the command.
The others say who ran it, and exit with 0. So does a call that finds a run
still active, after --wait if that is given. If the holder of the lock has begun
no run after 5 s, the status is 75, or 0 if the cluster knows the schedule and
so reports the missed start. A failed run counts, unless you pass
--retry-failed. 'lockctl marks' lists the latest runs and their outcomes.

--schedule does not wait for a start: cron or another scheduler calls lockctl.
A period runs from one start to the next. A call that is up to 60 s early, at
most half the interval, counts for the coming start. The expression is
'MINUTE HOUR DAY MONTH WEEKDAY' with *, ?, lists, ranges, steps and names, or
one of @hourly, @daily, @weekly, @monthly and @yearly. 0 and 7 are Sunday, and
the DAY L is the last one. CRON_TZ=ZONE before it replaces --time-zone.
If neither DAY nor WEEKDAY is *, either must match, and with +WEEKDAY both.
lockctl refuses '0 0 */2 * 1', because cron and Kubernetes disagree about it.

When the clocks change, a skipped time starts at the change, and a repeated time
starts only in its first pass. If MINUTE or HOUR begins with *, a skipped time
has no start, and a repeated time has two. lockctl has the rules of all zones
built in, and prefers those of the host.

With --once-per, each host finds the period by its own clock, so a start near a
boundary can count for the neighbouring period. --offset moves the boundaries.
Periods of 1d begin at midnight UTC, and those of 7d on Thursday.

A lock name that starts with '-' needs a '--' before it:
  lockctl run -- -x -- ./job.sh

Exit status: that of the command, 128 + N if signal N ended it, or
  2    error in the command line, a variable or a configuration file
  69   the cluster or its majority does not answer, or a quota or limit is full
  71   an operation of this host failed
  75   the lock was in use for too long, or a run around this one holds it
  76   the command was ended: its lock was lost or about to be lost, or it ran
       longer than --max-hold; or the ticket of --claim is spent
  77   the access rules of the cluster do not allow it
  78   the job was skipped because of a run with another schedule
  126  the command is not executable
  127  the command does not exist

Examples:
  lockctl run backup -- ./backup.sh
  lockctl run --try nightly -- make report || [ $? -eq 75 ]
  lockctl run --wait 30s --lease 1m deploy/web -- ./deploy.sh
  lockctl run --single-child --value \"$(hostname):8080\" leader -- ./serve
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
  lockctl run a b -- sh -c 'echo \"$LOCK_NAMES\"'";
