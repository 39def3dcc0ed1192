# shellcheck shell=bash
# Two hosts that keep triggering jobs during a runbook. The caller defines `fail`, and `as_client HOST SCRIPT` for hosts 1 and 2.

# trigger HOST WAIT JOB TIME: triggers one occurrence of a job, which appends its number and token to a file.
trigger() {
    as_client "$1" "ticketing run --wait $2 --schedule '* * * * *' --at $4 $3 -- sh -c 'echo \$TICKETING_NUMBER \$TICKETING_FENCE'" \
        >>"$triggers/$3" 2>>"$triggers/errors"
}

# Each round repeats the only occurrence of `nightly`, and triggers the next one of `tick`.
trigger_rounds() {
    local time=$epoch
    until [ -e "$triggers/stop" ]; do
        if trigger "$1" "$2" nightly "$epoch" && trigger "$1" "$2" tick "$time"; then
            echo "$time" >>"$triggers/succeeded$1"
            time=$((time + 60))
        else
            echo "$time" >>"$triggers/failed$1"
        fi
        sleep 0.3
    done
}

# start_triggers WAIT: starts the hosts. Each call numbers its occurrences above those of the previous one.
epoch=1500000000
start_triggers() {
    local host
    triggers=$(mktemp -d -p "$PWD")
    epoch=$((epoch + 6000000))
    trigger_pids=()
    touch "$triggers"/{succeeded,failed}{1,2}
    for host in 1 2; do
        trigger_rounds "$host" "$1" &
        trigger_pids+=($!)
    done
    await_rounds succeeded
}

# await_rounds succeeded|failed: waits until each host has had such a round that started after this call.
await_rounds() {
    local host wanted=() deadline=$((SECONDS + 120))
    for host in 1 2; do
        wanted[host]=$(($(wc -l <"$triggers/$1$host") + 2))
    done
    for host in 1 2; do
        until [ "$(wc -l <"$triggers/$1$host")" -ge "${wanted[host]}" ]; do
            [ $SECONDS -lt $deadline ] || fail "no round has $1 on host $host: $(tail -n 5 "$triggers/errors")"
            sleep 0.1
        done
    done
}

# Stops the hosts, and checks that `nightly` ran once and that the tokens increased.
stop_triggers() {
    await_rounds succeeded
    touch "$triggers/stop"
    wait "${trigger_pids[@]}"
    [ "$(wc -l <"$triggers/nightly")" = 1 ] || fail "a recorded job ran again: $(<"$triggers/nightly")"
    sort --check --unique --numeric-sort --key 2 "$triggers/tick" || fail "a token did not increase"
}

# Starts the hosts, and a holder that keeps one lock.
start_workload() {
    start_triggers 60
    mkfifo "$triggers/finish"
    as_client 1 "ticketing run --quiet --wait 60 holder -- sh -c 'echo holding; read -r line'" \
        <>"$triggers/finish" >"$triggers/holder" &
    holder_pid=$!
    until [ -s "$triggers/holder" ]; do
        kill -0 $holder_pid || fail "the holder did not start"
        sleep 0.1
    done
}

# Checks that the holder kept its lock, that no trigger failed, and that every occurrence ran once.
finish_workload() {
    stop_triggers
    echo 1<>"$triggers/finish"
    wait "$holder_pid" || fail "the holder lost its lock"
    [ -z "$(cat "$triggers"/failed?)" ] || fail "a trigger failed: $(<"$triggers/errors")"
    diff <(sort --unique "$triggers"/succeeded?) <(cut -d ' ' -f 1 "$triggers/tick") || fail "an occurrence did not run exactly once"
}
