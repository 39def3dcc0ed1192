# shellcheck shell=bash
# Step runner for .ci/run and .ci/full. The step `a-b` is the function `step_a_b`.

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
# Incremental state and debug data would take several gigabytes, and CI has no use for them.
[ "${CI-}" != true ] || export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
# The conformance tests open thousands of sockets.
ulimit -n "$(ulimit -Hn)"
scratch=$(mktemp -d)
touch "$scratch/summary"

# stop_descendants PID [SIGNAL]: signals the descendants of a process, and adds their ids to the array `signalled`.
stop_descendants() {
    local child
    for child in $(pgrep --parent "$1"); do
        stop_tree "$child" "${2:-TERM}"
    done
}

# stop_tree PID SIGNAL: the same, including the process itself.
stop_tree() {
    # Stop it first, so that it starts nothing new.
    kill -STOP "$1" 2>/dev/null || return 0
    stop_descendants "$1" "$2"
    signalled+=("$1")
    kill -"$2" "$1" 2>/dev/null || true
    kill -CONT "$1" 2>/dev/null || true
}
trap 'stop_descendants $$; rm -r "$scratch"' EXIT

fail() {
    echo "error: $*" >&2
    exit 1
}

# Ends the current step because a prerequisite is missing. It fails with CI=true, and is otherwise skipped.
missing() {
    [ "${CI-}" != true ] || fail "this step needs $*"
    skip "needs $*"
}

# Ends the current step, which the summary lists as skipped with this reason.
skip() {
    echo "$*" >"$scratch/$current_step.skipped"
    exit 0
}

# Makes every warning of Cargo, rustc, clippy or rustdoc fail the rest of the current step. Call it after installing tools.
deny_warnings() {
    export CARGO_BUILD_WARNINGS=deny
}

# Reads the process id of the current step, and waits for the end of the input. After STEP_SECONDS, it stops the step
# and fails.
enforce_time_limit() {
    local step process signalled=() status=0
    read -r step
    read -r -t "$STEP_SECONDS" || status=$?
    ((status > 128)) || return 0
    stop_tree "$step" TERM
    # Traps get a moment to clean up.
    sleep 5
    for process in "${signalled[@]}"; do
        stop_tree "$process" KILL
    done
    return 1
}

# Prints the first Rust tests, or lines of Python tests, that failed in the current step, for logs that keep only the
# summary.
failed_tests() {
    local log=$scratch/$current_step.tests
    [ -e "$log" ] || return 0
    local rust='s/^test \(.*\) \.\.\. FAILED$/\1/p'
    local python='s/^  File ".*\/tests\/\(.*\)", line \([0-9]*\), .*/\1:\2/p'
    sed -n -e "$rust" -e "$python" "$log" | sed -n 1,10p | paste --serial --delimiters ' ' -
}

# Runs each step in a subshell and records its result. A failed step does not stop later ones.
run_steps() {
    local current_step start status result reason watchdog enforcer
    [[ $STEP_SECONDS =~ ^[1-9][0-9]*$ ]] || fail "STEP_SECONDS is '$STEP_SECONDS'; set it to a positive number"
    for current_step; do
        declare -F "step_${current_step//-/_}" >/dev/null || fail "unknown step '$current_step'; see $0 --list"
    done
    for current_step; do
        printf '\n== %s\n' "$current_step"
        start=$SECONDS result=passed reason=
        exec {watchdog}> >(enforce_time_limit)
        enforcer=$!
        # `(...) || status=$?` would disable `set -e` inside the step.
        set +e
        (
            set -e
            echo "$BASHPID" >&"$watchdog"
            exec {watchdog}>&-
            "step_${current_step//-/_}"
        )
        status=$?
        set -e
        exec {watchdog}>&-
        if ! wait "$enforcer"; then
            result=FAILED reason="exceeded STEP_SECONDS=$STEP_SECONDS"
        elif [ "$status" != 0 ]; then
            result=FAILED reason=$(failed_tests)
        elif [ -e "$scratch/$current_step.skipped" ]; then
            result=skipped reason=$(<"$scratch/$current_step.skipped")
        fi
        printf '%-8s %-16s %5d s  %s\n' "$result" "$current_step" $((SECONDS - start)) "$reason" |
            tee --append "$scratch/summary"
    done
}

# run_two_lists 'STEP...' 'STEP...': runs two lists at the same time, and prints the second one's output at the end.
run_two_lists() {
    local first second
    read -ra first <<<"$1"
    read -ra second <<<"$2"
    (
        # Background jobs ignore INT and QUIT, which would break the signal tests.
        trap - INT QUIT
        run_steps "${second[@]}"
    ) >"$scratch/second.log" 2>&1 &
    local job=$! status=0
    run_steps "${first[@]}"
    wait "$job" || status=$?
    cat "$scratch/second.log"
    return "$status"
}

# Runs CPU-bound steps at the lowest priority while the caller runs steps that mostly wait.
run_steps_in_background() {
    (
        renice --priority 19 --pid "$BASHPID" >/dev/null
        # Cargo locks a target directory while it builds.
        CARGO_TARGET_DIR=$CARGO_TARGET_DIR/background run_steps "$@"
    ) >"$scratch/background.log" 2>&1 &
    background=$!
}

# Prints the result of every step and fails if any step failed.
finish() {
    local status=0
    if [ -n "${background-}" ]; then
        wait "$background" || status=$?
        cat "$scratch/background.log"
    fi
    printf '\n== summary (%d s)\n' "$SECONDS"
    sort --stable --key 1,1 "$scratch/summary"
    ! grep --quiet '^FAILED' "$scratch/summary" && [ "$status" = 0 ]
}

# Runs a test command, and fails if its filter matched no test.
run_tests() {
    local log=$scratch/$current_step.tests
    # Background jobs inherit ignored INT and QUIT, which would break the signal tests.
    env --default-signal=INT,QUIT "$@" 2>&1 | tee "$log"
    grep --quiet '^test result: ok\. [1-9]' "$log" || fail "no test ran: $*"
}

# Builds `ticketing`, `ticketing-mio` and `ticketing-conformance` into $CARGO_TARGET_DIR/debug.
build_programs() {
    # Selecting an example enables dev-dependency features, so this shares artifacts with `cargo test`.
    cargo build --locked --workspace --bins --example=shim
}

# build_tools NAME...: also builds these examples of the testkit, into $CARGO_TARGET_DIR/debug/examples.
build_tools() {
    cargo build --locked --workspace --bins --features ticketing-testkit/tools "${@/#/--example=}"
}
