//! The data commands report only what they did, and a slip on the command line destroys nothing.

use crate::harness::{Ended, Node, RONDEL, Running, TerminalSession, eventually, json, rondel};
use nix::sys::signal::Signal;
use std::{fs, io::Write, net::TcpListener, path::Path, process::Command};

#[test]
fn data_commands_refuse_slips_and_report_what_they_did() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("node"), &[]);
    node.serves();
    for (name, property) in
        [("counters", "datatype=counter"), ("maps", "datatype=map"), ("archive", "allow_mult=true")]
    {
        rondel(["bucket-type", "create", name, property, "--activate", "--admin", node.admin()]).ok();
    }
    empty_arguments_and_empty_input_change_nothing(&node);
    empty_input_that_destroys_nothing_only_warns(&node);
    delete_reports_surviving_values_and_deleted_counters(&node);
    csv_export_imports_into_another_bucket_unchanged(&node, folder.path());
    piped_import_stops_at_a_record_of_another_bucket(&node);
    import_warns_once_of_records_that_keep_their_own_bucket(&node);
    shell_keeps_json_from_a_windows_script(&node);
    data_type_commands_refuse_other_types_and_absent_elements(&node);
    watch_shows_changes_of_data_types(&node);
    range_prints_pages_of_keys_values_and_counts(&node);
    guesses_and_empty_results_lead_to_the_right_command(&node);
    full_quota_is_a_refusal(&node);
}

#[test]
fn interrupted_export_leaves_only_the_previous_file() {
    let (folder, silent_server) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let file = folder.path().join("export");
    fs::write(&file, "previous").unwrap();
    let host = silent_server.local_addr().unwrap().to_string();
    let words = ["kv", "export", "b", "--timeout", "3600", "--hosts", &host, "--output"];
    let export = Running::spawn(Command::new(RONDEL).args(words).arg(&file));
    silent_server.set_nonblocking(true).unwrap();
    let _connection = eventually("the export's connection", || silent_server.accept().ok());
    export.ended_by(Signal::SIGINT).fails(130, &["is unchanged"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "previous");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

/// Starts a command whose arguments are the words of `line`, and then `more`.
fn spawn(node: &Node, line: &str, more: &[&str]) -> Running {
    Running::spawn(Command::new(RONDEL).args(line.split(' ')).args(more).args(["--hosts", node.pb()]))
}

fn run(node: &Node, line: &str, more: &[&str]) -> Ended {
    spawn(node, line, more).ended()
}

fn at_terminal(node: &Node, line: &str) -> Ended {
    TerminalSession::spawn(Command::new(RONDEL).args(line.split(' ')).args(["--hosts", node.pb()])).ended()
}

fn feed(node: &Node, line: &str, input: &[u8]) -> Ended {
    let mut command = spawn(node, line, &[]);
    command.stdin().write_all(input).unwrap();
    command.ended()
}

fn range_prints_pages_of_keys_values_and_counts(node: &Node) {
    for (key, score) in [("a1", 10), ("a2", -5), ("b1", 9)] {
        run(node, &format!("kv set scores {key} --index score_int={score}"), &["x\ny"]).ok();
    }
    run(node, "kv put scores b1 --type archive one", &[]).ok();
    run(node, "kv put scores b1 --type archive two", &[]).ok();

    let range = |flags: &str| run(node, &format!("kv range scores {flags}"), &[]);
    for (flags, expected) in [
        ("--prefix a --reverse", "a2\na1\n"),
        ("--gt a1 --lte b1", "a2\nb1\n"),
        ("--index score_int --gte -5 --lt 10", "a2\t-5\nb1\t9\n"),
        ("--eq a2 --values", "a2\t$'x\\ny'\n"),
        ("--prefix a --count", "2\n"),
        ("--prefix z --count --format json", "{\"count\":0}\n"),
    ] {
        assert_eq!(range(flags).ok(), expected, "{flags}");
    }
    assert_eq!(range("--type archive --values").ok().lines().count(), 2, "a line for each sibling");

    let page = Vec::from_iter(range("--reverse --limit 1 --values --format json").ok().lines().map(json));
    assert_eq!(page[0]["key"], "b1");
    assert_eq!(page[0]["values"][0]["value"], "x\ny");
    let cursor = page[1]["cursor"].as_str().unwrap();
    assert_eq!(range(&format!("--reverse --cursor {cursor}")).ok(), "a2\na1\n");
    range(&format!("--cursor {cursor}")).fails(1, &["cursor"]);
}

fn guesses_and_empty_results_lead_to_the_right_command(node: &Node) {
    let misleading = run(node, "kv delete scores --prefix a", &[]).fails(2, &["rondel kv erase"]);
    assert!(!misleading.contains("--profile"), "{misleading}");
    let error = json(&run(node, "kv expire scores a1 5 --format json", &[]).fails(2, &["rondel kv ttl"]));
    assert_eq!(error["error"]["code"], "usage");
    feed(node, "shell", b"SET foo bar\n").fails(1, &["rondel kv set BUCKET KEY"]);
    feed(node, "kv set foo bar", b"").warns(&["the key `bar` in the bucket `foo`", "BUCKET KEY VALUE"]);
    run(node, "kv add hits home", &[]).fails(1, &["--type", "consistent=true"]);

    run(node, "kv set letters a text --type archive", &[]).ok();
    run(node, "kv get letters a", &[]).fails(4, &["--type archive"]);
    for (line, out, warning) in [
        ("kv list letters", "", "add --type archive"),
        ("kv range letters", "", "add --type archive"),
        ("kv export letters", "", "add --type archive"),
        ("kv delete letters a", "letters/a did not exist\n", "--type archive"),
        ("kv list scores --prefix a*", "", "try --prefix a"),
    ] {
        assert_eq!(run(node, line, &[]).warns(&[warning]), out, "{line}");
    }

    // An ordinary outcome gets a remark only at a terminal.
    run(node, "kv get unused a", &[]).fails(4, &["add --type"]);
    for (line, out, remark) in [
        ("kv list unused", "", "add --type"),
        ("kv range unused", "", "add --type"),
        ("kv export unused", "", "add --type"),
        ("kv delete unused a", "unused/a did not exist\n", "add --type"),
        ("kv query scores scroe_int 1", "", "has an entry in `scroe_int`"),
        ("kv range scores --gte b --lte a", "", "swap them"),
        ("kv range scores --count --limit 2", "2\n", "stopped at --limit"),
    ] {
        let ended = at_terminal(node, line);
        assert!(ended.err.contains(remark), "{line}: {ended:?}");
        assert_eq!(ended.ok(), out, "{line}");

        let ended = run(node, line, &[]);
        assert!(!ended.err.contains(remark), "{line}: {ended:?}");
        assert_eq!(ended.ok(), out, "{line}");
    }
    assert_eq!(at_terminal(node, "kv list unused --format json").err, "");
    assert!(run(node, "kv list", &[]).ok().lines().is_sorted());
}

fn empty_arguments_and_empty_input_change_nothing(node: &Node) {
    feed(node, "kv set users ann", b"\xef\xbb\xbfAnn\r\n").ok();
    run(node, "kv erase users --prefix", &[""]).fails(2, &["--prefix is empty", "--all"]);
    run(node, "kv delete users ann --context", &[""]).fails(2, &["--context is empty"]);
    run(node, "dt set remove users ann x --context", &[""]).fails(2, &["--context is empty"]);
    feed(node, "kv set users ann", b"").fails(2, &["standard input is empty"]);
    assert_eq!(run(node, "kv get users ann", &[]).ok(), "\u{feff}Ann\r\n");
    run(node, "kv query users name_bin ann --term", &[]).fails(2, &["no flag `--term`"]);
}

fn empty_input_that_destroys_nothing_only_warns(node: &Node) {
    for line in ["kv put markers done", "kv set markers done"] {
        feed(node, line, b"").warns(&["storing an empty value"]);
    }

    let counted = run(node, "kv erase markers --dry-run --format json --prefix", &[""]);
    assert_eq!(json(&counted.warns(&["--prefix is empty"]))["erased"], 1);
    assert_eq!(run(node, "kv get markers done", &[]).ok().trim_end(), "");
}

fn delete_reports_surviving_values_and_deleted_counters(node: &Node) {
    let stored = json(&run(node, "kv set b k old --format json", &[]).ok());
    run(node, "kv set b k new", &[]).ok();
    let told = run(node, "kv del b k --context", &[stored["context"].as_str().unwrap()]).ok();
    assert_eq!(told, "b/k still exists: the context does not cover 1 of its values\n");
    run(node, "dt counter add b hits --type default", &[]).ok();
    assert!(run(node, "kv del b hits", &[]).ok().starts_with("deleted b/hits (application/riak_counter"));
}

fn csv_export_imports_into_another_bucket_unchanged(node: &Node, folder: &Path) {
    let file = folder.join("live.csv");
    let file = &[file.to_str().unwrap()];
    run(node, "kv set live 007 =1+2 --type archive --meta by=ann --index age_int=7 --ttl 1d", &[]).ok();
    feed(node, "kv set live binary --type archive", b"\xff\0").ok();
    let export = run(node, "kv export live --type archive --output", file);
    assert!(export.err.contains("rows with binary cells, written in Base64: 1"), "{export:?}");
    run(node, "kv import --replace", file).fails(2, &["names the bucket type `archive`"]);
    run(node, "kv import --into copy --type default", file).ok();
    let original = run(node, "kv export live --type archive", &[]).ok();
    let expected = original.replace(r#""bucket_type":"archive","bucket":"live""#, r#""bucket":"copy""#);
    assert_eq!(run(node, "kv export copy", &[]).ok(), expected);
}

fn piped_import_stops_at_a_record_of_another_bucket(node: &Node) {
    let rows = b"bucket,key,value,note\n,a,1,x\nusers,ann,overwritten,y\n,b,2,z\n";
    let told = ["ignoring the columns `note`", "line 3 names the bucket `users`", "--skip 1"];
    feed(node, "kv import - --bucket piped --replace --ttl 1h", rows).fails(2, &told);
    assert_eq!(run(node, "kv ls piped", &[]).ok(), "a\n");
    assert!(json(&run(node, "kv ttl piped a --format json", &[]).ok())["ttl_s"].is_u64());
}

fn import_warns_once_of_records_that_keep_their_own_bucket(node: &Node) {
    let rows = b"bucket,key,value\n,a,1\nown,b,2\nown,c,3\n";
    let warning = ["line 3 names the bucket `own`", "--into given"];

    let import = feed(node, "kv import - --bucket given --format json", rows);
    assert!(json(&import.err)["warning"].is_string(), "{import:?}");
    assert_eq!(json(&import.warns(&warning))["records"], 3);
    assert_eq!(run(node, "kv ls given", &[]).ok(), "a\n");
    assert_eq!(run(node, "kv get own c", &[]).ok().trim_end(), "3");

    feed(node, "kv import - --bucket given --replace --verify", rows).warns(&warning);
}

fn shell_keeps_json_from_a_windows_script(node: &Node) {
    let script = "\u{feff}set people zoë {\"name\": \"Zoë\"}\r\nget people zoë\r\n";
    let script: Vec<u8> = script.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let out = feed(node, "shell --format json", &script).ok();
    assert_eq!(json(out.lines().last().unwrap())["values"][0]["value"], "{\"name\": \"Zoë\"}");
}

fn data_type_commands_refuse_other_types_and_absent_elements(node: &Node) {
    run(node, "dt map update games chess tags_set=+red", &[]).ok();
    run(node, "dt map update games chess tags_set=-blue", &[]).fails(4, &["`blue` is not in games/chess"]);
    run(node, "dt counter get games chess --type maps", &[]).fails(1, &["holds maps", "rondel dt map"]);
}

fn watch_shows_changes_of_data_types(node: &Node) {
    run(node, "dt counter add clicks home", &[]).ok();
    let cases = [
        ("clicks home --type counters", "counter add clicks home 2", "home = 3\n"),
        ("clicks home", "counter add clicks home 5 --type default", "home = 5\n"),
        ("games --type maps", "map update games chess tags_set=-red", "chess = {"),
    ];
    let watches = cases.map(|(what, ..)| spawn(node, &format!("kv watch {what} --count 1"), &[]));
    for (watch, (_, change, expected)) in watches.into_iter().zip(cases) {
        eventually("a watch that has begun", || watch.err().contains("watching").then_some(()));
        run(node, &format!("dt {change}"), &[]).ok();
        let out = watch.ended().ok();
        assert!(out.starts_with(expected), "{out}");
    }
}

/// Also checks that the client knows the server's text.
fn full_quota_is_a_refusal(node: &Node) {
    rondel(["quota", "set", "--bucket", "users", "objects=1", "--admin", node.admin()]).ok();
    let mut keys = 0..;
    let refused = eventually("a full quota", || {
        Some(run(node, &format!("kv set users {} v", keys.next()?), &[])).filter(|set| set.code != Some(0))
    });
    refused.fails(1, &["the quota of default/users", "rondel quota set"]);
}
