# shellcheck shell=bash
# Collects what a run leaves out, so that a skip is never silent and never passes in CI.

skips=()

# skip WHAT WHY
skip() {
    skips+=("$1: $2")
}

# Prints the skips. Fails if there are any and CI is true.
report_skips() {
    [ ${#skips[@]} -gt 0 ] || return 0
    printf 'SKIPPED %s\n' "${skips[@]}"
    [ "${CI:-}" = true ] || return 0
    echo "error: with CI=true nothing may be skipped; provide what is missing, or run without CI=true" >&2
    return 1
}
