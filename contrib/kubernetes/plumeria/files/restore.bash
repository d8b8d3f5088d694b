# Restores the member's store once. The arguments are those of `lock-server restore`.
# shellcheck shell=bash
set -euo pipefail
if [[ $LOCK_SERVER_ID != 1 ]]; then
    echo "only member 1 is restored, because each restore creates a cluster of its own"
    exit
fi
marker=$LOCK_SERVER_DATA_DIR.restored
if [[ -f $marker && $(< "$marker") == "$*" ]]; then
    echo "this volume was restored before, so the member continues with its data"
    exit
fi
if ! lock-server restore "$@"; then
    [[ ! -d /backup ]] || find /backup -name lost+found -prune -o -name '*.backup' -printf 'available: %P\n' | sort
    exit 1
fi
echo "$*" > "$marker"
sync -f "$marker"
