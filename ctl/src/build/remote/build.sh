#!/bin/sh
# build.sh DIRECTORY PREFIX PATTERN ASIDE: updates the copy of the working tree from the files next to this script,
# builds it, and prints what is new in the output as an archive.
set -eu
sent=$(cd "$(dirname "$0")" && pwd)
pattern=$3 aside=$4
# The host's own git settings must not change the files, but the build may need them to fetch its dependencies.
plain_git() {
    GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1 git "$@"
}

umask 022
cd "$1"
exec 9>.git/relupd.lock
flock -n 9 || {
    echo 'an earlier build of this project still runs on this host; deploy again when it has ended' >&2
    exit 1
}
plain_git index-pack --stdin <"$sent/pack" >/dev/null
rm -f .git/shallow
[ ! -s "$sent/shallow" ] || cp "$sent/shallow" .git/shallow
plain_git for-each-ref --format='delete %(refname)' refs/tags | plain_git update-ref --stdin
sed 's/\(.*\) \(.*\)/update \2 \1/' "$sent/references" | plain_git update-ref --stdin

# The files are stored as they were on disk, so no attribute applies. An index of their own lists them, so that those
# that the project has deleted go, even if git ignores them now.
mkdir -p .git/info
echo '* -text -filter -ident !working-tree-encoding' >.git/info/attributes
export GIT_INDEX_FILE="$PWD/.git/relupd.index"
plain_git update-index -q --refresh >/dev/null || true
plain_git read-tree --reset -u refs/relupd/snapshot
plain_git clean -qffd -e _build
unset GIT_INDEX_FILE
rm .git/info/attributes

# The build sees the same commit and tags as the checkout.
plain_git update-ref --no-deref HEAD refs/relupd/head
plain_git read-tree HEAD
plain_git -c gc.autoDetach=false gc --auto --quiet >&2 || true

cd "./$2"
record=$(sh "$sent/output.sh" before "$pattern" "$aside")
# A login shell runs the build, because version managers set the path there.
sh -l -c 'cd "$1" && exec sh -e "$2"' build "$PWD" "$sent/build.sh" >&2 </dev/null 9>&-
output=$(sh "$sent/output.sh" after "$pattern" "$record")

# The compiled Erlang modules come along for the names of their record fields.
set -- "$output"
[ ! -d "$output" ] || set -- "$output/."
for ebin in _build/prod/lib/*/ebin _build/prod/checkouts/*/ebin ebin apps/*/ebin deps/*/ebin; do
    [ ! -d "$ebin" ] || [ -e "$ebin/../.mix" ] || set -- "$@" "$ebin/."
done
printf %s "$output" >"$sent/.relupd-output"

# Files whose content relupctl already has are only listed, as MODE DIGEST NAME. Those with unusual names are always sent.
find "$@" -type f -exec sha256sum -- {} + | LC_ALL=C awk -v "known=$sent/known" '
    BEGIN { while ((getline digest <known) > 0) has[digest] }
    /^[!-~]+  [!-~]+$/ && substr($1, 1, 16) in has { print substr($1, 1, 16), $2 }' >"$sent/unchanged"
cut -d ' ' -f 2 "$sent/unchanged" >"$sent/names"
xargs -r -d '\n' stat -c %a -- <"$sent/names" | paste -d ' ' - "$sent/unchanged" >"$sent/.relupd-unchanged"

tar -cf "$sent/output.tar" -C "$sent" .relupd-unchanged .relupd-output
set -- --anchored --no-wildcards --exclude-from="$sent/names" -- "$@"
if [ -d "$output" ]; then tar -rf "$sent/output.tar" "$@"; else tar -rhf "$sent/output.tar" "$@"; fi
gzip <"$sent/output.tar"
