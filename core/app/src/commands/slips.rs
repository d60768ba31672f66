//! Typo detection for commands, so that a mistyped command does not start a node and bootstrap a new cluster.
//!
//! Words that are not a command are the program's own arguments. If the program declares its arguments, their number is
//! checked. Otherwise only words that resemble a command are rejected.

use super::{GROUP, SHORTCUTS, cluster_syntax};
use crate::program::Program;

/// Commands that are recognised only if spelt exactly, because ordinary words such as `config` resemble them.
const EXACT_ONLY: [&str; 3] = ["confirm", "partitions", "fallbacks"];
/// Commands whose names programs may have used as their own arguments before the commands existed.
const LEFT_TO_PROGRAMS: [&str; 3] = ["backup", "task", "upgrade"];

/// Checks the number of `words` against the arguments that the program has declared.
pub(crate) fn check_count(program: &Program, declared: &[String], words: &[String]) -> Result<(), String> {
    if words.len() == declared.len() {
        return Ok(());
    }
    let takes = if declared.is_empty() { "no arguments".to_owned() } else { declared.join(" ") };
    let lacks_group = words.first().is_some_and(|first| LEFT_TO_PROGRAMS.contains(&first.as_str()));
    let advice = match resembled(words) {
        Some(command) => format!("did you mean `{program} {command}`?"),
        None if lacks_group => format!("did you mean `{program} {GROUP} {}`?", words.join(" ")),
        None => format!("see `{program} --help`"),
    };
    Err(match words {
        [] => format!("{program} needs {takes}: {advice}"),
        _ => format!("`{}` is not a command, and {program} takes {takes}: {advice}", words.join(" ")),
    })
}

/// Refuses `words` that resemble a command.
pub(crate) fn check_resemblance(program: &Program, words: &[String]) -> Result<(), String> {
    let Some(command) = resembled(words) else { return Ok(()) };
    Err(format!(
        "`{}` is not a command: did you mean `{program} {command}`? To start a node with it as the \
         program's own arguments, put `--` before it",
        words.join(" ")
    ))
}

/// Returns the command that `words` were probably meant to be.
fn resembled(words: &[String]) -> Option<String> {
    let (first, rest) = words.split_first()?;
    let first = first.to_lowercase();
    let followed_by_rest = |command: String| rest.iter().fold(command, |all, word| format!("{all} {word}"));
    if is_near(&first, GROUP) {
        return Some(followed_by_rest(GROUP.to_owned()));
    }
    if let Some(shortcut) = SHORTCUTS.into_iter().find(|name| rest.is_empty() && is_near(&first, name)) {
        return Some(shortcut.to_owned());
    }
    if first == "help" && rest.is_empty() {
        return Some("--help".to_owned());
    }
    let syntax = cluster_syntax();
    let command = syntax.get_subcommands().find(|command| {
        let name = command.get_name();
        let is_similar = if EXACT_ONLY.contains(&name) { first == name } else { is_near(&first, name) };
        is_similar && !LEFT_TO_PROGRAMS.contains(&name) && rest.len() <= command.get_positionals().count()
    })?;
    Some(followed_by_rest(format!("{GROUP} {}", command.get_name())))
}

/// Whether `word` is within one typing error of `name`, or two of a long one.
fn is_near(word: &str, name: &str) -> bool {
    let errors_max = if name.len() > 6 { 2 } else { 1 };
    word.len() <= 2 * name.len() && strsim::osa_distance(word, name) <= errors_max
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_mistyped_or_incomplete_command_is_recognised() {
        for (typed, meant) in [
            ("statsu", "status"),
            ("Token", "token"),
            ("comit", "commit"),
            ("clsuter plan", "cluster plan"),
            ("members", "cluster members"),
            ("confirm", "cluster confirm"),
            ("leave b", "cluster leave b"),
            ("help", "--help"),
        ] {
            assert_eq!(resembled(&words(typed)).as_deref(), Some(meant), "{typed}");
        }
    }

    #[test]
    fn ordinary_arguments_resemble_no_command() {
        for own in [
            "",
            "kitchen ann",
            "127.0.0.1:8000",
            "serve",
            "start",
            "config",
            "taken ann",
            "plan ann",
            "backup",
            "tasks",
        ] {
            assert_eq!(resembled(&words(own)), None, "{own}");
        }
    }

    #[test]
    fn declared_arguments_are_counted() {
        let check =
            |declared, given| check_count(&Program::at(Some("chat")), &words(declared), &words(given));
        assert_eq!(check("ROOM NAME", "kitchen ann"), Ok(()));
        assert_eq!(check("ROOM NAME", "").unwrap_err(), "chat needs ROOM NAME: see `chat --help`");
        assert!(check("", "remove b").unwrap_err().contains("takes no arguments"));
    }
}
