#!/bin/sh
# Runs a command on Linux while a session holds the lock `backup`.
#
# Usage: sh with-lock.sh COMMAND... docs/clients/http.md explains the rules that it follows.
set -eu
[ $# -gt 0 ] || set -- sleep 1
url=${LOCK_URL:-http://127.0.0.1:7180} session='' number=0 valid_until=0 work=''
ask() { # METHOD PATH TIMEOUT [BODY]. Sets $answer, or fails.
    number=$((number + 1))
    answer=$(curl -sSf --noproxy '*' -X "$1" "$url/v1/$2" -m "$3" -d "${4-}" \
        -H "Lock-Session: $session" -H "Lock-Sequence: $number")
}
field() { printf '%s\n' "$answer" | sed -n "s/.*\"$1\":\"*\([0-9a-f]*\).*/\1/p"; }
now() { cut -d. -f1 /proc/uptime; }
renew() { # Exits unless the lock outlasts the next round: 1 s of sleep and 2 s for the request.
    sent=$(now)
    if ask PUT session 2; then ms=$(field valid_ms) && valid_until=$((sent + ${ms:-0} / 1000)); fi
    [ $((valid_until - $(now))) -gt 3 ] || { echo 'the lock is lost' >&2; exit 76; }
}
stop() { [ -z "$work" ] || kill -s KILL -- "-$work" 2> /dev/null || :; wait; ask DELETE session 2 || :; }

ask POST session 5 '{"name": "with-lock.sh"}'
session=$(field session)
trap stop EXIT
trap 'exit 1' HUP INT TERM
ask POST 'locks?name=backup&wait=5s' 15
LOCK_TOKEN=$(field token) && export LOCK_TOKEN
renew
echo "I hold backup with token $LOCK_TOKEN"
setsid "$@" & work=$! # With a process group of its own, so that `stop` ends its children too.
while kill -0 "$work" 2> /dev/null; do sleep 1; renew; done
wait "$work"
