#!/usr/bin/env escript
%% Writes backups of Mnesia tables with the records of EMQX 5 to export/mnesia. All passwords are "secret".

main([]) ->
    ok = mnesia:start(),
    Later = os:system_time(second) + 3000,
    Salt = <<"5f3a9c">>,
    Sha = hex(crypto:hash(sha256, ["secret", Salt])),
    Users = [user(Name, Sha, Salt) || Name <- [<<"ann">>, <<"bob">>, <<"root">>, <<"banned">>]],
    table("export", emqx_authn_mnesia, [{user_info, {'stomp:global', <<"gateway">>}, Sha, Salt, true} | Users]),
    table("pbkdf2", emqx_authn_mnesia,
          [user(<<"pbkdf2">>, hex(crypto:pbkdf2_hmac(sha, <<"secret">>, Salt, 100, 20)), Salt)]),
    table("plain", emqx_authn_mnesia, [user(<<"plain">>, <<Salt/binary, "secret">>, Salt)]),
    table("bcrypt", emqx_authn_mnesia, [user(<<"bcrypt">>, <<"$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW">>, <<>>)]),
    table("export", emqx_acl, [
        {emqx_acl, 0, [{deny, all, <<"plant/#">>}]},
        {emqx_acl, {1, <<"ann">>}, [{allow, {publish, [{qos, [0, 1]}, {retain, false}]}, <<"plant/+">>},
                                    {allow, all, subscribe, {eq, <<"plant/+">>}}]},
        {emqx_acl, {2, <<"guest">>}, [{deny, publish, <<"plant/7">>}]}
    ]),
    table("export", emqx_banned, [
        banned({username, <<"banned">>}, infinity), banned({clientid, <<"noisy*">>}, Later),
        banned({clientid, <<"forgiven">>}, 1000), banned({peerhost, {8193, 3512, 0, 0, 0, 0, 0, 1}}, Later)
    ]),
    table("export", emqx_banned_rules,
          [banned({peerhost_net, {{192, 0, 2, 0}, {192, 0, 2, 255}, 24}}, Later) |
           [banned({clientid_re, {element(2, re:compile(Re)), Re}}, Later) || Re <- [<<"^test-">>, <<"^[0-9]+$">>]]]),
    table("export", emqx_retainer_message,
          [retained(<<"large">>, [binary:copy(<<255>>, 70000), "end"], Later * 1000), retained(<<"old">>, <<"x">>, 1000) |
           [retained(<<"state/", N/binary>>, N, 0) || N <- lists:map(fun erlang:integer_to_binary/1, lists:seq(1, 1000))]]),
    table("export", emqx_app, [{emqx_app, Name, Name, key("secret"), Name =:= <<"script">>, #{role => <<"viewer">>}, infinity, 0}
                               || Name <- [<<"script">>, <<"retired">>]]),
    table("export", emqx_admin, [{emqx_admin, <<"admin">>, key("public"), <<>>, <<"administrator">>, #{}}]),
    table("export", emqx_psk, [{psk_entry, <<"sensor">>, <<"hunter2">>, []}]).

hex(Bytes) -> string:lowercase(binary:encode_hex(Bytes)).
key(Secret) -> <<"a1b2", (crypto:hash(sha256, ["a1b2", Secret]))/binary>>.
user(Name, Hash, Salt) -> {user_info, {'mqtt:global', Name}, Hash, Salt, Name =:= <<"root">>}.
banned(Who, Until) -> {banned, Who, <<"admin">>, <<>>, 0, Until}.

retained(Topic, Payload, Expiry) ->
    Properties = #{'Content-Type' => <<"text/plain">>, 'User-Property' => [{<<"room">>, <<"7">>}]},
    Headers = #{properties => Properties, others => {self(), make_ref(), 1.5, -1, 1 bsl 80, fun lists:sum/1}},
    Message = {message, <<0:128>>, 1, <<"hub">>, #{retain => true}, Headers, Topic, Payload, 0, #{}},
    {retained_message, binary:split(Topic, <<"/">>, [global]), Message, Expiry}.

table(Folder, Table, [First | _] = Records) ->
    Fields = [list_to_atom([$a + N]) || N <- lists:seq(2, tuple_size(First))],
    {atomic, ok} = mnesia:create_table(Table, [{record_name, element(1, First)}, {attributes, Fields}]),
    [ok = mnesia:dirty_write(Table, Record) || Record <- Records],
    {ok, Checkpoint, _} = mnesia:activate_checkpoint([{min, [Table]}, {ram_overrides_dump, true}]),
    File = filename:join([Folder, mnesia, Table]),
    ok = filelib:ensure_dir(File),
    ok = mnesia:backup_checkpoint(Checkpoint, File),
    ok = mnesia:deactivate_checkpoint(Checkpoint),
    {atomic, ok} = mnesia:delete_table(Table).
