%% Runs the tests of riakc one by one, and writes a line for each: `passed NAME` or `failed NAME`.
-module(run_tests).

-export([main/1]).

%% The arguments are the names of tests that are left out.
main(LeftOut) ->
    Tests = [Test || {Name, _} = Test <- in_modules() ++ with_a_server(), not lists:member(Name, LeftOut)],
    [io:format("~n~s ~s~n", [result(eunit:test({timeout, 60, Test})), Name]) || {Name, Test} <- Tests],
    halt(0).

result(ok) -> "passed";
result(_) -> "failed".

with_a_server() ->
    [{Title, Test} || {Title, Test} <- riakc_pb_socket_tests:integration_tests()].

%% The functions that EUnit takes for tests. One with a `_` in the end gives several.
in_modules() ->
    Beams = filelib:wildcard("riakc*.beam", filename:dirname(code:which(riakc_obj))),
    Modules = [list_to_atom(filename:basename(Beam, ".beam")) || Beam <- Beams],
    [test(Module, Function) || Module <- Modules, {Function, 0} <- Module:module_info(exports), is_test(Function)].

is_test(integration_test_) -> false;
is_test(Function) ->
    Name = atom_to_list(Function),
    lists:suffix("_test", Name) orelse lists:suffix("_test_", Name).

test(Module, Function) ->
    Name = lists:concat([Module, ":", Function]),
    case lists:suffix("_", Name) of
        true -> {Name, {generator, Module, Function}};
        false -> {Name, {Module, Function}}
    end.
