//! `rondel shell`: an interactive prompt, in which `rondel` and `rondel kv` can be omitted. Each command runs in a
//! child process, so it cannot terminate the shell.

mod completion;
mod relay;
mod split;

use crate::{
    args,
    failure::{Advise, failure},
    help::CONNECTION_OPTIONS,
    output::Output,
    rt,
    targets::ClusterFlags,
};
use anyhow::Context;
use clap::{Args, builder::NonEmptyStringValueParser};
use completion::{Words, leaf, with_kv};
use relay::OutputRelay;
use rustyline::{Config, Editor, config::CompletionType, error::ReadlineError, history::FileHistory};
use std::{
    env, fs,
    io::{self, BufRead, BufReader, IsTerminal, Read},
    path::PathBuf,
    process::{Command, Stdio},
};

const PROMPT: &str = "rondel> ";
/// Lines of history kept.
const HISTORY_MAX: usize = 1_000;
/// The size limit of a script's line. Operating systems pass little more than this to a process.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Whom its commands talk to, unless they say it themselves.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Servers for its commands [env: RONDEL_HOSTS] [default: as for each command]
    #[arg(long, value_name = "HOST:PORT", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    hosts: Option<String>,
    /// Admin listeners for its commands [env: RONDEL_ADMIN] [default: as for each command]
    #[arg(long, value_name = "HOST:PORT", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    admin: Option<String>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Runs commands until the end of input. A piped script stops at the first failure.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let runner = options.runner(output)?;
    if io::stdin().is_terminal() { interact(&runner) } else { run_script(&runner) }
}

fn interact(runner: &Runner) -> anyhow::Result<()> {
    // Ctrl-C ends a command, and not the shell. It does end a script, whose later commands may rely on that command.
    rt::survive_interrupts()?;
    let config =
        Config::builder().max_history_size(HISTORY_MAX)?.completion_type(CompletionType::List).build();
    let mut editor = Editor::<Words, FileHistory>::with_config(config)?;
    let lister = runner.clone();
    editor.set_helper(Some(Words::new(args::command(), Box::new(move || buckets(&lister)))));
    let history = history();
    if let Some(path) = &history {
        // The history file does not exist on first use.
        let _ = editor.load_history(path);
        runner
            .output
            .note("`help` lists the commands, and `kv` can be left out. Tab completes, Ctrl-D exits");
    }
    loop {
        let line = match editor.readline(PROMPT) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error).context("cannot read from the terminal"),
        };
        match runner.run(&line) {
            Outcome::Exit => break,
            // Keep passwords out of the history file.
            Outcome::Ran { .. } if !line.to_ascii_lowercase().contains("password") => {
                editor.add_history_entry(line.trim())?;
            }
            Outcome::Ran { .. } | Outcome::Blank => {}
        }
    }
    let Some(path) = &history else { return Ok(()) };
    editor
        .save_history(path)
        .with_context(|| format!("cannot write {}", path.display()))
        .advise(|| "make the directory writable, or name another one in XDG_STATE_HOME".to_owned())
}

fn run_script(runner: &Runner) -> anyhow::Result<()> {
    let mut script =
        BufReader::new(rondel_import::decode_text(io::stdin()).context("cannot read the script")?);
    let mut failed = 0;
    for number in 1_u64.. {
        let mut line = String::new();
        let bytes = (&mut script).take(LINE_BYTES_MAX + 1).read_line(&mut line);
        let bytes = bytes
            .with_context(|| format!("cannot read line {number} of the script"))
            .advise(|| "save the script as UTF-8".to_owned())?;
        if bytes as u64 > LINE_BYTES_MAX {
            let message = format!("line {number} is longer than {} MiB", LINE_BYTES_MAX >> 20);
            return Err(failure(message, "give a large value with --file"));
        }
        match runner.run(&line) {
            Outcome::Ran { succeeded } => failed += u64::from(!succeeded),
            Outcome::Blank if bytes > 0 => {}
            Outcome::Blank | Outcome::Exit => break,
        }
    }
    match failed {
        0 => Ok(()),
        1 => Err(failure("one command failed", "see the errors above")),
        more => Err(failure(format!("{more} commands failed"), "see the errors above")),
    }
}

/// The result of one line.
enum Outcome {
    /// The line is empty or a comment.
    Blank,
    Exit,
    Ran {
        succeeded: bool,
    },
}

/// Starts commands.
#[derive(Clone)]
struct Runner {
    program: PathBuf,
    hosts: Option<String>,
    admin: Option<String>,
    cluster: ClusterFlags,
    output: Output,
    relay: OutputRelay,
}

impl Options {
    fn runner(&self, output: Output) -> anyhow::Result<Runner> {
        let program = env::current_exe().context("cannot determine the path of this executable")?;
        let Self { hosts, admin, cluster } = self;
        Ok(Runner {
            program,
            hosts: hosts.clone(),
            admin: admin.clone(),
            cluster: cluster.clone(),
            output,
            relay: OutputRelay::default(),
        })
    }
}

impl Runner {
    fn run(&self, line: &str) -> Outcome {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return Outcome::Blank;
        }
        if ["exit", "quit"].contains(&&*line.to_ascii_lowercase()) {
            return Outcome::Exit;
        }
        let words = split::split(line).map_err(anyhow::Error::from);
        let status =
            words.and_then(|words| self.relay.run(self.command(&words)).context("cannot run a command"));
        let status = status.inspect_err(|error| self.output.error(error));
        Outcome::Ran { succeeded: status.is_ok_and(|status| status.success()) }
    }

    fn command(&self, words: &[String]) -> Command {
        let root = args::command();
        let words = with_kv(&root, words);
        // After `--`, a flag would be taken for a value.
        let (flags, values) =
            words.split_at(words.iter().position(|word| word == "--").unwrap_or(words.len()));
        let takes = |flag: &str| leaf(&root, flags).0.get_arguments().any(|arg| arg.get_long() == Some(flag));
        let has = |flag: &str| flags.iter().any(|word| word.split('=').next() == Some(flag));
        // As in every command, named servers take precedence over a local cluster. The --dir of `start` is a data directory.
        let takes_dir = takes("dir")
            && flags.first().is_some_and(|first| first != "start")
            && !["--dir", "--url", "--profile"].into_iter().any(has)
            && !(self.hosts.is_some() && takes("hosts"))
            && (self.admin.is_none() || !takes("admin") || takes("hosts"));
        let mut command = Command::new(&self.program);
        command.args(flags);
        crate::irreversible::pass_on_terminal(&mut command, self.output);
        if let Some(dir) = self.cluster.dir.as_ref().filter(|_| takes_dir) {
            command.arg("--dir").arg(dir);
        }
        let names_cluster = ["--dir", "--url", "--profile", "--hosts", "--admin"].into_iter().any(has);
        if let Some(profile) = self.cluster.profile.as_ref().filter(|_| takes("profile") && !names_cluster) {
            command.arg(format!("--profile={profile}"));
        }
        command.args(values);

        // The shell's flags go before the variables that it has inherited.
        if !self.cluster.url.is_empty() {
            command.env_remove("RONDEL_HOSTS").env_remove("RONDEL_ADMIN").env_remove("RONDEL_PROFILE");
            command.env("RONDEL_URL", self.cluster.url.join(","));
        } else if self.hosts.is_some() || self.admin.is_some() {
            command.env_remove("RONDEL_URL").env_remove("RONDEL_PROFILE");
        }
        command.envs(self.hosts.iter().map(|hosts| ("RONDEL_HOSTS", hosts)));
        command.envs(self.admin.iter().map(|admin| ("RONDEL_ADMIN", admin)));
        command.env("RONDEL_FORMAT", if self.output.is_json() { "json" } else { "text" });
        // The command must not consume the rest of the script.
        if !io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        command
    }
}

/// Lists the buckets for completion, with a short timeout.
fn buckets(runner: &Runner) -> Vec<String> {
    let words = ["kv", "list", "--timeout", "2", "--format", "json"].map(str::to_owned);
    let Ok(listed) = runner.command(&words).stderr(Stdio::null()).output() else { return Vec::new() };
    let name = |line: &str| {
        let listed = serde_json::from_str::<serde_json::Value>(line).ok()?;
        Some(listed.get("name")?.as_str()?.to_owned())
    };
    String::from_utf8_lossy(&listed.stdout).lines().filter_map(name).collect()
}

/// Returns the path of the history file.
fn history() -> Option<PathBuf> {
    let given = env::var_os("XDG_STATE_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let dir =
        given.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".local/state")))?.join("rondel");
    fs::create_dir_all(&dir).ok()?;
    Some(dir.join("history"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[test]
    fn dir_is_passed_before_the_values_and_does_not_override_hosts() {
        let arguments = |hosts: Option<&str>, line: &str| {
            let cluster = ClusterFlags { dir: Some("d".into()), ..ClusterFlags::default() };
            let options = Options { hosts: hosts.map(str::to_owned), admin: None, cluster };
            let command =
                options.runner(Output::new(Format::Text)).unwrap().command(&split::split(line).unwrap());
            command.get_args().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(arguments(None, "dt set add s k -- -a"), "dt set add s k --dir d -- -a");
        assert_eq!(arguments(None, "ls b"), "kv ls b --dir d");
        assert_eq!(arguments(Some("node:1"), "del b k"), "kv del b k");
        assert_eq!(arguments(None, "ls b --profile=p"), "kv ls b --profile=p");
    }

    #[test]
    fn the_profile_is_passed_unless_a_line_names_another_cluster() {
        let cluster = ClusterFlags { profile: Some("p".into()), ..ClusterFlags::default() };
        let runner = Options { hosts: None, admin: None, cluster }.runner(Output::new(Format::Text)).unwrap();
        let has_profile = |line: &str| {
            runner.command(&split::split(line).unwrap()).get_args().any(|word| word == "--profile=p")
        };

        assert!(["get b k", "status", "bucket show b"].into_iter().all(has_profile));
        assert!(!["get b k --hosts a:1", "status --url=a:1", "profile list"].into_iter().any(has_profile));
    }
}
