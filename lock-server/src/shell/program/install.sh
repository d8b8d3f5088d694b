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
    [ -e "$to/$certificate" ] || fail "$to has another member than this one"
fi

install -d -m 755 $to $to/tls
install -m 644 -t $to/tls tls/*.crt
install -g plumeria -m 640 -t $to/tls tls/*.key
for file in lockctl.toml plumeria.toml; do
    if [ -e $to/$file ]; then echo "$to/$file exists and is kept"; else install -m 644 -t $to $file; fi
done
systemctl enable --now plumeria.service plumeria-backup.timer
