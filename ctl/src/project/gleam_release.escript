#!/usr/bin/env escript
%% Makes an OTP release from the output of `gleam export erlang-shipment`. Arguments: the release's name, and its directory.
-mode(compile).
-include_lib("kernel/include/file.hrl").

%% A Gleam program has a main function, and usually no application callback. This application runs that function, and
%% stops the VM when it returns or fails, as `gleam run` does. The bridge answers system messages for it.
-define(MAIN, gleam_main).
-define(SOURCE, "
-module(gleam_main).
-export([start/2, stop/1, init/1, terminate/2]).
start(_Type, _Arguments) -> supervisor:start_link(?MODULE, supervisor).
stop(_State) -> ok.
init(supervisor) ->
    Main = #{id => main, start => {supervisor_bridge, start_link, [?MODULE, main]}, modules => [?MODULE]},
    {ok, {#{intensity => 0}, [Main]}};
init(main) ->
    Pid = proc_lib:spawn_link(fun() -> ?PACKAGE:main() end),
    {ok, Pid, Pid}.
terminate(_Reason, Pid) -> exit(Pid, shutdown).
").

-spec main([string()]) -> ok.
main([Name, Root]) ->
    ok = code:add_pathsa([filename:absname(Ebin) || Ebin <- filelib:wildcard("build/erlang-shipment/*/ebin")]),
    Package = package(),
    Version = key(Package, vsn),
    Top = entry_point(Package, Root),
    %% sasl has the release handler, and distribution over TLS needs ssl.
    Applications = with_dependencies([kernel, stdlib, sasl, ssl, Top], []),
    [copy(code:lib_dir(Application), Part, library(Root, Application, key(Application, vsn)))
     || Application <- Applications, Application =/= ?MAIN, Part <- ["ebin", "priv"]],
    Erts = "erts-" ++ erlang:system_info(version),
    copy(filename:join(code:root_dir(), Erts), "bin", filename:join(Root, Erts)),
    Release = filename:join([Root, "releases", Version]),
    write(filename:join(Release, "sys.config"), []),
    ok = file:write_file(filename:join(Release, "vm.args"), ""),
    boot_file(Root, {Name, Version}, "start_clean", [kernel, stdlib]),
    ok = file:delete(filename:join(Release, "start_clean.rel")),
    boot_file(Root, {Name, Version}, Name, Applications),
    ok = file:rename(filename:join(Release, Name ++ ".boot"), filename:join(Release, "start.boot")).

package() ->
    {ok, Text} = file:read_file("gleam.toml"),
    case re:run(Text, "^\\s*name\\s*=\\s*[\"'](\\w+)", [multiline, {capture, all_but_first, list}]) of
        {match, [Name]} -> list_to_atom(Name);
        nomatch -> fail("gleam.toml has no name", [])
    end.

%% Returns the application that starts the program.
entry_point(Package, Root) ->
    _ = code:ensure_loaded(Package),
    case {erlang:function_exported(Package, main, 0), key(Package, mod)} of
        {true, _} -> add_main(Package, library(Root, ?MAIN, "1"));
        {false, []} -> fail("src/~s.gleam has no `pub fn main()`, and gleam.toml has no application_start_module", [Package]);
        {false, _} -> Package
    end.

add_main(Package, Library) ->
    Ebin = filename:absname(filename:join(Library, "ebin")),
    write(filename:join(Ebin, "gleam_main.app"),
          {application, ?MAIN, [{description, "Runs main"}, {vsn, "1"}, {modules, [?MAIN]}, {registered, []},
                                {applications, [kernel, stdlib, Package]}, {mod, {?MAIN, []}}]}),
    Source = filename:join(Ebin, "gleam_main.erl"),
    ok = file:write_file(Source, ?SOURCE),
    {ok, _} = compile:file(Source, [{d, 'PACKAGE', Package}, {outdir, Ebin}, deterministic, report_errors]),
    ok = file:delete(Source),
    true = code:add_patha(Ebin),
    ?MAIN.

with_dependencies([], Found) ->
    lists:reverse(Found);
with_dependencies([Application | Rest], Found) ->
    case lists:member(Application, Found) of
        true -> with_dependencies(Rest, Found);
        false ->
            Needed = key(Application, applications) ++ key(Application, included_applications),
            IsAbsent = fun(Other) -> code:lib_dir(Other) =:= {error, bad_name} end,
            Skipped = lists:filter(IsAbsent, key(Application, optional_applications)),
            with_dependencies(Rest ++ (Needed -- Skipped), [Application | Found])
    end.

boot_file(Root, {_Name, Version} = Id, File, Applications) ->
    Stem = filename:join([Root, "releases", Version, File]),
    Versions = [{Application, key(Application, vsn)} || Application <- Applications],
    write(Stem ++ ".rel", {release, Id, {erts, erlang:system_info(version)}, Versions}),
    case systools:make_script(Stem, [{path, [filename:join(Root, "lib/*/ebin")]}, silent, no_dot_erlang, no_warn_sasl]) of
        {ok, _Module, _Warnings} -> ok;
        {error, Module, Error} -> fail("cannot make the boot script: ~ts", [Module:format_error(Error)])
    end.

key(Application, Key) ->
    _ = application:load(Application),
    case application:get_key(Application, Key) of
        {ok, Value} -> Value;
        undefined -> fail("the application ~s is neither a dependency nor part of this Erlang installation", [Application])
    end.

library(Root, Application, Version) ->
    filename:join([Root, "lib", atom_to_list(Application) ++ "-" ++ Version]).

%% Follows links, which would lead out of the release.
copy(From, Part, To) ->
    [begin
         Target = filename:join(To, File),
         ok = filelib:ensure_dir(Target),
         {ok, _} = file:copy(filename:join(From, File), Target),
         {ok, #file_info{mode = Mode}} = file:read_file_info(filename:join(From, File)),
         ok = file:change_mode(Target, Mode bor 8#200)
     end || File <- filelib:wildcard(Part ++ "/**", From), filelib:is_regular(filename:join(From, File))].

write(File, Term) ->
    ok = filelib:ensure_dir(File),
    ok = file:write_file(File, io_lib:format("~p.~n", [Term])).

fail(Format, Arguments) ->
    io:format(standard_error, Format ++ "~n", Arguments),
    halt(1).
