#!/bin/sh
# Installs this member of a Plumeria cluster, and starts it with its timer for backups. Run it as root on the
# member's host, after you have installed the package. On a host that has this member, it replaces only
# the certificate.
set -eu
cd "$(dirname "$0")"
to=/etc/plumeria
certificate=$(echo tls/member-*.crt)

fail() {
    echo "install: $1; nothing was changed" >&2
    exit 2
}

start_over="if that member has never served, stop it, and remove $to and its data directory"
[ "$(id -u)" = 0 ] || fail "run it as root"
id plumeria > /dev/null 2>&1 || fail "the user plumeria is missing, so install the package first"
if [ -e $to/plumeria.toml ]; then
    cmp -s tls/ca.crt $to/tls/ca.crt || fail "$to has a member with another CA; $start_over"
    [ -e "$to/$certificate" ] || fail "$to has another member than this one; $start_over"
fi

install -d -m 755 $to $to/tls
install -m 644 -t $to/tls tls/*.crt
install -g plumeria -m 640 -t $to/tls tls/*.key
install_once() {
    if [ -e "$2" ]; then echo "$2 already exists; keeping it"; else install -m 644 "$1" "$2"; fi
}
# Under its own name, it would be the default of all clients on this host.
install_once lockctl.toml $to/backup.toml
install_once plumeria.toml $to/plumeria.toml
members() { sed -n 's/^cluster *= *//p' "$1"; }
if [ "$(members plumeria.toml)" != "$(members $to/plumeria.toml)" ]; then
    # The lists must be equal only until the cluster exists. Later folders have no bootstrap code.
    if grep -q '^bootstrap-code' plumeria.toml; then
        echo "install: the installed member has another list of members than this folder; $start_over" >&2
    else
        echo "if the members have changed, set cluster = $(members plumeria.toml) in $to/plumeria.toml"
    fi
fi

# A plain start would wait in silence, for example for an address that this host does not have.
systemctl reset-failed plumeria.service 2> /dev/null || true
systemctl enable --now --no-block plumeria.service plumeria-backup.timer
property() { systemctl show --value --property "$1" plumeria.service; }
# The unit is also active while its member waits for an operator.
waiting='waiting to start: '
seconds=0 said=
until state=$(systemctl is-active plumeria.service) && ! property StatusText | grep -q "^$waiting"; do
    if [ "$state" = failed ]; then
        journalctl --sync
        echo "install: the member has not started: $(journalctl --identifier lock-server --lines 1 --output cat)" >&2
        exit 1
    fi
    reason=$(property StatusText)
    reason=${reason#"$waiting"}
    if [ -z "$reason" ] && [ "$(property SubState)" = auto-restart ]; then
        reason="it has ended with status $(property ExecMainStatus), and 'journalctl -u plumeria' has the cause"
    fi
    [ "$state" != inactive ] || reason="the host has not reached network-online.target"
    if [ $seconds -ge 2 ] && [ -n "$reason" ] && [ "$reason" != "$said" ]; then
        echo "install: the member waits, and continues to do so after Ctrl-C: $reason" >&2
        said=$reason
    fi
    sleep 1
    seconds=$((seconds + 1))
done
