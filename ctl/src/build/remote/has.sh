#!/bin/sh
# has.sh DIRECTORY FORMAT: prepares a private repository on the build host, and prints what need not be sent again.
set -eu
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
mkdir -p "$1"
chmod 700 "$1" "$1/.."
cd "$1"
# What relupctl 0.3.0 sent may include untracked secrets.
[ -e .git/relupd.private ] || rm -rf .git
if [ ! -e .git ]; then
    git init -q --template= --object-format="$2"
    touch .git/relupd.private
fi
# The shell's profile may have printed part of a line.
echo
[ ! -e .git/shallow ] || sed 's/^/shallow /' .git/shallow
git for-each-ref --format='commit %(objectname)' refs/tags refs/relupd/head
printf 'objects '
git rev-list --objects --no-object-names --ignore-missing refs/relupd/snapshot 2>/dev/null | cut -c -16 | tr '\n' ' '
