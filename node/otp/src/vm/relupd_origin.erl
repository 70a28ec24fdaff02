%% Finds the function of the app's own project in which a crash has its origin.
-module(relupd_origin).
-export([project/1, find/4]).
-export_type([project/0]).

%% The names of the project's applications.
-opaque project() :: [string()].

%% A release does not say which of its applications are libraries. The project's are those that no other depends on, and those
%% that are named after one, as `shop` and `shop_admin` are after `shop_web` in an umbrella.
-spec project(Platform :: [atom()]) -> project().
project(Platform) ->
    Applications = [Name || {Name, _, _} <- application:loaded_applications()] -- Platform,
    Needed = [Other || Name <- Applications, Key <- [applications, included_applications],
                       {ok, Others} <- [application:get_key(Name, Key)], Other <- Others],
    Stems = [stem(Name) || Name <- Applications, not lists:member(Name, Needed)],
    [Text || Name <- Applications, Text <- [atom_to_list(Name)], lists:any(fun(Stem) -> lists:prefix(Stem, Text ++ "_") end, Stems)].

%% Returns the innermost frame in the project. A stack has only 8 frames, and none for a tail call. So the next best is the handler
%% that telemetry has named, and then the function that the process began with.
-spec find(Frames :: [mfa()], Handler :: mfa() | none, Initial :: [mfa()], project()) -> mfa() | none.
find(Frames, none, Initial, Project) ->
    first_in(Project, Frames ++ Initial, none);
find(Frames, {Module, _, _} = Handler, _Initial, Project) ->
    Inner = lists:takewhile(fun(Frame) -> not dispatches(Frame) end, Frames),
    first_in(application_of(Module) ++ Project, Inner, Handler).

-spec first_in(Applications :: [string()], [mfa()], Default) -> mfa() | Default.
first_in(Applications, Frames, Default) ->
    hd([Frame || {Module, _, _} = Frame <- Frames, Name <- application_of(Module), lists:member(Name, Applications)] ++ [Default]).

%% Phoenix calls every handler through these, so they and their callers tell no two handlers apart.
-spec dispatches(mfa()) -> boolean().
dispatches({Module, Name, Arity}) ->
    Module =:= 'Elixir.Phoenix.Router' orelse lists:member({Name, Arity}, [{action, 2}, {phoenix_controller_pipeline, 2}]).

%% An application does not list the modules that a hot upgrade has added, so this reads the path, `NAME-VERSION/ebin/MODULE.beam`.
-spec application_of(module()) -> [string()].
application_of(Module) ->
    [hd(string:split(filename:basename(filename:dirname(filename:dirname(Path))), "-")) || {file, [_ | _] = Path} <- [code:is_loaded(Module)]].

%% Both `shop` and `shop_web` have the stem "shop_".
-spec stem(atom()) -> string().
stem(Name) ->
    Text = atom_to_list(Name),
    case lists:suffix("_web", Text) of
        true -> lists:sublist(Text, length(Text) - length("web"));
        false -> Text ++ "_"
    end.
