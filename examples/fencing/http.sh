#!/bin/sh
# Uploads standard input unless a newer holder has written the file. Usage: http.sh URL TOKEN
# The file's first line stores the writer's token. Exits 1 if the token is stale, 2 if the outcome is unknown, and 64
# if the token or that line is not a positive integer.
set -eu
url=$1 token=$2

# `[` fails on anything but an integer, which `if` would take for "not stale".
require_token() {
    [ "$1" -gt 0 ] 2>/dev/null || { echo "$2 is not a positive integer" >&2 && exit 64; }
}

require_token "$token" "the token '$token'"
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
{ echo "$token" && cat; } >"$files/new"

ask() { curl --silent --show-error --write-out '%{http_code}' "$@" "$url" || exit 2; }

while :; do
    case $(ask --output "$files/old" --dump-header "$files/head") in
    200)
        seen=$(head -n 1 "$files/old")
        require_token "$seen" "the first line of $url"
        if [ "$seen" -gt "$token" ]; then
            echo "token $token is stale: a newer holder has written" >&2
            exit 1
        fi
        tag=$(tr -d '\r' <"$files/head" | sed -n 's/^etag: *//Ip')
        # A conditional write needs an ETag.
        [ -n "$tag" ] || { echo "$url has no ETag" >&2 && exit 2; }
        condition="If-Match: $tag"
        ;;
    404) condition='If-None-Match: *' ;;
    *) exit 2 ;;
    esac
    case $(ask --output /dev/null --upload-file "$files/new" --header "$condition") in
    2??) exit ;;
    412) ;; # concurrent write: check the token again
    *) exit 2 ;;
    esac
done
