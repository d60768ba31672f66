//! Help, man pages and shell completions, all generated from [`args::command`].

use crate::{
    args,
    failure::{Kind, failure_of},
    output::Output,
};
use anyhow::Context;
use clap::{Args, Command, ValueEnum};
use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

/// Whose help to show.
#[derive(Args, Debug)]
pub(crate) struct Help {
    /// The command's words, as in `rondel help kv get`; all commands if there are none
    command: Vec<String>,
}

/// Where the manual goes.
#[derive(Args, Debug)]
pub(crate) struct Man {
    /// The directory for one man page per command; without it, print the page of `rondel` itself
    dir: Option<PathBuf>,
}

/// For whom to complete.
#[derive(Args, Debug)]
pub(crate) struct Completions {
    #[arg(value_enum)]
    shell: Shell,
}

/// A shell that can be taught the commands.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl From<Shell> for clap_complete::Shell {
    fn from(shell: Shell) -> Self {
        match shell {
            Shell::Bash => Self::Bash,
            Shell::Zsh => Self::Zsh,
            Shell::Fish => Self::Fish,
        }
    }
}

/// Shows the help of a command, as its `--help` does.
pub(crate) fn help(options: &Help) -> anyhow::Result<()> {
    let mut root = args::command();
    let text = find(&mut root, &options.command)?.render_long_help();
    // Like clap, use colour only on a terminal.
    let styled = io::IsTerminal::is_terminal(&io::stdout()) && std::env::var_os("NO_COLOR").is_none();
    let text = if styled { text.ansi().to_string() } else { text.to_string() };
    Ok(io::stdout().lock().write_all(text.as_bytes())?)
}

fn find<'a>(root: &'a mut Command, words: &[String]) -> anyhow::Result<&'a mut Command> {
    root.build();
    let mut command = root;
    for (index, word) in words.iter().enumerate() {
        let known = words[..index].join(" ");
        command = command.find_subcommand_mut(word).ok_or_else(|| {
            let known = if known.is_empty() { "rondel".to_owned() } else { format!("rondel {known}") };
            failure_of(
                Kind::Usage,
                format!("`{known}` has no command `{word}`"),
                format!("`{known} --help` lists the commands"),
            )
        })?;
    }
    Ok(command)
}

/// Prints the main man page, or writes all pages into a directory.
pub(crate) fn man(options: &Man, output: Output) -> anyhow::Result<()> {
    let Some(dir) = &options.dir else {
        return Ok(clap_mangen::Man::new(args::command()).render(&mut io::stdout().lock())?);
    };
    // `man` is also a command, but more likely the name of a directory.
    if let Some(word) = dir.to_str().filter(|word| *word != "man" && !dir.exists())
        && args::command().find_subcommand(word).is_some()
    {
        output.warn(format!("writing the manual into ./{word}; `rondel help {word}` explains the command"));
    }

    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(args::command(), dir))
        .with_context(|| format!("cannot write the manual to {}", dir.display()))
}

/// Prints a shell completion script.
pub(crate) fn completions(options: &Completions) -> anyhow::Result<()> {
    let mut script: Vec<u8> = Vec::new();
    clap_complete::generate(
        clap_complete::Shell::from(options.shell),
        &mut args::command(),
        "rondel",
        &mut script,
    );
    Ok(io::stdout().lock().write_all(&script)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{advice, kind};

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn help_is_found_for_a_command_within_another() {
        let mut root = args::command();
        let text = find(&mut root, &words("kv get")).unwrap().render_long_help().to_string();
        assert!(text.contains("Usage: rondel kv get"), "{text}");
        assert_eq!(find(&mut args::command(), &[]).unwrap().get_name(), "rondel");
    }

    #[test]
    fn help_for_a_command_that_is_not_there_says_where_to_look() {
        let mut root = args::command();
        let error = find(&mut root, &words("kv gte")).unwrap_err();
        assert_eq!(error.to_string(), "`rondel kv` has no command `gte`");
        assert_eq!(kind(&error), Kind::Usage);
        assert!(advice(&error).unwrap().contains("`rondel kv --help`"));
    }

    #[test]
    fn every_command_has_a_page_in_the_manual() {
        fn pages(command: &Command) -> usize {
            1 + command.get_subcommands().map(pages).sum::<usize>()
        }
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("man1");
        man(&Man { dir: Some(dir.clone()) }, Output::new(crate::output::Format::Text)).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), pages(&args::command()));
        assert!(fs::read_to_string(dir.join("rondel-kv-get.1")).unwrap().contains("rondel kv get"));
    }
}
