# shellcheck shell=bash
# Runs long steps, remembers which have passed, and writes one report.
#
# The caller sets `out`, the directory for logs and results, and `steps`, the names in order. It defines `run_step NAME`,
# which runs in a subshell and may use `seed` and `with_figures`. Then it calls `run_steps` with its arguments.
# To overlap the steps of a whole run, it redefines `schedule`.

: "${out:?}" "${steps:?}"

# The examples in docs are not pages: they are part of the package.
without_pages=(':(glob,exclude)*.md' ':!docs/*.md' ':!docs/images' ':!*/README.md')

# digest PATHSPEC...: covers the contents and modes of the files, whether or not they are committed
digest() (
    GIT_INDEX_FILE=$PWD/$out/index.$BASHPID
    cp -p "$(env -u GIT_INDEX_FILE git rev-parse --git-path index)" "$GIT_INDEX_FILE"
    export GIT_INDEX_FILE
    trap 'rm -f "$GIT_INDEX_FILE"' EXIT
    git add --all && git ls-files --stage -- "$@" | sha256sum | cut -c1-12
)

read_digests() {
    sources=$(digest . "${without_pages[@]}")
    everything=$(digest .)
}

# Prints the key under which a step's result is kept. Of the pages, the package contains the changelog.
inputs_of() {
    case $1 in
    docs) echo "$everything" ;;
    package) echo "$sources-$(git hash-object CHANGELOG.md)" ;;
    *) echo "$sources" ;;
    esac
}

# The same sources keep their seed, so that a run resumes with the same samples.
choose_seed() {
    local file=$out/seed-of-$sources
    [[ ${SEED:-1} =~ ^[1-9][0-9]{0,8}$ ]] || {
        echo "SEED must be a number from 1 to 999999999, not '$SEED'" >&2
        exit 2
    }
    [ -s "$file" ] || echo "${SEED:-$(shuf --input-range 1-999999999 --head-count 1)}" >"$file"
    run_seed=${SEED:-$(<"$file")}
}

# with_figures FILE COMMAND...: adds the report that the command writes to FILE to the step's result, even if it fails
with_figures() {
    local file=$1 code=0
    shift
    rm -f "$file"
    echo "+ $*"
    "$@" || code=$?
    cat "$file" >>"$out/$step.figures" || code=1
    return "$code"
}

# result_of STEP...: prints the result of each as JSON. One for other inputs counts as not run.
result_of() {
    local name
    for name in "$@"; do
        echo "[\"$name\", \"$(inputs_of "$name")\","
        cat "$out/$name.json" 2>/dev/null || echo null
        echo "]"
    done | jq '. as [$name, $inputs, $saved] |
        if $saved.inputs == $inputs then $saved else {$name, result: "not run", seconds: 0, attempts: 0} end'
}

# A pass with other samples does not count if SEED asks for particular ones.
has_passed() {
    result_of "$step" | jq --exit-status ".result == \"passed\" and .seed == ${SEED:-.seed}" >/dev/null
}

skipped_parts() {
    sed -n 's/^ *SKIPPED:\? //p' "$out/$step.log" | sort -u
}

# record RESULT SECONDS ATTEMPTS
record() {
    jq --slurp --arg name "$step" --arg inputs "$(inputs_of "$step")" --arg commit "$(git describe --always --dirty)" \
        --arg result "$1" --argjson seconds "$2" --argjson attempts "$3" --argjson seed "$seed" \
        --arg skipped "$(skipped_parts)" \
        '{$name, $result, $seconds, $attempts, $seed, $commit, $inputs, skipped: ($skipped / "\n"),
          figures: [.[].figures[]], notes: [.[].notes[]?]}' "$out/$step.figures" >"$out/$step.json.new"
    mv "$out/$step.json.new" "$out/$step.json"
    write_report
}

write_report() {
    local draft=$out/report.$BASHPID
    result_of "${steps[@]}" |
        jq --slurp --arg commit "$(git describe --always --dirty)" --argjson seed "$run_seed" \
            '{passed: all(.result == "passed"), $commit, $seed, seconds: (map(.seconds) | add), steps: .}' >"$draft"
    mv "$draft" "$out/report.json"
    jq --raw-output 'def time: "\(.seconds / 60 | floor)m \(.seconds % 60)s";
        "| step | result | time |", "|---|---|---|",
        (.steps[] | "| \(.name) | \(.result)\(if .attempts > 1 then ", attempt \(.attempts)" else "" end) | \(time) |"),
        "| sum, with seed \(.seed) | \(if .passed then "passed" else "not passed" end) | \(time) |"' \
        "$out/report.json" >"$out/results.md"
}

attempt() {
    local began=$SECONDS result=passed attempts
    attempts=$(result_of "$step" | jq '.attempts + 1')
    # A retry must not avoid a failing sample, so a step keeps its seed unless SEED names another.
    seed=${SEED:-$(result_of "$step" | jq ".seed // $run_seed")}
    truncate --size 0 "$out/$step.log" "$out/$step.figures"
    # This stays if the run is killed.
    record interrupted 0 "$attempts"
    echo "$step: running with seed $seed; the log is $out/$step.log"
    # The step gets a process group of its own, so that it can be stopped when only this script gets a signal.
    set -m
    (
        # A result stands for the whole step, so the variables that would narrow it are dropped.
        unset MAKEFLAGS BUGS CELLS CHANGES FIRST_SEED FULL GO_ON LAYOUTS LINTS MEASURE MINUTES ONLY RELEASED RELEASES \
            SCENES SEED SEEDS TARGETS
        set +m
        run_step "$step"
    ) >"$out/$step.log" 2>&1 </dev/null 9>&- &
    set +m
    wait $! || result=failed
    # For the advisories, REQUIRE_ADVISORIES decides.
    if [ "${CI:-}" = true ] && skipped_parts | grep -v '^advisories:'; then result=failed; fi
    [ "$(digest . "${without_pages[@]}")" = "$sources" ] || result+=", but the sources changed meanwhile"
    record "$result" $((SECONDS - began)) "$attempts"
    echo "$step: $result"
    if [ "$result" != passed ]; then
        tail -n 30 "$out/$step.log"
        echo "to repeat a failed step with the same samples: SEED=$seed $0 $step" >>"$failures"
    fi
}

stop_jobs() {
    local group
    # Not SIGINT, which a script that was started in the background ignores, along with its children.
    # The builtin `kill` does not know that a job has moved to a session of its own.
    for group in $(jobs -p); do env kill -TERM -- "-$group" 2>/dev/null || true; done
    wait
}

interrupt() {
    printf '\ninterrupted; run it again to resume\n'
    exit 130
}

# in_turn STEP...: runs one after the other. A failure does not stop the others.
in_turn() {
    for step in "$@"; do
        read_digests
        exec 9>"$out/$step.lock"
        flock --nonblock 9 || {
            echo "$step is already running; wait for that run, or stop it" >&2
            exit 1
        }
        if $resumes && has_passed; then
            echo "$step: already passed"
        else
            attempt
        fi
        exec 9>&-
    done
}

# meanwhile STEP...: like in_turn, as a background job
meanwhile() {
    set -m
    (
        set +m
        trap stop_jobs EXIT
        trap 'exit 130' TERM
        in_turn "$@"
    ) </dev/null &
    set +m
}

# at_low_priority COMMAND...: gives it only the CPU time that other steps leave. Linux may share the CPUs equally
# between sessions, whatever their processes' priorities, so the command gets a session with a low priority too.
at_low_priority() {
    trap stop_jobs EXIT
    trap 'exit 130' TERM
    setsid sh -c '[ ! -w /proc/self/autogroup ] || echo 19 >/proc/self/autogroup; exec nice -n 19 "$@"' sh "$@" &
    wait $!
}

schedule() {
    in_turn "${steps[@]}"
}

check_arguments() {
    local name
    for name in "$@"; do
        case $name in
        -h | --help) echo "usage: $0 [--list | STEP ...]; the steps are: ${steps[*]}" && exit ;;
        --list) echo "${steps[*]}" && exit ;;
        esac
        printf '%s\n' "${steps[@]}" | grep -qxF -- "$name" || {
            echo "there is no step named $name; choose from: ${steps[*]}" >&2
            exit 2
        }
    done
}

# run_steps [STEP ...]: runs the named steps, or else each one that has not passed
run_steps() {
    check_arguments "$@"
    mkdir -p "$out"
    read_digests
    choose_seed
    echo "seed: $run_seed"
    failures=$(mktemp)
    trap 'stop_jobs; rm -f "$failures"' EXIT
    trap interrupt INT TERM HUP
    if [ $# = 0 ]; then
        resumes=true
        schedule
        wait
    else
        resumes=false
        in_turn "$@"
    fi
    read_digests
    write_report
    cat "$out/results.md"
    echo "this run took $((SECONDS / 60))m $((SECONDS % 60))s"
    jq --raw-output '.steps[] | "SKIPPED in \(.name): \(.skipped[]?)"' "$out/report.json"
    [ ! -s "$failures" ] || {
        cat "$failures" >&2
        exit 1
    }
    [ $# -gt 0 ] || jq --exit-status .passed "$out/report.json" >/dev/null || {
        echo "some steps have not run with the current files; run it again" >&2
        exit 1
    }
}
