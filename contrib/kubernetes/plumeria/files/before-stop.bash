# Delays the stop of this member while the majority needs it.
# shellcheck shell=bash
doubts=0
# The way out. A kubelet ignores a shorter grace period while this hook runs. The file ends with the pod.
stop_now=/dev/shm/stop-now
# A failover or a failed DNS query must not end the wait, so only five doubts in a row do.
while ((doubts < 5)) && [[ ! -e $stop_now ]]; do
    members=$(lockctl members --json | grep -o '{"id":[^}]*')
    working=$(grep -E '"role":"(primary|backup|witness)"' <<< "$members" | grep '"in_sync":true')
    voters=$(grep -v '"role":"learner"' <<< "$members" | grep -c .)
    others=$(grep -v "^{\"id\":$LOCK_SERVER_ID," <<< "$working" | grep -c .)
    if ((others > voters / 2 || voters == 1 || voters == 2)); then
        break
    fi
    # Waiting is useless if the majority is lost already, or if all ready pods are being stopped.
    if (($(grep -c . <<< "$working") > voters / 2)) && getent hosts "$READY_SERVICE" > /dev/null; then
        doubts=0
        echo "the stop waits for another member: only $others of $voters members would remain;" \
            "to stop anyway, run 'touch $stop_now' in this pod" >> /proc/1/fd/2
    else
        ((doubts += 1))
        echo "the stop finds no majority to protect (check $doubts of 5)" >> /proc/1/fd/2
    fi
    sleep 2
done
