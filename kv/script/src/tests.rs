use super::*;

const AMPLE: Duration = Duration::from_secs(60);

fn request(code: &[u8], arg: &str, budget: Duration, calls: &[&str]) -> Request {
    let function = Some(Function { code: code.into(), arg: arg.into() });
    Request {
        function,
        now_ms: 86_400_000,
        budget,
        calls: calls.iter().map(|call| call.as_bytes().into()).collect(),
    }
}

fn call_within(code: &[u8], arg: &str, budget: Duration, arguments: &str) -> Result<String, String> {
    let Response { mut results, error } = Engine::default().answer(request(code, arg, budget, &[arguments]));
    error.map_or_else(|| Ok(String::from_utf8(results.remove(0)).unwrap()), Err)
}

fn call(code: &str, arg: &str, arguments: &str) -> Result<String, String> {
    call_within(code.as_bytes(), arg, AMPLE, arguments)
}

/// A module whose `run` has these instructions, and whose `alloc` returns address 0.
fn module(run: &[u8]) -> Vec<u8> {
    let section = |id: u8, body: &[u8]| [&[id, u8::try_from(body.len()).unwrap()], body].concat();
    let run = [&[u8::try_from(run.len() + 2).unwrap(), 0], run, &[0x0B]].concat();
    [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, b"\x02\x60\x01\x7F\x01\x7F\x60\x02\x7F\x7F\x01\x7E"),
        section(3, b"\x02\x00\x01"),
        section(5, b"\x01\x00\x01"),
        section(7, b"\x03\x06memory\x02\x00\x05alloc\x00\x00\x03run\x00\x01"),
        section(10, &[b"\x02\x04\x00\x41\x00\x0B", &run[..]].concat()),
    ]
    .concat()
}

#[test]
fn a_function_gets_its_arguments_and_then_the_phase_s() {
    assert_eq!(
        call("function (a, b, c) { x = [a, b, c]; return x; };", "3", r#"["æ",2]"#).unwrap(),
        r#"["æ",2,3]"#
    );
    assert_eq!(call("(a, b) => [a, b] // comment", "null", "[1]").unwrap(), "[1,null]");
    assert_eq!(call("() => {}", "null", "[1]").unwrap(), "null");
}

#[test]
fn riak_s_functions_give_riak_s_results() {
    let object = r#"[{"values":[{"data":"{\"a\":1}"}]},null]"#;
    let mixed = r#"[[10,{"not_found":{"bucket":"b","key":"k"}},9]]"#;
    for (name, arg, arguments, expected) in [
        ("filterNotFound", "null", mixed, "[10,9]"),
        ("getClassName", "null", "[[]]", r#""Array""#),
        ("mapByFields", r#"{"a":1}"#, object, r#"[{"a":1}]"#),
        ("mapByFields", r#"{"a":2}"#, object, "[]"),
        ("mapValues", "null", object, r#"["{\"a\":1}"]"#),
        ("mapValuesJson", "null", object, r#"[{"a":1}]"#),
        ("reduceLimit", "3", "[[1,2,3]]", "[1,2]"),
        ("reduceMax", "null", mixed, "[10]"),
        ("reduceMin", "null", mixed, "[9]"),
        ("reduceMin", "null", "[[]]", "[]"),
        ("reduceNumericSort", "null", "[[10,9]]", "[9,10]"),
        ("reduceSlice", "[1,2]", "[[1,2,3]]", "[2]"),
        ("reduceSort", "null", r#"[["b","a"]]"#, r#"["a","b"]"#),
        ("reduceSort", r#""function (a, b) { return b - a; }""#, "[[1,2]]", "[2,1]"),
        ("reduceSum", "null", mixed, "[19]"),
    ] {
        assert_eq!(call(&format!("Riak.{name}"), arg, arguments).as_deref(), Ok(expected), "{name}");
    }
    let names = call("() => Object.keys(Riak).sort().map((name) => 'Riak.' + name)", "null", "[0]");
    assert_eq!(names.unwrap(), format!("{BUILT_IN:?}").replace(' ', ""));
}

#[test]
fn riak_s_functions_read_numbers_and_timestamps_in_text_and_round_no_integer() {
    let widen = |json: &str| json.replace('~', &"0".repeat(40));
    for (name, input, expected) in [
        ("reduceMax", r#"["9.4","35.6",""]"#, r#"["35.6"]"#),
        ("reduceMin", r#"["10",null,"","9"]"#, r#"["9"]"#),
        ("reduceMax", r#"["2024-01-01T01:00:00+02:00","2024-01-01 00:30"]"#, r#"["2024-01-01 00:30"]"#),
        ("reduceMax", r#"["9.4","NA","35.6","n/a"]"#, r#"["35.6"]"#),
        ("reduceMax", r#"["AU","NA"]"#, r#"["NA"]"#),
        ("reduceMax", r#"["2024/01/02","2024-01-03","NA"]"#, r#"["2024-01-03"]"#),
        ("reduceSum", r#"["1","NA",null]"#, "[1]"),
        ("reduceSum", "[null,null]", "[null]"),
        ("reduceSum", "[]", "[0]"),
        ("reduceMax", "[1~1,1~2]", "[1~2]"),
        ("reduceSum", r#"["1.5","+02",""]"#, "[3.5]"),
        ("reduceSum", r#"[1~1,"1~2"]"#, "[2~3]"),
        ("reduceSort", r#"["x",[1~1],1~1,"10",9]"#, r#"[9,"10",1~1,[1~1],"x"]"#),
        ("mapValuesJson", r#"{"values":[{"data":"[1~1]"}]}"#, "[[1~1]]"),
        ("filterNotFound", r#"[{"not_found":1}]"#, r#"[{"not_found":1}]"#),
    ] {
        let result = call(&format!("Riak.{name}"), "null", &widen(&format!("[{input}]")));
        assert_eq!(result, Ok(widen(expected)), "{name} of {input}");
    }
}

#[test]
fn a_script_may_have_helpers_constants_and_comments() {
    for code in [
        "(v) => v + 1; // comment",
        "function (v) { return v + 1 }; /* a function for tests */",
        "'use strict';\nconst ONE = 1;\n(v) => v + ONE",
        "function one() { return 1 }\nfunction add(v) { return v + one() }",
        "// A function for tests.\nconst add = (v) => v + one();\nfunction one() { return 1 }",
        "function one() { return 1 }\nfunction (v) { return v + one() }",
        "function one() { return 1 }\n(function (v) { return v + one() })",
        "const lib = {};\nlib.one = () => 1;\nfunction add(v) { return v + lib.one() }",
        "function main(v) { return v + 1 }\nfunction unused() {}",
    ] {
        assert_eq!(call(code, "null", "[1]").as_deref(), Ok("2"), "{code}");
    }
}

#[test]
fn a_failure_names_its_cause() {
    for (code, cause) in [
        ("function (v) {\n return [; }", "SyntaxError"),
        ("function (v) {\n return v.a.b; }", "(line 2)"),
        ("const A = 1;\nfunction f(v) {\n return v.a.b; }", "(line 3)"),
        ("const A = 1;\nfunction (v) {\n return [; }", "(line 3)"),
        ("function f() {}\nfunction g() {}", "`main`; the script has f, g"),
        ("42", "not a function"),
        ("() => Riak.reduceMax(['9,4', '35,6'])", "has a comma"),
        ("function f() { return f() + 1; }", "stack"),
        ("() => { const all = []; for (;;) all.push(new Uint8Array(8 << 20)); }", "128 MiB of memory"),
        ("() => 'x'.repeat(17 << 20)", "at most 16777216"),
    ] {
        let error = call(code, "null", "[1]").unwrap_err();
        assert!(error.contains(cause), "{code}: {error}");
    }
    let looping = b"() => { for (;;) try { for (;;); } catch {} }";
    let error = call_within(looping, "null", Duration::from_millis(200), "[1]").unwrap_err();
    assert_eq!(error, "the function exceeded its limit of 200ms of CPU time");
}

#[test]
fn a_script_has_no_clock_or_host_and_leaves_nothing_for_the_next() {
    let times = "() => [Date.now(), +new Date(), +new Date(5), new Date() instanceof Date]";
    assert_eq!(call(times, "null", "[0]").unwrap(), "[86400000,86400000,5,true]");
    let hosts =
        "() => [typeof std, typeof os, typeof require, typeof performance].filter((it) => it != 'undefined')";
    assert_eq!(call(hosts, "null", "[0]").unwrap(), "[]");
    let mut engine = Engine::default();
    engine.answer(request(b"() => { Array.prototype.filter = () => [7]; }", "null", AMPLE, &["[0]"]));
    assert_eq!(engine.answer(request(b"Riak.reduceSum", "null", AMPLE, &["[[1,2]]"])).results, [b"[3]"]);
}

#[test]
fn the_results_before_a_failure_show_which_call_failed() {
    let response =
        Engine::default().answer(request(b"(v) => v.a.b", "null", AMPLE, &[r#"[{"a":{"b":1}}]"#, "[{}]"]));
    assert_eq!((response.results, response.error.is_some()), (vec![b"1".to_vec()], true));
}

#[test]
fn a_module_gets_json_and_is_bounded() {
    let echo = module(b"\x20\x01\xAD");
    assert_eq!(call_within(&echo, "3", AMPLE, "[1,2]").unwrap(), "[1,2,3]");
    let short = Duration::from_millis(1);
    for (code, cause) in [
        (module(b"\x03\x40\x0C\x00\x0B\x42\x00"), "limit of 1ms of CPU time"),
        (module(b"\x41\xFF\xFF\x01\x40\x00\xAD"), "128 MiB of memory"),
        (module(b"\x42\x7F"), "outside its memory"),
        (module(b"\x00"), "unreachable"),
        (b"\0asm\x01\0\0\0".to_vec(), "does not export `memory`"),
        (echo[..20].to_vec(), "invalid"),
    ] {
        let error = call_within(&code, "null", short, "[1]").unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn messages_survive_encoding_and_truncated_ones_are_refused() {
    let first = request(b"f", "null", AMPLE, &["[1]", "[2]"]);
    for request in [Request { function: None, ..first.clone() }, first] {
        let bytes = request.encode();
        assert_eq!(Request::decode(&bytes[4..bytes.len() - 1]), None);
        assert_eq!(Request::decode(&bytes[4..]), Some(request));
    }
    for error in [None, Some(String::new())] {
        let response = Response { results: vec![Vec::new(), b"1".to_vec()], error };
        assert_eq!(Response::decode(&response.encode()[4..]), Some(response));
    }
}
