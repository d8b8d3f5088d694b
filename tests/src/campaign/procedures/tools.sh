#!/bin/sh
# The programs ssh, scp, sudo, systemctl and journalctl of the random operator's hosts, as far as the manual uses them.
# This script runs under each of these names. `site.rs` describes the directories.
set -eu

is_running() { ! flock -sn "$HOME/running" true; }

# As under systemd, a member has its own session. It is not restarted, so the test notices each end.
start() {
    if is_running; then return; fi
    install -d -m 700 /var/lib/plumeria
    (
        flock 9
        {
            setsid lock-server --config /etc/plumeria/plumeria.toml 9>&- &
            echo $! > "$HOME/pid"
            wait $! && status=0 || status=$?
            echo "the member has ended with status $status"
        } < /dev/null >> "$HOME.log" 2>&1 &
    ) 9> "$HOME/running"
    until [ -s "$HOME/pid" ] || ! is_running; do sleep 0.2; done
    if [ "${1-}" = --no-block ]; then return; fi
    until [ -n "$(ss -4Hltn 'sport = 7101')" ] || ! is_running; do sleep 0.2; done
}

stop() {
    if is_running; then kill "-$1" "$(cat "$HOME/pid")" || true; fi
    flock "$HOME/running" rm -f "$HOME/pid"
}

case ${0##*/} in
ssh)
    [ "$1" != -t ] || shift
    node=${1##*.}
    shift
    export HOME="/run/site/host-$node"
    cd "$HOME"
    # shellcheck disable=SC2016
    PATH=$HOME/programs:$PATH exec nsenter "--net=/run/netns/node-$node" unshare --mount sh -ec '
        for dir in var/lib srv dev/shm etc; do mount -n --bind $dir /$dir; done
        unset LOCK_CONFIG
        eval "$*"' ssh "$@"
    ;;
scp)
    node=${3##*.}
    cp -r "$2" "/run/site/host-${node%:}"
    ;;
sudo)
    [ "$1" != -u ] || shift 2
    exec "$@"
    ;;
journalctl) tail -n 2 "$HOME.log" ;;
systemctl)
    case $1 in
    start | enable) start "$2" ;;
    stop | disable) stop TERM ;;
    kill) stop KILL ;;
    restart) stop TERM && start ;;
    is-active) is_running || { echo failed && exit 3; } ;;
    reset-failed | show) ;;
    *) echo "systemctl $1 is not imitated" >&2 && exit 1 ;;
    esac
    ;;
esac
