#!/usr/bin/env escript
%% seeds.escript DIRECTORY: writes the first inputs of each target to DIRECTORY/TARGET. Run it in the repository's root.
-mode(compile).

main([Directory]) ->
    lists:foreach(
        fun({Target, Seeds}) ->
            [write(filename:join([Directory, Target, integer_to_list(erlang:phash2(Seed))]), Seed) || Seed <- Seeds]
        end,
        [{"archive", archives(Directory)}, {"beam", beams()}, {"env", env_files()},
         {"external", external()}, {"terms", texts()}, {"token", tokens()},
         {"manifest", manifests()}, {"pem", pem_files()}, {"request", requests()}, {"spec", specs()}]
    ).

write(Path, Content) ->
    ok = filelib:ensure_dir(Path),
    ok = file:write_file(Path, Content).

read(Path) ->
    {ok, Content} = file:read_file(Path),
    Content.

parts(Parts) -> lists:join("<part>", Parts).

terms() ->
    [atom, 'Elixir.Shop', '\x{4e16}', 7, -70000, 1 bsl 200, 0.5, "text", [16#4e16], <<"bytes">>, <<5:3>>, [a | b],
     #{key => [{a, 1}], {1} => #{}}, fun lists:sort/1].

rel() -> "{release, {\"shop\", \"2\"}, {erts, \"13\"}, [{shop, \"2\", permanent}]}.".

relup() ->
    "{\"2\", [{\"1\", [], [{load_object_code, {shop, \"2\", [a]}}, point_of_no_return, {suspend, [a]},"
    " {load, {a, brutal_purge, soft_purge}}, {code_change, up, [{a, []}]}, {resume, [a]}, {apply, {a, b, []}}]}],"
    " [{\"1\", [], [restart_emulator]}]}.".

texts() ->
    Files = filelib:wildcard("chaos-tests/{sample,changes}/**/{*.app.src,*.appup,*.appup.src,*.config}"),
    [rel(), relup(), unicode:characters_to_binary(io_lib:format("~tp.", [terms()])),
     "[{release, \"shop\", \"2\", \"13\", [{shop, \"2\", \"lib/shop-2\"}], permanent}].",
     "%% coding: latin-1\n{16#2A, 1_000, $a, $\\^a, 2#1.1#e3, 1.0e-3, \"a\" \"\\x{41}\\101\", ~b[x], \"\"\"\n a\n \"\"\"}.",
     "<<1:4/little-signed-unit:8, \"a\"/utf16, 1.5:32/float, <<1, (2):16>>/binary, -1:9>>."
     | lists:map(fun read/1, Files)].

external() ->
    [term_to_binary(Term, Options)
     || Term <- [terms(), lists:duplicate(20, terms()) | terms()], Options <- [[], [compressed], [{minor_version, 2}]]].

beams() ->
    Compiled = [Beam || Source <- filelib:wildcard("chaos-tests/changes/erlang/src/*.erl"),
                        {ok, _, Beam} <- [compile:file(Source, [binary, debug_info, deterministic,
                                                                {i, "chaos-tests/changes/erlang/include"}])]],
    Beams = Compiled ++ lists:map(fun read/1, filelib:wildcard("node/otp/src/vm/*.beam")),
    [hd(Beams), zlib:gzip(hd(Beams)) | lists:map(fun chunks/1, Beams)].

%% Nothing stays compressed, so that mutations reach the terms.
chunks(Beam) ->
    {ok, _, Chunks} = beam_lib:all_chunks(Beam),
    parts([[Name, unpacked(Name, Content)] || {Name, Content} <- Chunks, not lists:member(Name, ["Line", "CInf"])]).

unpacked("LitT", <<Size:32, Packed/binary>>) when Size > 0 -> [<<0:32>>, zlib:uncompress(Packed)];
unpacked("Dbgi", Content) -> term_to_binary(binary_to_term(Content));
unpacked(_, Content) -> Content.

archives(Directory) ->
    Files = [{"releases/2/shop.rel", rel()}, {"releases/2/start.boot", ""}, {"lib/shop-2/ebin/shop.app", ""}],
    Extras = [
        [{$0, "releases/2/relup", "", relup()}, {$0, "releases/2/sys.config", "", "[{shop, [{port, 80}]}]."},
         {$0, "releases/2/vm.args", "", "-sname shop\n-setcookie a\n"}],
        [{$5, "./lib/a/", "", ""}, {$2, "lib/a/b", "../shop-2", ""}, {$2, "c", "lib/a/b/ebin", ""}],
        [{$0, "a", "", binary:copy(<<"a">>, 3000)}, {$1, "b", "a", ""}, {$1, "c", "./b", ""}],
        [{$L, "", "", "long/name\0"}, {$K, "", "", "../bin\0"}, {$2, "cut", "cut", ""}],
        [{$g, "", "", "13 comment=a\n"}, {$x, "", "", "12 path=a/b\n10 size=1\n"}, {$0, "cut", "", "a"}]
    ],
    Members = [{$0, Name, "", Content} || {Name, Content} <- Files],
    Path = filename:join(Directory, "release.tar"),
    ok = filelib:ensure_dir(Path),
    {ok, Archive} = erl_tar:open(Path, [write]),
    %% Fixed times make the same inputs in every run.
    Times = [{atime, 0}, {ctime, 0}, {mtime, 0}],
    [ok = erl_tar:add(Archive, list_to_binary(Content), Name, Times) || {Name, Content} <- Files],
    ok = erl_tar:close(Archive),
    Tar = binary:part(read(Path), 0, 3072),
    [zlib:gzip(Tar), ["t", Tar]
     | [["m", parts([[Type, Name, 0, Link, 0, Content] || {Type, Name, Link, Content} <- Members ++ Extra])]
        || Extra <- Extras]].

env_files() ->
    Text = "# note\r\nexport A = b c # d\nset -a\nB=\"one\\n\\\"two\\\" \\\n\\$x\"\nC='a''b'\n; note\nD=`e`\nE=f\\\ng\n",
    [Text, [16#ef, 16#bb, 16#bf, "A=1\nexport A B\nset +o allexport\n"],
     [16#ff, 16#fe, unicode:characters_to_binary("A=\"b\"\n", utf8, {utf16, little})]].

%% The fields of the protobuf message. The target adds the checksum.
tokens() ->
    Id = <<"01ARZ3NDEKTSV4RRFFQ69G5FAV">>,
    Fields = [{1, Id}, {2, Id}, {3, <<1:256>>}, {4, <<2:256>>}, {5, <<"10.0.0.1:7400">>}, {5, <<"[fd00::2%3]:7400">>}],
    [[[Number bsl 3 bor 2, byte_size(Value), Value] || {Number, Value} <- Fields],
     <<"Relupd\x{2011}join-v1.AAAA\n> BB-_ \x{200b}"/utf8>>].

manifests() ->
    File = fun(Path) -> ["file 644 3 ", lists:duplicate(64, $a), " ", Path, "\n"] end,
    [["relupd manifest 1\nname shop\nversion 1\n", File("bin/shop"), File("releases/1/shop.rel"),
      "<part>=3\n-1\n+", File("lib/shop-1/ebin/shop.beam"), "=1\n"]].

pem_files() ->
    Block = fun(Label) -> ["-----BEGIN ", Label, "-----\nMAMCAQE=\n-----END ", Label, "-----\r\n"] end,
    [[Block("CERTIFICATE"), Block(Key)] || Key <- ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"]].

requests() ->
    ["7/1 shop.a shop 502 12/3 SH ::1 203.0.113.7 GET a.org /reset/Zm9vYmFyMTIzNDU2Nzg5/app-v2.css?x\n",
     "7/2 - - - - - ::1 - - - - SSL handshake failure"].

specs() ->
    {ok, Example} = file:read_file("docs/examples/app.toml"),
    [Example,
     "name = 'shop'\nservice.memory_max = '60%'\nhealth.restart_after = '60s'\nenvironment.PORT = '{{app.port}}'\n"
     "[proxy]\ndomains = ['a.org', '*.a.org']\nredirects = { 'b.org' = 'a.org' }\nservices = { 'c.org' = '[::1]:3000' }\n",
     "name = 'shop'\nhealth = { restart_after = '60s', restart_stuck = true }\nupgrade.min_healthy = 'majority'\n"
     "environment = { PORT = '{{app.port}}', A = '${A}', B = 'op://shop/b', C = '{{ secrets.C }}' }\n"
     "[proxy]\nallow = ['203.0.113.0/24', '2001:db8::/32']\npassword = '{{secret.SITE}}'\n"].
