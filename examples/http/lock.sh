#!/usr/bin/env bash
# Usage: lock.sh KEY WAIT_SECONDS WORK_SECONDS
set -euo pipefail

missing() {
    echo "missing $1; usage: TICKETING_URL=http://HOST:PORT $0 KEY WAIT_SECONDS WORK_SECONDS" >&2
    exit 64
}
[ -n "${1-}" ] || missing KEY
[[ ${2-} =~ ^[0-9]+$ ]] || missing "a whole number for WAIT_SECONDS"
[[ ${3-} =~ ^[0-9]+$ ]] || missing "a whole number for WORK_SECONDS"
[ -n "${TICKETING_URL-}" ] || missing TICKETING_URL

lease=15
poll=20       # The longest that one response may take. It must be below every proxy's timeout.
step_budget=2 # The longest that one step of work may take, plus 1 s because `now` rounds down.
now() { cut -d . -f 1 /proc/uptime; }
field() { jq --raw-output ".$1 // empty" <<<"$reply" 2>/dev/null; }

# post OPERATION FIELDS TIME_LIMIT [WAIT]: repeats a request until its outcome is definite or the time is up.
# Sets $reply and $deadline, and succeeds if the request did.
post() {
    local start sent wait fields status position=
    start=$(now)
    while sent=$(now) && ((sent < start + $3)); do
        wait=$((start + ${4-0} - sent)) fields=$2
        if ((wait > 0)); then fields+=",\"wait\":$wait,\"poll\":$poll$position"; else wait=0; fi
        # Other users can read process arguments, so the secret and the request id go through pipes.
        if reply=$(curl --silent --show-error --max-time $(((wait < poll ? wait : poll) + 4)) --write-out '%{http_code}' \
            --header @<(echo "Authorization: Bearer ${TICKETING_SECRET-}") \
            --data @- "$TICKETING_URL/v1/$1" <<<"{$fields}"); then
            status=${reply: -3} reply=${reply%???}
            if [ "$status" = 200 ]; then
                deadline=$(jq "$sent + .waited + .valid_for | floor" <<<"$reply")
                return
            fi
            if [ "$(field code)" = still_waiting ]; then
                position=",\"position\":$(jq .position <<<"$reply")"
                continue
            fi
            [ "$(field definite)" != true ] || return 1
        fi
        sleep 0.2
    done
    reply='{"code":"unknown"}'
    return 1
}

lost() {
    echo "lock lost" >&2
    exit 80
}

key="\"key\":$(jq --null-input --arg key "$1" '$key')"
id=$(printf '"request_id":"%s"' "$(cat /proc/sys/kernel/random/uuid)")
# On any exit, leave the queue or release the lock.
trap 'post cancel "$id" 10 || true' EXIT

if ! post acquire "$key,$id,\"lease\":$lease" $(($2 + 5)) "$2"; then
    echo "not acquired: $(field code)" >&2
    [ "$(field code)" != unknown ] || echo "the server gave no definite response; its /readyz may say why" >&2
    exit 75
fi
token=$(jq .token <<<"$reply")
end=$(($(now) + $3))
while (($(now) <= end)); do
    if ((deadline - $(now) < lease * 2 / 3)); then
        # Any other failure, such as `busy`, leaves the deadline unchanged, and the next step tries again.
        post renew "$key,$id,\"token\":$token,\"lease\":$lease" "$lease" || [ "$(field code)" != not_held ] || lost
    fi
    ((deadline - $(now) >= step_budget)) || lost
    echo "working with token $token"
    sleep 0.2
done
