//! Advice for commands and flags that users guess from Redis, etcd or another `rondel` command.
//!
//! Clap suggests by spelling, which turns `expire` into `export` and `--prefix` into `--profile`. A guess is recognised
//! only after parsing has failed, and nothing is run for it. Any other slip keeps clap's suggestion.

use crate::args;
use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};
use std::ffi::OsString;

/// Returns the advice that replaces clap's, if the command line `words` has failed with `error` because of a known guess.
pub(crate) fn advice(words: &[OsString], error: &clap::Error) -> Option<String> {
    let root = args::command();
    let context = |kind| error.get(kind).map(ToString::to_string);

    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let guess = context(ContextKind::InvalidSubcommand)?;
            let before = words.iter().take_while(|word| **word != *guess);
            let (path, parent) = innermost_command(&root, before);
            let guess = guess.to_ascii_lowercase();
            let has_suggestion = error.get(ContextKind::SuggestedSubcommand).is_some();
            for_command(&path, parent, &guess)
                .or_else(|| for_typo(&path, parent, &guess).filter(|_| !has_suggestion))
        }
        ErrorKind::UnknownArgument => {
            let (path, _) = innermost_command(&root, words);
            let word = context(ContextKind::InvalidArg)?;
            let is_operand = !word.starts_with('-');
            let known = look_up(&path, &word.to_ascii_lowercase())
                .or_else(|| look_up(&path, OPERAND).filter(|_| is_operand));
            // Clap would advise passing the flag as a key or a value.
            let is_data_command = path.starts_with("rondel kv ") || path.starts_with("rondel dt ");
            let is_foreign_flag = word.starts_with("--") && error.get(ContextKind::SuggestedArg).is_none();
            known.or_else(|| {
                (is_data_command && is_foreign_flag).then(|| {
                    format!("`{path} --help` lists the flags; an operand with a dash goes after `--`")
                })
            })
        }
        ErrorKind::InvalidValue if context(ContextKind::InvalidArg)?.starts_with("--format") => {
            let (path, _) = innermost_command(&root, words);
            look_up(&path, "--format")
        }
        ErrorKind::MissingRequiredArgument if context(ContextKind::InvalidArg)? == "<KEY>" => {
            let (path, command) = innermost_command(&root, words);
            path.starts_with("rondel kv ")
                .then(|| format!("every key is in a bucket, so name both: `{}`", synopsis(&path, command)))
        }
        _ => None,
    }
}

/// Returns a warning if the `-h` that has asked for help was probably meant as redis-cli's host, or as a key.
pub(crate) fn of_short_help(words: &[OsString]) -> Option<&'static str> {
    let warning = "-h shows the help, and nothing was done. Name a host with --url, and put `--` before keys with a dash";
    words.windows(2).any(|pair| pair[0] == "-h").then_some(warning)
}

/// Advises on the unknown subcommand `guess` of `parent`. What `kv` has or is guessed to have also counts at the top level.
fn for_command(path: &str, parent: &Command, guess: &str) -> Option<String> {
    if let Some(command) = parent.find_subcommand(guess) {
        let path = format!("{path} {}", command.get_name());
        return Some(format!("use `{}`", synopsis(&path, command)));
    }
    look_up(path, guess).or_else(|| for_command("rondel kv", parent.find_subcommand("kv")?, guess))
}

/// Finds the subcommand from which `guess` differs by one slip. Clap's measure misses those in short words.
fn for_typo(path: &str, parent: &Command, guess: &str) -> Option<String> {
    let is_near =
        |command: &&Command| guess.len() > 2 && strsim::osa_distance(command.get_name(), guess) == 1;
    let command = parent.get_subcommands().find(is_near)?;
    Some(format!("did you mean `{}`?", synopsis(&format!("{path} {}", command.get_name()), command)))
}

fn look_up(path: &str, word: &str) -> Option<String> {
    let applies = |command: &&str| match command.strip_suffix('*') {
        Some(parent) => path.starts_with(parent),
        None => path == *command,
    };
    let guess =
        GUESSES.iter().find(|guess| guess.words.contains(&word) && guess.after.iter().any(applies))?;
    Some(guess.advice.to_owned())
}

/// Returns the last subcommand that `words` name, with its full name. Aliases are resolved.
fn innermost_command<'a, 'w>(
    root: &'a Command,
    words: impl IntoIterator<Item = &'w OsString>,
) -> (String, &'a Command) {
    let mut path = root.get_name().to_owned();
    let mut command = root;
    for word in words {
        if let Some(below) = command.find_subcommand(word) {
            path = format!("{path} {}", below.get_name());
            command = below;
        }
    }
    (path, command)
}

/// Returns a command with its operands, such as `rondel kv set BUCKET KEY [VALUE]`.
fn synopsis(path: &str, command: &Command) -> String {
    let mut synopsis = path.to_owned();
    for operand in command.get_positionals() {
        let name = operand.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
        let name = name.unwrap_or_else(|| operand.get_id().as_str().to_uppercase());
        synopsis += &if operand.is_required_set() { format!(" {name}") } else { format!(" [{name}]") };
    }
    synopsis
}

/// Subcommands or flags that do not exist, and what to use for them.
struct Guess {
    /// The commands that the guess may follow. A final `*` stands for any subcommand.
    after: &'static [&'static str],
    words: &'static [&'static str],
    advice: &'static str,
}

/// Stands for any operand that a command does not take.
const OPERAND: &str = "OPERAND";

const GUESSES: &[Guess] = &[
    Guess {
        after: &["rondel s3"],
        words: &["ls", "cp", "mv", "rm", "mb", "rb", "sync"],
        advice: "buckets and objects are managed with an S3 client, such as the AWS CLI; `rondel dev --s3` prints its settings",
    },
    Guess {
        after: &["rondel kv ttl"],
        words: &["-1"],
        advice: "`rondel kv ttl BUCKET KEY none` removes the time to live",
    },
    Guess {
        after: &["rondel kv list"],
        words: &["--pattern", "--match", "--max-items", "--max"],
        advice: "`rondel kv list BUCKET --prefix TEXT --limit 10` lists the first keys with a prefix",
    },
    Guess {
        after: &["rondel", "rondel kv", "rondel dt"],
        words: &["sadd", "srem", "smembers", "sismember", "scard"],
        advice: "`rondel dt set add BUCKET KEY ELEMENT` adds to a set, and `rondel dt set get BUCKET KEY` shows it",
    },
    Guess {
        after: &["rondel", "rondel kv", "rondel dt", "rondel dt map"],
        words: &["hset", "hget", "hgetall", "hdel", "hincrby", "hash"],
        advice: "`rondel dt map update BUCKET KEY name_register=Ann` sets a field, and `rondel dt map get BUCKET KEY` shows all",
    },
    Guess {
        after: &["rondel dt map"],
        words: &["set", "put", "add"],
        advice: "`rondel dt map update BUCKET KEY name_register=Ann` sets a field",
    },
    Guess {
        after: &["rondel", "rondel dt counter"],
        words: &["counter", "inc", "dec", "increment", "decrement"],
        advice: "`rondel dt counter add BUCKET KEY 1` adds to a counter; a negative amount subtracts",
    },
    Guess {
        after: &["rondel dt counter"],
        words: &["incr", "decr", "set", "reset"],
        advice: "`rondel dt counter add BUCKET KEY 1` adds or subtracts, and `rondel dt counter delete BUCKET KEY` resets",
    },
    Guess {
        after: &["rondel dt set", "rondel dt set list", "rondel dt set delete"],
        words: &["members", "rm", OPERAND],
        advice: "`rondel dt set get BUCKET KEY` shows the elements, and `rondel dt set remove BUCKET KEY ELEMENT` removes one",
    },
    Guess {
        after: &["rondel dt map delete"],
        words: &[OPERAND],
        advice: "`rondel dt map remove BUCKET KEY name_register` removes a field",
    },
    Guess {
        after: &["rondel bucket"],
        words: &["create", "add", "new", "make"],
        advice: "a bucket exists once it has a key: `rondel kv set BUCKET KEY VALUE`",
    },
    Guess {
        after: &["rondel bucket"],
        words: &["delete", "del", "rm", "remove", "drop", "clear"],
        advice: "`rondel kv erase BUCKET --all` deletes a bucket's keys",
    },
    Guess {
        after: &["rondel", "rondel bucket"],
        words: &["buckets", "list", "ls"],
        advice: "`rondel kv list` lists the buckets, and `rondel kv list BUCKET` the keys of one",
    },
    Guess {
        after: &["rondel kv", "rondel kv set", "rondel kv put"],
        words: &["setnx", "create", "nx", "--nx", "--if-not-exists", "--if-none-match", "--create"],
        advice: "`rondel kv set BUCKET KEY VALUE --if-absent --type strong` writes only if the key has no value",
    },
    Guess {
        after: &["rondel kv *"],
        words: &["--consistent", "--strong", "--linearizable"],
        advice: "consistency belongs to a bucket type: `rondel kv set BUCKET KEY VALUE --type strong`",
    },
    Guess {
        after: &["rondel kv export"],
        words: &["--format", "--table", "--gzip", "--jsonl", "-o", OPERAND],
        advice: "the file's name chooses the format, as in `rondel kv export BUCKET --output b.csv.gz`; --rows writes a table",
    },
    Guess {
        after: &["rondel kv import"],
        words: &["--key", "--id", "--primary-key", "--file", OPERAND],
        advice: "`rondel kv import FILE --bucket BUCKET --key-column NAME` stores each row under the key in that column",
    },
    Guess {
        after: &["rondel kv set", "rondel kv put"],
        words: &["--json"],
        advice: "--content-type application/json stores the value as JSON, and --format json prints JSON",
    },
    Guess {
        after: &["rondel*"],
        words: &["--json", "-o", "--output", "--jq"],
        advice: "--format json prints JSON",
    },
    Guess {
        after: &["rondel*"],
        words: &[
            "--host",
            "--hosts",
            "--admin",
            "--port",
            "-p",
            "--endpoint",
            "--endpoints",
            "--endpoint-url",
            "--server",
        ],
        advice: "commands that contact a cluster take a node's HTTP address, as in --url http://db1:8098",
    },
    Guess {
        after: &["rondel"],
        words: &["ping", "health", "info", "endpoint"],
        advice: "`rondel status --health` checks that a node serves, and `rondel status` shows the cluster",
    },
    Guess {
        after: &["rondel", "rondel cluster"],
        words: &["member", "members", "node", "nodes"],
        advice: "`rondel cluster members` lists the members; `rondel cluster --help` has the commands that change them",
    },
    Guess {
        after: &["rondel", "rondel backup"],
        words: &["snapshot", "save", "bgsave", "restore"],
        advice: "`rondel backup create DIR` saves a backup, and `rondel backup restore DIR` restores it",
    },
    Guess {
        after: &["rondel kv"],
        words: &["incr", "incrby", "increment", "decr", "decrby", "decrement"],
        advice: "`rondel dt counter add BUCKET KEY 1` adds to a counter, and `rondel kv add BUCKET KEY 1 --type strong` \
                 to an integer in a consistent bucket; a negative amount subtracts",
    },
    Guess {
        after: &["rondel kv"],
        words: &["expire", "pexpire", "touch", "persist"],
        advice: "`rondel kv ttl BUCKET KEY 12h` sets a time to live, and `rondel kv ttl BUCKET KEY none` removes it",
    },
    Guess {
        after: &["rondel kv"],
        words: &["keys", "scan"],
        advice: "`rondel kv list BUCKET --prefix TEXT` lists keys, and `rondel kv range BUCKET --values` reads \
                 them in order with their values",
    },
    Guess {
        after: &["rondel kv"],
        words: &["exists", "mget"],
        advice: "`rondel kv get BUCKET KEY1 KEY2` reads objects, and exits with 4 if one is missing",
    },
    Guess {
        after: &["rondel kv"],
        words: &["txn", "tx", "transaction", "multi"],
        advice: "`rondel kv transact FILE` runs a transaction; its --help describes the file",
    },
    Guess {
        after: &["rondel kv"],
        words: &["rm", "remove", "unlink"],
        advice: "`rondel kv delete BUCKET KEY` deletes an object",
    },
    Guess {
        after: &["rondel kv delete"],
        words: &["--prefix", "--all", "--recursive", "--dry-run"],
        advice: "`rondel kv erase BUCKET --prefix TEXT --dry-run` counts the objects with a prefix, and without \
                 --dry-run deletes them; --all selects the whole bucket",
    },
    Guess {
        after: &["rondel kv get", "rondel kv list"],
        words: &["--prefix", "--values"],
        advice: "`rondel kv range BUCKET --prefix TEXT --values` reads the objects with a prefix",
    },
    Guess {
        after: &["rondel kv set", "rondel kv put"],
        words: &["--ex", "--expire", "--expires", "ex", "px"],
        advice: "`rondel kv set BUCKET KEY VALUE --ttl 60` writes an object that expires in 60 seconds",
    },
    Guess {
        after: &["rondel kv *"],
        words: &["--bucket", "--key", "--value"],
        advice: "give it without a flag, as in `rondel kv set BUCKET KEY VALUE`; --help shows the operands",
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn advice_for(line: &str) -> Option<String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        advice(&words, &args::parse(&words).unwrap_err())
    }

    #[test]
    fn a_guess_leads_to_the_command_that_does_the_job() {
        for (line, expected) in [
            ("get foo", "rondel kv get BUCKET KEY"),
            ("--format json put foo bar", "rondel kv put BUCKET KEY [VALUE]"),
            ("SET status ok", "rondel kv set BUCKET KEY [VALUE]"),
            ("kv GET foo", "rondel kv get BUCKET KEY"),
            ("del foo", "rondel kv delete BUCKET KEY"),
            ("STATUS", "rondel status"),
            ("ping", "rondel status --health"),
            ("member list", "rondel cluster members"),
            ("snapshot save file", "rondel backup create"),
            ("kv incr hits", "rondel kv add"),
            ("INCR hits", "rondel kv add"),
            ("kv touch b k", "rondel kv ttl"),
            ("kv expire b k 10", "rondel kv ttl"),
            ("kv keys *", "rondel kv list"),
            ("kv scan 0", "rondel kv range"),
            ("kv exists b k", "rondel kv get"),
            ("kv txn", "rondel kv transact"),
            ("kv del b --prefix a", "rondel kv erase BUCKET --prefix"),
            ("kv get b --prefix=a", "rondel kv range BUCKET --prefix"),
            ("kv get --bucket b --key k", "without a flag"),
            ("kv get foo", "name both: `rondel kv get BUCKET KEY [KEYS]`"),
            ("kv gte b k", "did you mean `rondel kv get BUCKET KEY"),
            ("bucket create b", "rondel kv set"),
            ("bucket delete b", "rondel kv erase"),
            ("kv get b k --json", "--format json"),
            ("status -o json", "--format json"),
            ("kv set b k v --nx", "--if-absent"),
            ("kv set b k v EX 60", "--ttl 60"),
            ("kv export b --format csv", "--output b.csv.gz"),
            ("SADD tags red", "rondel dt set add"),
            ("dt set delete b k red", "rondel dt set remove"),
        ] {
            let advice = advice_for(&format!("rondel {line}")).unwrap_or_default();
            assert!(advice.contains(expected), "{line}: {advice:?}");
        }
    }

    #[test]
    fn other_slips_keep_the_suggestions_of_clap() {
        for line in ["kv putt b k", "dev --nodez 4", "cluster expire", "kv get", "status --prefix a"] {
            assert_eq!(advice_for(&format!("rondel {line}")), None, "{line}");
        }
    }

    #[test]
    fn every_advised_command_parses() {
        for line in GUESSES.iter().flat_map(|guess| guess.advice.split('`').skip(1).step_by(2)) {
            let error = args::parse(line.split(' ')).err().filter(clap::Error::use_stderr);
            assert!(error.is_none(), "{line}: {error:?}");
        }
    }
}
