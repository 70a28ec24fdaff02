#!/bin/sh
# Finds what a build wrote, in the project's directory, on a laptop or a build host.
#
#   before PATTERN ASIDE   prints a record of the matches, after moving release directories to ASIDE unless that is empty
#   after PATTERN RECORD   prints the match that was written since
set -eu
pattern=$2
# A pattern can contain spaces.
IFS=
# Names the last release directory that a build wrote.
built=$PWD/_build/relupd/built

fail() {
    echo "$1" >&2
    exit 1
}

# Changes with every write. Dates are no evidence, because builds copy or fix them.
fingerprint() {
    if [ -d "$1" ]; then set -- "$1"/releases/*/*.rel; fi
    { stat -L -c '%i %z' -- "$@" || stat -L -f '%i %Fc' -- "$@" || true; } 2>/dev/null | cksum
}

# Only a release within the project may be moved, and only if it holds none of the project's own files.
is_disposable() {
    [ -f "$1/releases/start_erl.data" ] && [ ! -e "$1/.git" ] || return 1
    case $(cd -- "$1" && pwd -P) in "$(pwd -P)"/*) ;; *) return 1 ;; esac
    [ -z "$(cd -- "$1" && git ls-files 2>/dev/null)" ]
}

# Whether the last build wrote this directory, and nothing has written to it since.
is_unused() {
    [ "$(cat "$built" 2>/dev/null)" = "$1" ] && [ -z "$(cd -- "$1" && find . -newer "$built")" ]
}

before() {
    for match in $pattern; do
        match=${match%/}
        # Build tools leave the files of earlier builds in a release directory.
        if [ -n "$1" ] && [ ! -L "$match" ] && is_disposable "$match"; then
            mkdir -p "$1"
            if is_unused "$match"; then
                rm -rf "$1/last"
                mv -- "$match" "$1/last"
            else
                # It may hold data, so no later build deletes it.
                mv -- "$match" "$(mktemp -d "$1/used.XXXXXX")"
            fi
        elif [ -e "$match" ]; then
            printf '%s %s\n' "$(fingerprint "$match")" "$match"
        fi
    done
}

is_newer() {
    [ -n "$(find -H "$1" -prune -newer "$2")" ]
}

after() {
    newest='' tied='' stale='' moved=''
    for match in $pattern; do
        match=${match%/}
        [ -e "$match" ] || continue
        if printf '%s\n' "$1" | grep -qxF -- "$(fingerprint "$match") $match"; then
            stale=$match
        elif [ -z "$newest" ] || is_newer "$match" "$newest"; then
            newest=$match tied=''
        elif ! is_newer "$newest" "$match"; then
            tied=$match
        fi
    done
    [ -z "$tied" ] || fail "the build wrote both $newest and $tied; hint: make \`archive\` in [build] match only one"
    [ -n "$newest" ] || [ -z "$stale" ] ||
        fail "$stale is from an earlier build; hint: check that \`command\` in [build] succeeds and always writes it"
    [ ! -d _build/relupd/previous ] || moved=' (earlier releases are in _build/relupd/previous)'
    [ -n "$newest" ] || fail "the build did not write $pattern$moved; hint: check \`command\` and \`archive\` in [build]"
    if is_disposable "$newest"; then
        mkdir -p "${built%/*}"
        printf %s "$newest" >"$built"
    fi
    printf %s "$newest"
}

case $1 in
before) before "$3" ;;
after) after "$3" ;;
esac
