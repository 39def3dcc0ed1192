#!/usr/bin/env bash
# Usage: lock.sh KEY WAIT_SECONDS WORK_SECONDS
set -euo pipefail

lease=15
step_budget=2 # The longest that one step of work may take, plus 1 s because `now` rounds down.
now() { cut -d . -f 1 /proc/uptime; }

# post OPERATION FIELDS TIME_LIMIT [WAIT]: repeats a request until its outcome is definite or the time is up.
# Sets $reply and $deadline, and succeeds if the request did.
post() {
    local start sent wait fields status
    start=$(now)
    while sent=$(now) && ((sent < start + $3)); do
        wait=$((start + ${4-0} - sent)) fields=$2
        if ((wait > 0)); then fields+=",\"wait\":$wait"; else wait=0; fi
        # Other users can read process arguments, so the secret and the request id go through pipes.
        if reply=$(curl --silent --show-error --max-time $((wait + 4)) --write-out '%{http_code}' \
            --header @<(echo "Authorization: Bearer ${TICKETING_SECRET-}") \
            --data @- "$TICKETING_URL/v1/$1" <<<"{$fields}"); then
            status=${reply: -3} reply=${reply%???}
            if [ "$status" = 200 ]; then
                deadline=$(jq "$sent + .waited + .valid_for | floor" <<<"$reply")
                return
            fi
            [ "$(jq .definite <<<"$reply" 2>/dev/null)" != true ] || return 1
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
    echo "not acquired: $(jq --raw-output .code <<<"$reply")" >&2
    exit 75
fi
token=$(jq .token <<<"$reply")
end=$(($(now) + $3))
while (($(now) <= end)); do
    if ((deadline - $(now) < lease * 2 / 3)); then
        post renew "$key,$id,\"token\":$token,\"lease\":$lease" "$lease" || lost
    fi
    ((deadline - $(now) >= step_budget)) || lost
    echo "working with token $token"
    sleep 0.2
done
