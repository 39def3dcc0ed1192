# shellcheck shell=bash
# Configures Ticketing clients. Load it with `. ./env`, wherever this directory is copied.

ticketing_env=./env
if [ -n "${BASH_VERSION-}" ]; then
    eval 'ticketing_env=${BASH_SOURCE[0]}'
elif [ -n "${ZSH_VERSION-}" ]; then
    eval 'ticketing_env=${(%):-%x}'
elif [ -r /proc/self/stat ]; then
    # Other shells do not tell a script its path, but they keep the file open.
    read -r ticketing_pid ticketing_path </proc/self/stat
    for ticketing_fd in /proc/"$ticketing_pid"/fd/*; do
        ticketing_path=$(readlink "$ticketing_fd") || continue
        if [ "${ticketing_path##*/}" = env ] && [ -f "${ticketing_path%/*}/ca.pem" ]; then
            ticketing_env=$ticketing_path
        fi
    done
    unset ticketing_pid ticketing_fd ticketing_path
fi
ticketing_env=$(CDPATH='' cd -- "$(dirname -- "$ticketing_env")" >/dev/null && pwd)
if [ ! -f "$ticketing_env/ca.pem" ]; then
    echo "ticketing: cannot find ca.pem; change to the client directory and run: . ./env" >&2
    unset ticketing_env
    return 1
fi

unset TICKETING_SECRET TICKETING_ADMIN TICKETING_ADMIN_TOKEN_FILE TICKETING_TLS TICKETING_TLS_NAME
export TICKETING_TLS_CA="$ticketing_env/ca.pem"
export TICKETING_SECRET_FILE="$ticketing_env/client.secret"
# The admin token can break locks and change the cluster. Delete it from copies that only take locks.
if [ -f "$ticketing_env/admin.token" ]; then
    export TICKETING_ADMIN_TOKEN_FILE="$ticketing_env/admin.token"
fi
unset ticketing_env
