#!/bin/sh
# The daily job under lockctl. Its first argument is the offset of the period.
# It has no fence, and appends each row to the file NAME.parts.
echo calling
# shellcheck disable=SC2016
exec lockctl run --config=/dev/null --once-per=1d --offset="$1" --retry-failed --lease="$3ms" --outage-grace="$4ms" "$2" -- \
    sh -c 'while read -r part; do echo "$part $LOCK_TOKEN" >> "$LOCK_NAME.parts"; done'
