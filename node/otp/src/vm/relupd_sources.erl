%% Decides which processes to suspend, so that no new work begins while the work that is under way can still finish.
-module(relupd_sources).
-export([new/2, update/2, paused/1]).
-export_type([sources/0]).

%% Only this many calls in a row are followed to find what a process is waiting for.
-define(MAX_CALLS, 8).

-record(sources, {%% The processes that have been seen at work.
                  seen :: #{pid() => term()},
                  %% The initial calls of the processes that have begun or spawned work since the first look.
                  origins = #{} :: #{term() => true},
                  %% Supervisors often share an initial call, so they count one by one.
                  supervisors = #{} :: #{pid() => true},
                  %% Servers that were suspended already have to stay so.
                  foreign :: #{pid() => term()},
                  uninterruptible :: [module()],
                  paused = #{} :: #{pid() => relupd_pause:method()}}).
-opaque sources() :: #sources{}.

-spec new(relupd_work:looks(), Uninterruptible :: [module()]) -> sources().
new(Looks, Uninterruptible) ->
    Foreign = maps:filter(fun(_Pid, #{waits_for := Wait}) -> Wait =:= resume end, Looks),
    #sources{seen = relupd_work:working(Looks), foreign = Foreign, uninterruptible = Uninterruptible}.

-spec paused(sources()) -> #{pid() => relupd_pause:method()}.
paused(#sources{paused = Paused}) ->
    Paused.

-spec update(relupd_work:looks(), sources()) -> sources().
update(Looks, #sources{seen = Seen, foreign = Foreign} = Before) ->
    Working = relupd_work:working(Looks),
    Newcomers = [Pid || Pid <- maps:keys(Working), not is_map_key(Pid, Seen)],
    Parents = [Parent || Pid <- Newcomers, not is_server(map_get(Pid, Looks)), {parent, Parent} <- [erlang:process_info(Pid, parent)]],
    Sources = maps:fold(fun add/3, Before#sources{seen = maps:merge(Seen, Working)}, maps:with(Newcomers ++ Parents, Looks)),
    Wanted = maps:filtermap(fun(Pid, Look) -> method(Pid, Look, Sources) end, Looks),
    Sources#sources{paused = maps:without(needed(Working, Looks) ++ maps:keys(Foreign), Wanted)}.

is_server(#{origin := Origin}) ->
    relupd_sys:is_server(Origin).

add(Pid, #{origin := {supervisor, _, _}}, #sources{supervisors = Supervisors} = Sources) ->
    Sources#sources{supervisors = Supervisors#{Pid => true}};
add(_Pid, #{origin := Origin}, #sources{origins = Origins} = Sources) ->
    Sources#sources{origins = Origins#{Origin => true}}.

method(_Pid, #{state := {working, mail}}, _Sources) ->
    false;
method(Pid, _Look, #sources{paused = Paused}) when is_map_key(Pid, Paused), map_get(Pid, Paused) =:= server ->
    {true, server};
%% A `receive` in a callback could take the system message for one of its own.
method(_Pid, #{state := {working, _}, waits_for := Wait, origin := {Module, _, _}} = Look, Sources) when Wait =/= message ->
    is_server(Look) andalso not lists:member(Module, Sources#sources.uninterruptible) andalso {true, server};
method(Pid, #{state := idle, origin := Origin}, #sources{seen = Seen, origins = Origins, supervisors = Supervisors})
  when is_map_key(Pid, Seen); is_map_key(Origin, Origins); is_map_key(Pid, Supervisors) ->
    {true, server};
method(_Pid, #{state := looping}, _Sources) ->
    {true, process};
%% New connections then wait in the kernel's backlog.
method(_Pid, #{state := accepting}, #sources{origins = Origins}) when map_size(Origins) > 0 ->
    {true, process};
method(_Pid, _Look, _Sources) ->
    false.

%% The processes without which the work may not finish. A call monitors its server. A plain `receive` shows nothing, so it
%% may be waiting for a linked process, or for any loop.
needed(Working, Looks) ->
    Receiving = [Pid || {Pid, #{waits_for := message}} <- maps:to_list(Working)],
    Linked = [Other || Pid <- Receiving, {links, Links} <- [erlang:process_info(Pid, links)], Other <- Links],
    Partners = [Pid || {Pid, #{origin := {Module, _, _}}} <- maps:to_list(maps:with(Linked, Looks)), Module =/= supervisor],
    Loops = [Pid || Receiving =/= [], {Pid, #{state := looping, waits_for := message}} <- maps:to_list(Looks)],
    lists:filter(fun has_mail/1, Partners ++ Loops ++ called(Working, Looks, ?MAX_CALLS)).

called(Callers, _Looks, Calls) when map_size(Callers) =:= 0; Calls =:= 0 ->
    [];
called(Callers, Looks, Calls) ->
    Monitored = [Other || {Pid, #{state := State, waits_for := Wait}} <- maps:to_list(Callers),
                          Wait =:= reply orelse (Wait =:= message andalso State =/= idle),
                          {monitors, Monitors} <- [erlang:process_info(Pid, monitors)], {process, Other} <- Monitors],
    Called = maps:with(Monitored, Looks),
    maps:keys(Called) ++ called(Called, Looks, Calls - 1).

has_mail(Pid) ->
    erlang:process_info(Pid, message_queue_len) =/= {message_queue_len, 0}.
