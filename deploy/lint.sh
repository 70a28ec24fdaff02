#!/usr/bin/env bash
# Runs every lint, and lists the ones that failed or could not run.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/skips.sh
. deploy/skips.sh
: "${CARGO:=cargo}"
advisories=https://github.com/RustSec/advisory-db

# The files that git tracks or would track, without those in unlinted.txt.
checked_files() {
    local file
    git ls-files -z --cached --others --exclude-standard -- "$@" | while IFS= read -r -d '' file; do
        [ ! -f "$file" ] || grep -qxF -- "$file" deploy/unlinted.txt || echo "$file"
    done
}

lint_format() {
    "$CARGO" fmt --all --check
}

lint_planted_bugs() {
    local patch status=0
    for patch in node/sim/bugs/*.patch; do
        git apply --check "$patch" || {
            echo "$patch no longer applies: rewrite it for the current code" >&2
            status=1
        }
    done
    return "$status"
}

lint_shell() {
    local scripts
    mapfile -t scripts < <({
        checked_files '*.sh'
        checked_files | xargs -d '\n' awk 'FNR == 1 && /^#!.*[ \/](ba|da)?sh( |$)/ { print FILENAME } { nextfile }'
    } | sort -u)
    shellcheck --external-sources "${scripts[@]}"
}

lint_perl() {
    checked_files '*.pl' | xargs -d '\n' perlcritic --quiet --stern
}

lint_web() {
    local tools=target/tools/web/node_modules/.bin
    $tools/biome lint --error-on-warnings ctl/web/*.js ctl/web/*.css &&
        $tools/tsc --allowJs --checkJs --noEmit --strict --target es2023 --module es2022 --lib es2023,dom,dom.iterable ctl/web/*.js
}

lint_erlang() {
    local modules earlier out=target/dialyzer
    mapfile -t modules < <(checked_files 'node/*.erl' 'ctl/*.erl' ':!*/tests/*')
    [ ${#modules[@]} -gt 0 ] || return 0
    ./deploy/setup.sh dialyzer || return
    rm -rf "$out/new" "$out/earlier"
    mkdir -p "$out/new" "$out/earlier"
    mapfile -t earlier < <(grep '\.erl$' deploy/unlinted.txt)
    erlc +debug_info -o "$out/earlier" "${earlier[@]}" || return
    erlc +debug_info -Werror +warn_missing_spec -o "$out/new" "${modules[@]}" || return
    # Exit code 2 means warnings, here about code that is not ours to check.
    [ -f "$out/otp.plt" ] || dialyzer --quiet --build_plt --output_plt "$out/otp.plt" \
        --apps erts kernel stdlib sasl crypto public_key ssl >/dev/null || [ $? = 2 ] || return
    dialyzer --quiet --add_to_plt --plt "$out/otp.plt" --output_plt "$out/all.plt" "$out/earlier" >/dev/null ||
        [ $? = 2 ] || return
    dialyzer --quiet --plt "$out/all.plt" -Werror_handling -Wunknown "$out/new"
}

lint_workflows() {
    if command -v actionlint >/dev/null; then
        actionlint && actionlint deploy/examples/github-actions.yml
    else
        skip "actionlint" "it is not installed, and neither is micromamba, which would install it"
    fi
}

lint_dependencies() {
    "$CARGO" deny --all-features check licenses bans sources
}

# The database is on GitHub, which not every machine can reach. With REQUIRE_ADVISORIES=true that is a failure.
lint_advisories() {
    if GIT_TERMINAL_PROMPT=0 timeout 60 git ls-remote "$advisories" HEAD >/dev/null 2>target/advisories.log; then
        "$CARGO" deny --all-features check advisories
    elif [ "${REQUIRE_ADVISORIES:-}" = true ]; then
        echo "cannot reach $advisories: $(cat target/advisories.log)" >&2
        return 1
    else
        unreachable_advisories=true
    fi
}

# This asks the real parsers, so it has to compile them. The selection is that of `make test`, which reuses the build.
lint_compatibility() {
    "$CARGO" nextest run --workspace --all-features --bin relupctl --no-tests fail -E 'test(/^interface::/)'
}

lint_clippy() {
    "$CARGO" clippy --workspace --all-targets --all-features -- -D warnings
}

# This compiles all dependencies again, so it runs only if it is named.
lint_macos() {
    local target=aarch64-apple-darwin path=$PATH
    if [ ! -d "$(rustc --print target-libdir --target $target)" ]; then
        ./deploy/setup.sh macos || return
        [ -x target/tools/conda/macos/bin/cargo ] || {
            skip "macos" "it needs \`rustup target add $target\`, or micromamba"
            return
        }
        path=$PWD/target/tools/conda/macos/bin:$PATH
    fi
    # Nothing is linked, so the C code of dependencies need not be compiled.
    PATH=$path CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true \
        cargo check --locked -p relupctl --target $target --target-dir target/macos
}

lints=("$@")
[ $# -gt 0 ] || lints=(format planted_bugs shell perl web erlang workflows dependencies advisories clippy compatibility)
git rev-parse --git-dir >/dev/null || {
    echo "the lints need a git checkout, to know which files to check" >&2
    exit 2
}
[ "$(grep -vc '^#' deploy/unlinted.txt)" -le 29 ] || {
    echo "deploy/unlinted.txt has grown: new files must pass the lints" >&2
    exit 1
}
mkdir -p target
failed=()
unreachable_advisories=false
for lint in "${lints[@]}"; do
    declare -F "lint_$lint" >/dev/null || {
        echo "there is no lint named $lint; choose from: $(compgen -A function lint_ | cut -c6- | xargs)" >&2
        exit 2
    }
    echo "lint: $lint"
    "lint_$lint" || failed+=("$lint")
done
if $unreachable_advisories; then
    echo "SKIPPED advisories: their database is not reachable (see target/advisories.log)"
fi
report_skips || failed+=(skipped)
[ ${#failed[@]} = 0 ] || {
    echo "failed lints: ${failed[*]}" >&2
    exit 1
}
