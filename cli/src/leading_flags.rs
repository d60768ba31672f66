//! Lets the flags that name a cluster come before the command, as in `alias prod='rondel --url …'`.

use clap::Command;
use std::ffi::OsString;

const ADDRESS_FLAGS: [&str; 5] = ["url", "hosts", "admin", "profile", "dir"];
/// An alias must not keep its user from these, which contact no cluster.
const OFFLINE_COMMANDS: [&str; 5] = ["help", "version", "completions", "man", "new"];

/// Moves those flags behind the name of the command. If it names a cluster itself, they are dropped.
pub(crate) fn move_behind_command(root: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let mut command = root;
    let mut path = Vec::from_iter(words.first().cloned());
    let mut leading = Vec::new();
    let mut rest = words.get(1..).unwrap_or_default();
    while let Some(word) = rest.first().filter(|_| command.has_subcommands()) {
        let with_value = if word.as_encoded_bytes().contains(&b'=') { 1 } else { rest.len().min(2) };
        let (target, count) = match (command.find_subcommand(word), flag_name(word)) {
            (Some(below), _) => {
                command = below;
                (&mut path, 1)
            }
            (_, Some(flag)) if ADDRESS_FLAGS.contains(&flag) && !takes(command, flag) => {
                (&mut leading, with_value)
            }
            (_, Some("format")) => (&mut path, with_value),
            (_, Some("yes")) => (&mut path, 1),
            _ => break,
        };
        target.extend_from_slice(&rest[..count]);
        rest = &rest[count..];
    }

    let own_flags = Vec::from_iter(rest.iter().take_while(|word| *word != "--").filter_map(flag_name));
    let is_client = takes(command, "url") || path.iter().any(|word| word == "dev");
    let is_overridden = is_client
        && own_flags.iter().any(|flag| ADDRESS_FLAGS.contains(flag) && takes_as_address(command, flag));
    // Without a command, the rest is a request for help or a mistake.
    if is_overridden || OFFLINE_COMMANDS.contains(&command.get_name()) || command.is_subcommand_required_set()
    {
        leading.clear();
    }

    // `start` has flags of these names, with another meaning.
    if !is_client && !leading.is_empty() {
        return words;
    }
    [&path, &leading, rest].concat()
}

fn flag_name(word: &OsString) -> Option<&str> {
    word.to_str()?.strip_prefix("--")?.split('=').next()
}

fn takes(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(flag))
}

/// Beside `--hosts`, `--admin` only adds a listener.
fn takes_as_address(command: &Command, flag: &str) -> bool {
    takes(command, flag) && !(flag == "admin" && takes(command, "hosts"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_moves_behind_the_command_unless_that_names_its_own() {
        for (line, expected) in [
            ("--url u kv get b k", "kv get --url u b k"),
            (
                "--format json --dir=d dt set --yes add b k -- --url",
                "--format json dt set --yes add --dir=d b k -- --url",
            ),
            ("kv --hosts h ls", "kv ls --hosts h"),
            ("--url u status --profile p", "status --profile p"),
            ("--url u lock name --admin a", "lock --url u name --admin a"),
            ("--url u --help", "--help"),
            ("--url u version", "version"),
            ("--dir d start", "--dir d start"),
            ("dev --dir d kill node1", "dev --dir d kill node1"),
            ("kv get b --url", "kv get b --url"),
        ] {
            let words = Vec::from_iter(["rondel"].into_iter().chain(line.split(' ')).map(OsString::from));
            let moved = move_behind_command(&crate::args::command(), words);
            assert_eq!(moved[1..].join(" ".as_ref()), expected);
        }
    }
}
