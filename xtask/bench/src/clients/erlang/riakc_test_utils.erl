%% What the tests of riakc ask of the server beyond its protocol. Their own module of this name gives orders to Riak's
%% processes, which needs an Erlang node. This one empties the store as any client can.
-module(riakc_test_utils).

-export([start_link/0, reset_riak/0]).

-define(TYPES, [<<"default">>, <<"sets">>, <<"maps">>, <<"gset_bucket">>, <<"hlls">>]).

start_link() ->
    riakc_pb_socket:start_link(os:getenv("RIAK_HOST"), list_to_integer(os:getenv("RIAK_PORT"))).

%% Deletes every key, and lets the properties of the bucket types hold again.
reset_riak() ->
    {ok, Pid} = start_link(),
    [reset(Pid, {Type, Name}) || Type <- ?TYPES, Name <- buckets(Pid, Type)],
    riakc_pb_socket:stop(Pid),
    ok.

buckets(Pid, Type) ->
    {ok, Names} = riakc_pb_socket:list_buckets(Pid, Type, []),
    Names.

reset(Pid, Bucket) ->
    {ok, Keys} = riakc_pb_socket:list_keys(Pid, Bucket),
    [ok = riakc_pb_socket:delete(Pid, Bucket, Key) || Key <- Keys],
    ok = riakc_pb_socket:reset_bucket(Pid, Bucket).
