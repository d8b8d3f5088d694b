# Restores the survivor's store once. The arguments are those of `lock-server restore`.
# shellcheck shell=bash
set -euo pipefail
data=/var/lib/plumeria/data
marker=$data.survived
# The marker expires when a member writes to the store, because a later restore can have the same arguments.
if [[ -f $marker && $(head -n 1 "$marker") == "$*" && -z $(find "$data" -newer "$marker") ]]; then
    echo "this volume was restored before, with this result:"
    tail -n +2 "$marker"
    exit
fi
{ echo "$*"; lock-server restore "$@" 2>&1; } | tee "$marker.new"
# The operator deletes the other volumes after a success.
if grep -q 'its marks are left out' "$marker.new"; then
    echo "DELETE NO CLAIM: a source is of another cluster than this volume, which has been restored"
    echo "to keep that source's marks, make its member restore.survivor, and name this member in restore.lost"
    echo "to continue without them, name all other members in restore.lost, and clear restore.file"
    exit 1
fi
mv "$marker.new" "$marker"
sync -f "$marker"
