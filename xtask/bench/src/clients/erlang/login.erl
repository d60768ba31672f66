%% Logs in to a cluster with security, by Riak's client and by Erlang's own library, and writes a line for each thing
%% that it tries: `passed NAME` or `failed NAME`.
-module(login).

-export([main/0]).

-define(BUCKET, "logins").
-define(KEY, "erlang").
-define(VALUE, <<"written by Erlang">>).

main() ->
    process_flag(trap_exit, true),
    {ok, _} = application:ensure_all_started(ssl),
    {ok, _} = application:ensure_all_started(inets),
    tell("a login over Protocol Buffers", over_protocol_buffers("rosebud")),
    tell("a wrong password over Protocol Buffers", refused(over_protocol_buffers("wrong"), "Authentication failed")),
    tell("a login over HTTPS", over_https("rosebud")),
    tell("a wrong password over HTTPS", refused(over_https("wrong"), "401")),
    halt(0).

tell(Name, ok) -> io:format("~npassed ~s~n", [Name]);
tell(Name, Error) -> io:format("~nfailed ~s~n  ~p~n", [Name, Error]).

refused(ok, _) -> served;
refused(Error, Why) ->
    case string:find(io_lib:format("~p", [Error]), Why) of
        nomatch -> Error;
        _ -> ok
    end.

over_protocol_buffers(Password) ->
    Options = [{credentials, "ann", Password}, {cacertfile, os:getenv("RIAK_CACERT")}],
    case riakc_pb_socket:start_link(os:getenv("RIAK_HOST"), port("RIAK_PORT"), Options) of
        {ok, Client} ->
            Object = riakc_obj:new(<<?BUCKET>>, <<?KEY>>, ?VALUE, "text/plain"),
            ok = riakc_pb_socket:put(Client, Object),
            {ok, Found} = riakc_pb_socket:get(Client, <<?BUCKET>>, <<?KEY>>),
            riakc_pb_socket:stop(Client),
            read(hd(riakc_obj:get_values(Found)));
        Error -> Error
    end.

%% Erlang looks for a name in the node's certificate, also where it is given an address.
over_https(Password) ->
    Url = lists:concat(["https://localhost:", port("RIAK_HTTP_PORT"),
                        "/buckets/" ?BUCKET "/keys/" ?KEY "-https"]),
    Headers = [{"Authorization", "Basic " ++ base64:encode_to_string("ann:" ++ Password)}],
    case ask(put, {Url, Headers, "text/plain", ?VALUE}) of
        {204, _} ->
            {200, Found} = ask(get, {Url, Headers}),
            read(Found);
        Error -> Error
    end.

ask(Method, Request) ->
    Tls = [{verify, verify_peer}, {cacertfile, os:getenv("RIAK_CACERT")}],
    case httpc:request(Method, Request, [{ssl, Tls}], [{body_format, binary}]) of
        {ok, {{_, Status, _}, _, Body}} -> {Status, Body};
        Error -> Error
    end.

read(?VALUE) -> ok;
read(Other) -> {read, Other}.

port(Name) -> list_to_integer(os:getenv(Name)).
