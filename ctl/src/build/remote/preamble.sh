#!/bin/sh
# Runs before a project's own steps on the builder.

# Hex stores the token that it gets for a key. This directory is in memory, and ends with the build.
[ -z "$(env | sed -n '/^HEX_.*_KEY=/s/=.*//p')" ] || export HEX_HOME=/dev/shm/hex

# Images and distributions come without Hex and rebar3 for mix. If they are needed and missing, mix says so itself.
if grep -qs -e '{:hex,' -e '{:git,' -e '{:[a-z_0-9]*, *"' mix.lock mix.exs apps/*/mix.exs && command -v mix >/dev/null; then
    mix local.hex --force --if-missing && mix local.rebar --force --if-missing || echo 'cannot install Hex or rebar3' >&2
fi

# Hex fetches an organization's packages with a token that it gets for a key. The token lasts about 25 minutes, and
# dependencies are fetched first. On mix's own command line, the key would be in an argument list.
login='[name, variable] = System.argv(); Mix.Task.run("hex.organization", ["auth", name, "--key", System.get_env(variable)])'
organizations=$(grep -Eohs '"hexpm:[a-z0-9_]+"|organization: *"[a-z0-9_]+"' mix.lock mix.exs apps/*/mix.exs |
    sed 's/"$//; s/.*[:"]//' | sort -u)
for organization in $organizations; do
    variable=HEX_$(echo "$organization" | tr '[:lower:]' '[:upper:]')_KEY
    printenv "$variable" >/dev/null || variable=HEX_REPOS_KEY
    printenv "$variable" >/dev/null || continue
    # The build may not need this organization, so a refusal does not end it.
    (cd / && mix run --no-mix-exs -e "$login" -- "$organization" "$variable") ||
        echo "cannot log in to the Hex organization $organization; $variable must be a key of that organization" >&2
done
