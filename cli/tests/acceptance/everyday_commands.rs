//! What a new user types does what it looks like, in a terminal and in a pipe.

use crate::harness::{Dev, Ended, Http, RONDEL, Running, json};
use std::{fs, io::Read as _, process::Command};

/// Runs a script in a new directory, with `rondel` as an alias that names the cluster before the command.
fn sh(cluster: &Dev, script: &str) -> Ended {
    let folder = cluster.scratch("work");
    fs::create_dir_all(&folder).unwrap();
    let script = format!("rondel() {{ \"$RONDEL\" --dir \"$DIR\" \"$@\"; }}; set -e; {script}");
    let mut command = Command::new("sh");
    command.args(["-c", &script]).env("RONDEL", RONDEL).env("DIR", cluster.dir()).current_dir(folder);
    let mut running = Running::spawn(&mut command);
    drop(running.stdin());
    running.ended()
}

#[test]
fn everyday_commands_do_what_they_look_like() {
    let cluster = Dev::start(1);
    first_values_of_each_kind_take_one_command(&cluster);
    a_name_is_found_under_another_type(&cluster);
    several_keys_and_odd_names_pass_through_pipes(&cluster);
    standard_input_replaces_no_value_by_accident(&cluster);
    a_table_comes_out_as_it_went_in(&cluster);
    files_have_the_format_of_their_names(&cluster);
    a_new_ttl_is_a_touch(&cluster);
}

fn first_values_of_each_kind_take_one_command(cluster: &Dev) {
    sh(cluster, "rondel dt set get tags ann").fails(4, &["not found"]);
    assert_eq!(sh(cluster, "rondel dt set list tags").ok(), "");
    assert_eq!(sh(cluster, "rondel dt counter add hits home").ok(), "1\n");
    assert_eq!(sh(cluster, "rondel dt set add tags ann new").ok(), "tags/ann has 1 element\n");
    sh(cluster, "rondel dt map update people ann n_counter=0").warns(&["adds 0"]);
    sh(cluster, "rondel dt map update people ann tags_set=+a,+b").warns(&["is one element"]);
    sh(cluster, "rondel dt set add tags ann x --type labels").fails(1, &["create labels datatype=set"]);
    sh(cluster, "rondel kv get b k --type strnog").fails(1, &["no active bucket type `strnog`"]);

    for flags in ["--type strong", ""] {
        let claim = |value| sh(cluster, &format!("rondel kv set names ann {value} --if-absent {flags}"));
        claim("first").ok();
        claim("second").fails(6, &["already exists"]);
        sh(cluster, &format!("rondel kv delete names ann {flags}")).ok();
        claim("third").ok();
        assert_eq!(sh(cluster, &format!("rondel kv get names ann {flags}")).ok(), "third");
    }
}

fn a_name_is_found_under_another_type(cluster: &Dev) {
    sh(cluster, "rondel kv delete hits home").warns(&["`rondel dt counter delete hits home`"]);
    sh(cluster, "rondel kv get hits home").fails(4, &["`rondel dt counter get hits home`"]);
    sh(cluster, "rondel dt set get hits home").fails(4, &["exists as a counter"]);
    for command in ["list hits", "erase hits --all", "range hits", "query hits a_bin x", "export hits"] {
        sh(cluster, &format!("rondel kv {command}")).warns(&["--type counters"]);
    }
    sh(cluster, "rondel dt gset list hits").warns(&["--type counters"]);
    sh(cluster, "rondel kv erase names --prefix 'a*'").warns(&["no wildcards"]);

    sh(cluster, "rondel bucket-type create own --activate; rondel kv set b k v --type own").ok();
    sh(cluster, "rondel kv get b k").fails(4, &["`rondel kv get b k --type own`"]);

    assert_eq!(sh(cluster, "rondel dt counter list hits").ok(), "home\n");
    assert!(sh(cluster, "rondel dt counter delete hits home").ok().starts_with("deleted hits/home"));
    sh(cluster, "rondel dt counter get hits home").fails(4, &["not found"]);
}

fn several_keys_and_odd_names_pass_through_pipes(cluster: &Dev) {
    sh(cluster, "rondel kv set u ann 'C:\\new'; rondel kv set u 'bob\nann' 'C:\new' --index s_bin=closed")
        .ok();
    assert_eq!(sh(cluster, "rondel kv query u s_bin closed").warns(&["--null"]), "$'bob\\nann'\n");
    assert_eq!(sh(cluster, "rondel kv range u --values").ok(), "ann\tC:\\new\n$'bob\\nann'\t$'C:\\new'\n");

    let partial = sh(cluster, "rondel kv get u nobody ann");
    assert_eq!(partial.out, "ann\tC:\\new\n");
    partial.fails(4, &["u/nobody"]);

    sh(cluster, "rondel kv set u bob 1; rondel kv list u --prefix bob -0 | xargs -0 \"$RONDEL\" --dir \"$DIR\" kv delete u --").ok();
    assert_eq!(sh(cluster, "rondel kv list u").ok(), "ann\n");
}

fn standard_input_replaces_no_value_by_accident(cluster: &Dev) {
    sh(cluster, "rondel kv set v a - < /dev/null").warns(&["storing a dash"]);
    assert_eq!(sh(cluster, "echo x | \"$RONDEL\" --dir \"$DIR\" kv set v a -").ok(), "stored v/a (2 B)\n");
    sh(cluster, "echo piped | rondel kv set v a --file -").ok();
    assert_eq!(sh(cluster, "rondel kv get v a --output -").ok(), "piped\n");
    sh(cluster, "rondel kv get v a --output json").warns(&["--format json"]);

    let each_line = "while read k v; do rondel kv set v $k $v; done";
    sh(cluster, &format!("printf 'a\\nb 2\\n' > lines; {each_line} < lines"))
        .fails(2, &["nothing was stored"]);
    assert_eq!(sh(cluster, "rondel kv get v a").ok(), "piped\n");
    sh(cluster, &format!("printf 'c\\nb 2\\n' | {each_line}")).warns(&["the rest of the script's input"]);
}

fn a_table_comes_out_as_it_went_in(cluster: &Dev) {
    let table = "id,city,zip,rent\na,\"Gent, BE\",09000,1250.50\nb,Oslo,0150,-7\n";
    let import = |flags: &str| {
        sh(cluster, &format!("printf '{table}' | rondel kv import - --bucket shops --key-column id {flags}"))
    };
    import("--index cty").fails(2, &["`cty`", "`city`"]);
    assert!(import("--index city --dry-run").ok().contains("nothing was written"));
    assert_eq!(sh(cluster, "rondel kv list shops").ok(), "");

    import("--dry-run --type sets").fails(1, &["holds sets"]);
    import("--types auto").ok();
    import("--types auto --index city").ok();
    sh(cluster, "rondel kv get shops a").ok();

    import("--types auto --index city --ttl 1h --replace").ok();
    import("--types auto --index city --ttl 1h --verify").ok();
    import("--types auto --index city --ttl 30d --verify").fails(1, &["not this time to live"]);
    assert_eq!(sh(cluster, "rondel kv query shops city Oslo").ok(), "b\n");
    assert_eq!(sh(cluster, "rondel kv export shops --rows --csv").ok(), table);
    assert_eq!(
        json(&sh(cluster, "rondel kv get shops b --format json").ok())["values"][0]["value_json"]["rent"],
        -7
    );

    let copy = "printf 'id,f\\n@ann,=1+2\\n' | rondel kv import - --bucket f1 --key-column id > /dev/null; \
                rondel kv export f1 --rows --output f.csv; rondel kv import f.csv --bucket f2 --key-column id > /dev/null";
    assert_eq!(sh(cluster, &format!("{copy}; rondel kv get f2 @ann")).ok(), r#"{"id":"@ann","f":"=1+2"}"#);

    sh(cluster, "printf 'id,n\\na,1\\nTotal,1\\n' | rondel kv import - --bucket t --key-column id")
        .warns(&["line 3 looks like"]);

    let import_json = |text: &str, key| {
        sh(cluster, &format!("echo '{text}' | rondel kv import - --bucket m --key-column {key}"))
    };
    import_json(r#"{"data":[{"id":1}]}"#, "id").fails(1, &["jq .data"]);
    import_json(r#"{"_id":{"$oid":"5f"}}"#, "_id").ok();
    assert_eq!(sh(cluster, "rondel kv list m").ok(), "5f\n");
}

fn files_have_the_format_of_their_names(cluster: &Dev) {
    for name in ["s.json", "s.tsv", "s.jsonl.gz", "s.csv.zst"] {
        sh(cluster, &format!("rondel kv export shops --output {name}; rondel kv import {name} --verify"))
            .ok();
    }
    sh(cluster, "rondel kv export shops --output s.xlsx").warns(&["it gets JSON Lines"]);

    let file = |name: &str| fs::read(cluster.scratch("work").join(name)).unwrap();
    assert_eq!(json(str::from_utf8(&file("s.json")).unwrap())[1]["key"], "b");
    assert!(file("s.tsv").starts_with("\u{feff}bucket\tkey\t".as_bytes()));
    assert!(zstd::decode_all(&file("s.csv.zst")[..]).unwrap().starts_with("\u{feff}bucket,key,".as_bytes()));
    let mut lines = String::new();
    flate2::read::GzDecoder::new(&file("s.jsonl.gz")[..]).read_to_string(&mut lines).unwrap();
    assert_eq!(lines, sh(cluster, "rondel kv export shops --output -").ok());
}

/// A delete that has seen the value before its touch removes the touched value too. It would leave a rewritten one.
fn a_new_ttl_is_a_touch(cluster: &Dev) {
    sh(cluster, "rondel kv set sessions s 1 --ttl 600").ok();
    let mut http = Http::connect(&cluster.address("node1", "http"));
    let seen = format!("X-Riak-Vclock: {}", http.get("/buckets/sessions/keys/s").header("X-Riak-Vclock"));

    let renewed = json(&sh(cluster, "rondel kv ttl sessions s 1y --format json").ok());
    assert!(renewed["ttl_s"].as_u64().unwrap() > 364 * 86_400, "{renewed}");
    assert_eq!(http.ask("DELETE", "/buckets/sessions/keys/s", &[&seen], b"").status, 204);
    sh(cluster, "rondel kv ttl sessions s off").fails(4, &["not found"]);
}

/// The timeout is an hour, so a command that waits for it fails the test.
#[test]
fn commands_go_on_without_a_frozen_first_node() {
    let cluster = Dev::start(3);
    sh(&cluster, "rondel dt counter add hits home; rondel kv set b k v --w all").ok();
    let hosts = ["node1", "node2", "node3"].map(|name| cluster.address(name, "pb")).join(",");
    cluster.steer("pause", "node1").ok();

    assert_eq!(sh(&cluster, "rondel kv get b k --timeout 3600").ok(), "v");
    assert_eq!(
        sh(&cluster, &format!("rondel dt counter add hits home --timeout 3600 --hosts {hosts}")).ok(),
        "2\n"
    );
    sh(&cluster, "RONDEL_ADMIN_TIMEOUT_S=3600 rondel bucket-type list").ok();
    sh(&cluster, "seq 50 | sed 's/$/,v/; 1i key,value' | rondel kv import - --bucket many --timeout 3600")
        .ok();
    cluster.steer("resume", "node1").ok();
}
