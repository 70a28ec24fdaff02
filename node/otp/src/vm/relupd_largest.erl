%% Names the processes that may explain why a VM is unhealthy. It reads neither their state nor their messages.
-module(relupd_largest).
-export([describe/0]).

-define(LISTED, 3).
-define(NAME_CHARACTERS, 80).

-type ranking() :: [{Size :: non_neg_integer(), pid()}].

-spec describe() -> binary().
describe() ->
    {Memory, Mailboxes} = lists:foldl(fun measure/2, {[], []}, erlang:processes()),
    unicode:characters_to_binary(io_lib:format(
        "~b processes, ~b waiting to run; largest: ~ts; longest mailboxes: ~ts",
        [erlang:system_info(process_count), erlang:statistics(total_run_queue_lengths),
         listed(Memory, "kB"), listed(Mailboxes, "messages")])).

-spec measure(pid(), {ranking(), ranking()}) -> {ranking(), ranking()}.
measure(Pid, {Memory, Mailboxes}) ->
    case Pid =/= self() andalso erlang:process_info(Pid, [memory, message_queue_len]) of
        [{memory, Bytes}, {message_queue_len, Messages}] ->
            {rank(Bytes div 1000, Pid, Memory), rank(Messages, Pid, Mailboxes)};
        _OursOrGone ->
            {Memory, Mailboxes}
    end.

-spec rank(non_neg_integer(), pid(), ranking()) -> ranking().
rank(0, _Pid, Ranking) -> Ranking;
rank(Size, Pid, Ranking) -> lists:sublist(lists:reverse(lists:sort([{Size, Pid} | Ranking])), ?LISTED).

-spec listed(ranking(), string()) -> unicode:chardata().
listed([], _Unit) ->
    "none";
listed(Ranking, Unit) ->
    lists:join(", ", [io_lib:format("~ts (~b ~s)", [string:slice(name(Pid), 0, ?NAME_CHARACTERS), Size, Unit])
                      || {Size, Pid} <- Ranking]).

-spec name(pid()) -> unicode:chardata().
name(Pid) ->
    case erlang:process_info(Pid, [registered_name, current_function]) of
        [{registered_name, Name}, _] when is_atom(Name) -> atom_to_list(Name);
        [_, {current_function, {Module, Function, Arity}}] -> io_lib:format("~p in ~ts:~ts/~b", [Pid, Module, Function, Arity]);
        _Gone -> pid_to_list(Pid)
    end.
