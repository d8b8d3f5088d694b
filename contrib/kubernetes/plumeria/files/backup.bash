# Saves a backup, checks it, and only then deletes the oldest ones.
# shellcheck shell=bash
set -euo pipefail
mkdir -p "$FOLDER"
cd "$FOLDER"
file=$(date -u +%Y-%m-%dT%H%M%SZ).backup
lockctl snapshot save "$file"
lockctl snapshot show "$file" > /dev/null
printf '%s\n' ????-??-??T??????Z.backup | sed "/$file/d" | head -n "-$((KEEP - 1))" | xargs -r rm -v --
