# shellcheck shell=bash
# Extracts the command blocks of the manual.

docs=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../docs")

# manual_block PAGE HEADING [NUMBER]: prints the commands of one of the section's `sh` and `console` blocks, by default the first.
manual_block() {
    local block
    block=$(awk -v heading="$2" -v wanted="${3-1}" '
        /^ *```/ { sub(/^ *```/, ""); kind = $0; if (is_here && kind ~ /^(sh|console)$/) number++; next }
        !kind && sub(/^#+ /, "") { is_here = $0 == heading }
        is_here && number == wanted && (kind == "sh" || kind == "console" && sub(/^\$ /, ""))' "$docs/$1")
    if [ -z "$block" ]; then
        echo "error: $1 has no block ${3-1} under $2" >&2
        return 1
    fi
    echo "$block"
}
