%% Looks for the files that a restart would delete. systemd gives each instance a /tmp and a /var/tmp of its own, and removes
%% them when the instance stops.
-module(relupd_tmp).
-export([has_files/0, has_files/1]).

%% A larger tree is taken to have a file.
-define(MOST_ENTRIES, 10000).

-spec has_files() -> boolean().
has_files() ->
    case file:read_file("/proc/self/mountinfo") of
        {ok, Mounts} -> has_files(Mounts);
        %% Only Linux has this file, and systemd.
        {error, enoent} -> false;
        {error, _Unknown} -> true
    end.

%% The argument has the format of /proc/self/mountinfo.
-spec has_files(binary()) -> boolean().
has_files(Mounts) ->
    Lines = [binary:split(Line, <<" ">>, [global]) || Line <- binary:split(Mounts, <<"\n">>, [global])],
    Private = [MountPoint || [_Id, _Parent, _Device, Root, MountPoint | _] <- Lines,
                             binary:match(Root, <<"/systemd-private-">>) =/= nomatch],
    contains_file(Private, ?MOST_ENTRIES).

-spec contains_file([file:filename_all()], non_neg_integer()) -> boolean().
contains_file([], _Budget) ->
    false;
contains_file(_Paths, 0) ->
    true;
contains_file([Path | Paths], Budget) ->
    case is_link(Path) orelse file:list_dir_all(Path) of
        {ok, Names} -> contains_file([filename:join(Path, Name) || Name <- Names] ++ Paths, Budget - 1);
        {error, enoent} -> contains_file(Paths, Budget - 1);
        _FileOrUnreadable -> true
    end.

-spec is_link(file:filename_all()) -> boolean().
is_link(Path) ->
    element(1, file:read_link_all(Path)) =:= ok.
