#!/bin/sh
# Prints the versions of the toolchain that a build would use. A line is missing if its program is.
# shellcheck disable=SC2016 # the login shell, which a build starts in too, expands these
sh -l -c '
    echo
    getconf GNU_LIBC_VERSION
    erl -noshell -eval "Major = erlang:system_info(otp_release),
        File = filename:join([code:root_dir(), releases, Major, \"OTP_VERSION\"]),
        io:format(\"otp ~s~n\", [case file:read_file(File) of {ok, Full} -> Full; _ -> Major end]),
        catch io:put_chars(os:cmd([\"ldd \", code:priv_dir(crypto), \"/lib/crypto.so\"])), halt()."
    elixir -e "IO.puts(~s(elixir #{System.version()}))"
    for program in git make mix rebar3 gleam; do ! command -v "$program" >/dev/null || echo "program $program"; done
' 2>/dev/null </dev/null || true
command -v git >/dev/null || exit 0
