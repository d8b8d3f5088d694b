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

[ "$(id -u)" = 0 ] || fail "run it as root"
id plumeria > /dev/null 2>&1 || fail "the user plumeria is missing, so install the package first"
if [ -e $to/plumeria.toml ]; then
    cmp -s tls/ca.crt $to/tls/ca.crt || fail "$to has a member with another CA"
    [ -e "$to/$certificate" ] || fail "$to has another member than this one; if that member has never served, stop it and remove $to"
fi

install -d -m 755 $to $to/tls
install -m 644 -t $to/tls tls/*.crt
install -g plumeria -m 640 -t $to/tls tls/*.key
install_once() {
    if [ -e "$2" ]; then echo "$2 exists and is kept"; else install -m 644 "$1" "$2"; fi
}
# Under its own name, it would be the default of all clients on this host.
install_once lockctl.toml $to/backup.toml
install_once plumeria.toml $to/plumeria.toml
systemctl enable --now plumeria.service plumeria-backup.timer
