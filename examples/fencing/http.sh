#!/bin/sh
# Puts standard input at a URL, unless a newer holder was there: http.sh URL TOKEN. The first line of what stands there is
# the token of who wrote it. Exit code 1 means stale; 2, that it is not known.
set -eu
url=$1 token=$2
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
{ echo "$token" && cat; } >"$files/new"

ask() { curl --silent --show-error --write-out '%{http_code}' "$@" "$url" || exit 2; }

while :; do
    case $(ask --output "$files/old" --dump-header "$files/head") in
    200)
        if [ "$(head -n 1 "$files/old")" -gt "$token" ]; then
            echo "token $token is stale: a newer holder was here" >&2
            exit 1
        fi
        tag=$(tr -d '\r' <"$files/head" | sed -n 's/^etag: *//Ip')
        # A condition without a tag would be none.
        [ -n "$tag" ] || { echo "$url has no ETag" >&2 && exit 2; }
        condition="If-Match: $tag"
        ;;
    404) condition='If-None-Match: *' ;;
    *) exit 2 ;;
    esac
    case $(ask --output /dev/null --upload-file "$files/new" --header "$condition") in
    2??) exit ;;
    412) ;; # somebody was faster: look again who
    *) exit 2 ;;
    esac
done
