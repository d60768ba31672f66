//! Command line compatibility: scripts that were written for a release keep working.
//!
//! `invocations.txt` lists ordinary commands with the results that releases gave, and its header defines the format.
//! With `RECORD_INVOCATIONS=1`, the test without a terminal adds the results that are missing there, and changes none.

use crate::harness::{Dev, Ended, RONDEL, Running, TerminalSession};
use serde_json::Value;
use std::{env, fs, os::unix::fs::symlink, process::Command};

const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/acceptance/released/invocations.txt");

#[test]
fn recorded_commands_behave_alike_without_a_terminal() {
    let is_recording = env::var_os("RECORD_INVOCATIONS").is_some();
    let dev = start_cluster();
    let mut invocations = read_recording();

    for invocation in &mut invocations {
        let mut process = Running::spawn(&mut invocation.command(&dev));
        drop(process.stdin());
        let ended = process.ended();

        if is_recording && invocation.result.is_empty() {
            invocation.result = result_of(&ended);
        }
        invocation.check(&ended, Streams::Files);
    }

    if is_recording {
        fs::write(RECORDING, String::from_iter(invocations.iter().map(Invocation::text))).unwrap();
    }
}

#[test]
fn recorded_commands_behave_alike_at_a_terminal_where_nobody_types() {
    let dev = start_cluster();

    for invocation in read_recording() {
        let ended = TerminalSession::spawn(&invocation.command(&dev)).ended();
        invocation.check(&ended, Streams::Terminal);
    }
}

/// Starts a node that commands find in their working directory, beside the files that they read.
fn start_cluster() -> Dev {
    let dev = Dev::start(1);
    symlink(dev.dir(), dev.scratch("rondel-dev")).unwrap();

    let transaction = r#"{"items":[{"op":"add","type":"strong","bucket":"stock","key":"lamp","by":1}]}"#;
    fs::write(dev.scratch("transaction.json"), transaction).unwrap();
    dev
}

fn read_recording() -> Vec<Invocation> {
    let mut invocations = Vec::<Invocation>::new();
    let mut comments = String::new();
    for line in fs::read_to_string(RECORDING).unwrap().lines() {
        if let Some(arguments) = line.strip_prefix("$ ") {
            let comments = std::mem::take(&mut comments);
            invocations.push(Invocation { comments, arguments: arguments.to_owned(), result: Vec::new() });
        } else if line.is_empty() || line.starts_with('#') {
            comments.extend([line, "\n"]);
        } else {
            invocations.last_mut().unwrap().result.push(line.to_owned());
        }
    }

    assert!(!invocations.is_empty());
    invocations
}

#[derive(Clone, Copy, PartialEq)]
enum Streams {
    Files,
    Terminal,
}

/// An entry of the recording.
struct Invocation {
    /// The comments and blank lines before it.
    comments: String,
    arguments: String,
    /// Its `exit` line, and the shape of each line of its standard output.
    result: Vec<String>,
}

impl Invocation {
    fn command(&self, dev: &Dev) -> Command {
        let mut command = Command::new(RONDEL);
        command.args(shlex::split(&self.arguments).unwrap()).current_dir(dev.scratch(""));
        // A default profile of the developer would go before the test's cluster.
        command.env("XDG_CONFIG_HOME", dev.scratch("config"));
        command
    }

    fn check(&self, ended: &Ended, streams: Streams) {
        let actual = result_of(ended);
        assert!(
            result_fits(&self.result, &actual, streams),
            "`rondel {}` would break scripts.\nrecorded:\n{}\nactual:\n{}\n{ended:?}",
            self.arguments,
            self.result.join("\n"),
            actual.join("\n")
        );
    }

    fn text(&self) -> String {
        format!("{}$ {}\n{}\n", self.comments, self.arguments, self.result.join("\n"))
    }
}

/// Ends the `exit` line of a command that writes to standard error.
const WITH_MESSAGES: &str = " with messages";

fn result_of(ended: &Ended) -> Vec<String> {
    let messages = if ended.err.is_empty() { "" } else { WITH_MESSAGES };
    let mut result = vec![format!("exit {}{messages}", ended.code.unwrap_or(-1))];

    for line in ended.out.split_inclusive('\n') {
        let margin = if line.ends_with('\n') { '|' } else { ':' };
        let shape = match json_object(line) {
            Some(object) => json_shape(&object).to_string(),
            None => text_shape(line.trim_end_matches('\n')),
        };
        result.push(format!("{margin} {shape}").trim_end().to_owned());
    }
    result
}

fn json_object(line: &str) -> Option<Value> {
    serde_json::from_str(line).ok().filter(Value::is_object)
}

/// Replaces each value by the name of its type, and keeps one element of each shape in an array.
fn json_shape(value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Bool(_) => "boolean".into(),
        Value::Number(_) => "number".into(),
        Value::String(_) => "string".into(),
        Value::Object(fields) => fields.iter().map(|(key, value)| (key, json_shape(value))).collect(),
        Value::Array(elements) => {
            let mut shapes = Vec::from_iter(elements.iter().map(json_shape));
            shapes.sort_by_cached_key(Value::to_string);
            shapes.dedup();
            shapes.into()
        }
    }
}

/// Replaces each word that has a digit by `#`, and drops the padding of columns. Tabs stay, since `cut` splits at them.
fn text_shape(line: &str) -> String {
    let fields = line.split('\t').map(|field| {
        let words = field.split_whitespace();
        let words = words.map(|word| if word.contains(char::is_numeric) { "#" } else { word });
        Vec::from_iter(words).join(" ")
    });
    Vec::from_iter(fields).join("\t")
}

fn result_fits(recorded: &[String], actual: &[String], streams: Streams) -> bool {
    let ([recorded_exit, recorded @ ..], [actual_exit, actual @ ..]) = (recorded, actual) else {
        return false;
    };
    let may_have_messages = recorded_exit.ends_with(WITH_MESSAGES) || streams == Streams::Terminal;
    let exit_fits = match may_have_messages {
        true => recorded_exit.trim_end_matches(WITH_MESSAGES) == actual_exit.trim_end_matches(WITH_MESSAGES),
        false => recorded_exit == actual_exit,
    };

    let (recorded, count_fits) = match recorded {
        [first @ .., last] if last == "…" => (first, first.len() <= actual.len()),
        all => (all, all.len() == actual.len()),
    };
    let lines_fit = recorded.iter().zip(actual).all(|(recorded, actual)| {
        // A terminal gets a newline after a value that lacks one.
        let margin_fits = recorded[..1] == actual[..1] || streams == Streams::Terminal;
        margin_fits && line_fits(&recorded[1..], &actual[1..])
    });
    exit_fits && count_fits && lines_fit
}

fn line_fits(recorded: &str, actual: &str) -> bool {
    match (json_object(recorded), recorded.strip_suffix('…')) {
        (Some(recorded), _) => json_object(actual).is_some_and(|actual| json_fits(&recorded, &actual)),
        (None, Some(beginning)) => actual.starts_with(beginning),
        (None, None) => recorded == actual,
    }
}

/// Whether the shape `actual` has all keys and types of `recorded`.
fn json_fits(recorded: &Value, actual: &Value) -> bool {
    match (recorded, actual) {
        (Value::Null, _) => true,
        (Value::Object(recorded), Value::Object(actual)) => {
            recorded.iter().all(|(key, shape)| actual.get(key).is_some_and(|other| json_fits(shape, other)))
        }
        (Value::Array(recorded), Value::Array(actual)) => {
            recorded.iter().all(|shape| actual.iter().any(|other| json_fits(shape, other)))
        }
        _ => recorded == actual,
    }
}

#[test]
fn only_additions_to_json_and_other_numbers_fit_a_recorded_result() {
    let result = |code: i32, out: &str, err: &str| {
        result_of(&Ended { code: Some(code), out: out.to_owned(), err: err.to_owned() })
    };
    let object = r#"{"keys":[{"bytes":1}]}"#;

    for (before, after, fits) in [
        (object, result(0, r#"{"new":true,"keys":[{"bytes":22,"new":null}]}"#, ""), true),
        (object, result(0, r#"{"keys":[{"size":1}]}"#, ""), false),
        (object, result(0, r#"{"keys":[{"bytes":"1"}]}"#, ""), false),
        ("a: 1 B\n", result(0, "a:  22 B\n", ""), true),
        ("a: 1 B\n", result(0, "a: 1 B\n  a note\n", ""), false),
        ("a\tb\n", result(0, "a b\n", ""), false),
        ("tea", result(0, "tea\n", ""), false),
        ("", result(1, "", ""), false),
        ("", result(0, "", "a note\n"), false),
    ] {
        assert_eq!(result_fits(&result(0, before, ""), &after, Streams::Files), fits, "{after:?}");
    }
}
