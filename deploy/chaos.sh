#!/usr/bin/env bash
# chaos.sh COMMAND...: runs the steps of `make chaos`, with the command that boots hosts. A failed step does not stop the
# others.
#
# FULL=1 plays the whole matrix, and adds the other suites on hosts. GO_ON=1 skips the steps that have passed with the
# same programs. ONLY selects steps.
set -euo pipefail
cd "$(dirname "$0")/.."
out=target/chaos
hosts=("$@" --report "$out/report.json")

steps=(cells idle moves setup builder rotation servicing incidents lost-hosts audit https)
[ -z "${FULL:-}" ] || steps=(measurements "${steps[@]}" distribution overlap upgrade rehearsals)
read -ra chosen <<<"${ONLY:-${steps[*]}}"
for step in "${chosen[@]}"; do
    [[ " ${steps[*]} " == *" $step "* ]] || {
        echo "there is no step named $step; choose from: ${steps[*]}" >&2
        exit 2
    }
done

cells_left() {
    sed -n 's/^  "left": \([0-9]*\),$/\1/p' "$out/cells.json"
}

# A part checks its history at its end, so an interruption loses its cells. Short parts keep that loss small.
all_cells() {
    local before left ended=0
    left=$(cells_left) || {
        echo "the step \`measurements\` begins the matrix: run it first" >&2
        return 1
    }
    while true; do
        before=$left
        "${hosts[@]}" --hosts 5 chaos --full --go-on --minutes 20 || ended=1
        left=$(cells_left)
        [ "$left" != 0 ] || return "$ended"
        [ "$left" -lt "$before" ] || return 1
    done
}

play() {
    case $1 in
    measurements) "${hosts[@]}" --hosts 5 chaos --full --minutes 0 ;;
    cells) if [ -n "${FULL:-}" ]; then all_cells; else "${hosts[@]}" --hosts 5 chaos ${SEED:+--seed "$SEED"}; fi ;;
    moves | setup | rotation) "${hosts[@]}" --hosts 5 "$1" ;;
    builder | servicing | incidents) "${hosts[@]}" --hosts 3 "$1" ;;
    lost-hosts) "${hosts[@]}" --hosts 1 incidents --incident lost-hosts ;;
    audit) "${hosts[@]}" --hosts 1 audit ;;
    *) make "$1" ;;
    esac
}

# `chaos` handles these signals and exits, after which bash would start the next step.
trap 'exit 130' INT TERM

mkdir -p "$out"
programs=$(cat target/dist/relupd target/dist/relupctl | sha256sum | cut -c1-12)
passed=$out/passed${FULL:+-full}-$programs
[ -n "${GO_ON:-}" ] || rm -f "$passed"
failed=()
for step in "${chosen[@]}"; do
    if grep -qsxF -- "$step" "$passed"; then
        echo "$step: already passed with these programs"
    elif play "$step"; then
        echo "$step" >>"$passed"
    else
        failed+=("$step")
    fi
done
[ ${#failed[@]} = 0 ] || {
    echo "these steps failed: ${failed[*]}; GO_ON=1 repeats only them" >&2
    exit 1
}
