//! Tab completion of commands, flags and bucket names. Commands and flags come from the clap definition.

use crate::{output::shell_word, rt};
use clap::Command;
use rustyline::{
    Context, Helper,
    completion::{Completer, Pair},
    highlight::Highlighter,
    hint::Hinter,
    validate::Validator,
};
use std::{
    cell::RefCell,
    time::{Duration, Instant},
};

/// How long bucket names are cached, since listing them loads the cluster.
const BUCKETS_FOR: Duration = Duration::from_secs(30);

/// Completes words.
pub(super) struct Words {
    root: Command,
    list_buckets: Box<dyn Fn() -> Vec<String>>,
    buckets: RefCell<Option<(Instant, Vec<String>)>>,
}

impl Helper for Words {}
impl Highlighter for Words {}
impl Validator for Words {}
impl Hinter for Words {
    type Hint = String;
}

impl Completer for Words {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = &line[..at];
        let begin = typed.rfind(char::is_whitespace).map_or(0, |space| space + 1);
        let words = shlex::split(&typed[..begin]).unwrap_or_default();
        let found = self.candidates(&words, &typed[begin..]);
        let pair = |name: String| Pair { replacement: format!("{} ", shell_word(&name)), display: name };
        Ok((begin, found.into_iter().map(pair).collect()))
    }
}

impl Words {
    pub(super) fn new(mut root: Command, list_buckets: Box<dyn Fn() -> Vec<String>>) -> Self {
        root.build();
        Self { root, list_buckets, buckets: RefCell::new(None) }
    }

    /// Returns the completions of `typed` after `words`.
    fn candidates(&self, words: &[String], typed: &str) -> Vec<String> {
        let words = with_kv(&self.root, words);
        let (command, given) = leaf(&self.root, &words);
        let mut found: Vec<String> = if typed.starts_with('-') {
            let flags =
                command.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(|arg| arg.get_long());
            flags.map(|flag| format!("--{flag}")).collect()
        } else if command.has_subcommands() {
            let of_kv = self.root.find_subcommand("kv").filter(|_| words.is_empty());
            let commands =
                command.get_subcommands().chain(of_kv.into_iter().flat_map(Command::get_subcommands));
            commands
                .filter(|command| !command.is_hide_set())
                .map(|command| command.get_name().to_owned())
                .collect()
        } else if command.get_positionals().nth(given).is_some_and(|arg| arg.get_id() == "bucket") {
            self.buckets()
        } else {
            Vec::new()
        };
        found.retain(|name| name.starts_with(typed));
        found.sort();
        found.dedup();
        found
    }

    fn buckets(&self) -> Vec<String> {
        let mut known = self.buckets.borrow_mut();
        let is_new =
            known.as_ref().is_some_and(|(at, _)| rt::now().saturating_duration_since(*at) < BUCKETS_FOR);
        if !is_new {
            *known = Some((rt::now(), (self.list_buckets)()));
        }
        known.as_ref().map(|(_, buckets)| buckets.clone()).unwrap_or_default()
    }
}

/// Normalises a line's words: removes a leading `rondel`, lowers the case of the command, and adds `kv` before a bare `kv` subcommand.
pub(super) fn with_kv(root: &Command, words: &[String]) -> Vec<String> {
    let words = words.strip_prefix(&["rondel".to_owned()]).unwrap_or(words);
    let Some((first, rest)) = words.split_first() else { return Vec::new() };
    let name = first.to_ascii_lowercase();
    // Redis's `SET KEY VALUE` would store an empty value. It stays an error, which names the operands.
    let lacks_value = name != *first && ["set", "put"].contains(&&*name) && rest.len() < 3;
    let is_of_kv =
        !lacks_value && root.find_subcommand("kv").is_some_and(|kv| kv.find_subcommand(&name).is_some());

    match root.find_subcommand(&name) {
        Some(_) if name == "help" => [vec![name], with_kv(root, rest)].concat(),
        Some(_) => [&[name], rest].concat(),
        None if is_of_kv => [&["kv".to_owned(), name], rest].concat(),
        None => words.to_vec(),
    }
}

/// Returns the subcommand that `words` name, and their number of positional arguments.
pub(super) fn leaf<'a>(root: &'a Command, words: &[String]) -> (&'a Command, usize) {
    let (mut command, mut given, mut words) = (root, 0, words.iter());
    while let Some(word) = words.next() {
        if let Some(below) = command.find_subcommand(word) {
            command = below;
        } else if let Some(flag) = word.strip_prefix("--") {
            let takes_next =
                |arg: &clap::Arg| arg.get_long() == Some(flag) && arg.get_action().takes_values();
            if command.get_arguments().any(takes_next) {
                words.next();
            }
        } else {
            given += 1;
        }
    }
    (command, given)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args;

    fn completed(line: &str) -> Vec<String> {
        let words = Words::new(
            args::command(),
            Box::new(|| vec!["carts".into(), "old carts".into(), "users".into()]),
        );
        let (before, typed) = line.rsplit_once(' ').unwrap_or(("", line));
        words.candidates(&shlex::split(before).unwrap(), typed)
    }

    #[test]
    fn tab_completes_commands_flags_and_buckets() {
        assert_eq!(completed("stat"), ["status"]);
        assert_eq!(completed("kv que"), ["query"]);
        assert_eq!(completed("que"), ["query"], "as if it began with kv");
        assert_eq!(completed("rondel cluster le"), ["leave"]);
        assert_eq!(completed("kv get --key-b"), ["--key-base64"]);
        assert_eq!(completed("kv get c"), ["carts"]);
        assert_eq!(completed("get --r 1 "), ["carts", "old carts", "users"]);
        assert_eq!(completed("get carts a"), Vec::<String>::new(), "keys are too many");
        assert_eq!(completed("dt set add u"), ["users"]);
    }

    #[test]
    fn a_command_of_kv_needs_no_kv() {
        let root = args::command();
        let words = |line: &str| with_kv(&root, &shlex::split(line).unwrap()).join(" ");
        assert_eq!(words("get a b"), "kv get a b");
        assert_eq!(words("rondel kv get a b"), "kv get a b");
        assert_eq!(words("status"), "status");
        assert_eq!(words("nonsense"), "nonsense");
    }
}
