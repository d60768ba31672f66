//! The layout of `--help`: groups of commands, and headings of the flags that many commands share.
//!
//! Clap lists all subcommands under one heading, so the main help has a template with the groups already rendered. No
//! command is hidden, which keeps completions and man pages whole.

use clap::Command;

/// The heading of the flags that name a cluster.
pub(crate) const CONNECTION_OPTIONS: &str = "Connection options";
/// The heading of the flags that mark an argument as Base64.
pub(crate) const ENCODING_OPTIONS: &str = "Encoding options";
/// The heading of `--format` and `--yes`.
pub(crate) const OUTPUT_OPTIONS: &str = "Output options";

/// Longer lines are hard to read, however wide the terminal is.
pub(crate) const COLUMNS_MAX: usize = 110;

/// What most users need, as operands and what they do.
const EVERYDAY_COMMANDS: [(&str, &str); 12] = [
    ("dev", "Run a local cluster, which the other commands then use"),
    ("kv set BUCKET KEY VALUE", "Write a value. Every key is in a bucket, which needs no setup"),
    ("kv get BUCKET KEY...", "Read values"),
    ("kv delete BUCKET KEY...", "Delete values"),
    ("kv list [BUCKET]", "List keys, or buckets"),
    ("kv ttl BUCKET KEY [TIME]", "Show or set when a value expires"),
    ("dt counter add BUCKET KEY [N]", "Count. `get` reads a counter, a set or a map"),
    ("dt set add BUCKET KEY ELEMENT...", "Add to a set"),
    ("dt map update BUCKET KEY FIELD=CHANGE...", "Change fields, such as name_register=Ann"),
    ("kv import FILE --bucket BUCKET", "Load CSV or JSON; --key-column names the keys"),
    ("kv export BUCKET --output FILE", "Save a bucket; --rows saves it as a table"),
    ("status", "Show the cluster's nodes and health"),
];

/// Top-level commands that the help lists together.
struct CommandGroup {
    heading: &'static str,
    /// The names, with the most used commands first.
    commands: &'static [&'static str],
}

/// The groups, in the order of the help.
const GROUPS: [CommandGroup; 4] = [
    CommandGroup {
        heading: "Data commands",
        commands: &["kv", "dt", "search", "mapreduce", "feed", "lock", "shell"],
    },
    CommandGroup {
        heading: "Cluster commands",
        commands: &[
            "dev",
            "start",
            "status",
            "doctor",
            "top",
            "log",
            "cluster",
            "transfers",
            "repair",
            "link",
        ],
    },
    CommandGroup {
        heading: "Administration commands",
        commands: &[
            "bucket-type",
            "bucket",
            "security",
            "quota",
            "usage",
            "backup",
            "s3",
            "dynamodb",
            "hook",
            "jobs",
        ],
    },
    CommandGroup {
        heading: "Tools",
        commands: &[
            "config",
            "profile",
            "bench",
            "staleness",
            "support-bundle",
            "store",
            "new",
            "version",
            "completions",
            "man",
            "help",
        ],
    },
];

/// Makes the help of `root` list its subcommands in [`GROUPS`].
pub(crate) fn group_commands(mut root: Command) -> Command {
    // The man page ignores the template, but follows this order.
    for (order, name) in GROUPS.iter().flat_map(|group| group.commands).enumerate() {
        root = root.mut_subcommand(name, |command| command.display_order(order));
    }

    let groups = GROUPS.map(|group| group.render(&root)).join("\n");
    let style = *root.get_styles().get_header();
    let everyday =
        String::from_iter(EVERYDAY_COMMANDS.map(|(command, about)| format!("  {command:40}  {about}\n")));
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{style}Everyday commands:{style:#}\n{everyday}\n{groups}\n\
         {style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

impl CommandGroup {
    /// Renders the group as the help of a command without flags, so that clap aligns, wraps and styles the lines.
    fn render(&self, root: &Command) -> String {
        let entries = self.commands.iter().filter_map(|name| {
            let about = root.find_subcommand(name)?.get_about()?;
            Some(Command::new(*name).about(about.clone()))
        });

        let mut listing = Command::new("group")
            .subcommands(entries)
            .subcommand_help_heading(self.heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .max_term_width(COLUMNS_MAX)
            .help_template("{all-args}");
        listing.render_help().ansi().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args;
    use clap::error::ErrorKind;

    fn help(line: &str) -> String {
        let help = args::parse(line.split(' ')).unwrap_err();
        assert_eq!(help.kind(), ErrorKind::DisplayHelp);
        help.to_string()
    }

    #[track_caller]
    fn assert_in_order(help: &str, parts: &[impl AsRef<str>]) {
        let mut rest = help;
        for part in parts {
            let part = part.as_ref();
            (_, rest) = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is out of place:\n{help}"));
        }
    }

    fn with_descendants(command: &Command) -> Vec<&Command> {
        command.get_subcommands().flat_map(with_descendants).chain([command]).collect()
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = args::command();
        let mut defined: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|group| group.commands).concat();

        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn the_main_help_lists_each_command_under_its_heading() {
        let mut parts = ["Usage: rondel", "Everyday commands:", "kv get BUCKET"].map(str::to_owned).to_vec();
        for group in GROUPS {
            parts.push(format!("\n\n{}:", group.heading));
            parts.extend(group.commands.iter().map(|name| format!("\n  {name}")));
        }
        parts.extend(["\n\nOptions:", "--format", "Exit codes"].map(str::to_owned));

        assert_in_order(&help("rondel -h"), &parts);
        assert_in_order(&help("rondel --help"), &parts);
    }

    #[test]
    fn a_command_lists_its_own_flags_before_the_shared_ones() {
        let help = help("rondel kv put --help");

        assert_in_order(&help, &["\nOptions:", "--context", "--file", ENCODING_OPTIONS, "--bucket-base64"]);
        assert_in_order(&help, &["--ttl", CONNECTION_OPTIONS, "--hosts", OUTPUT_OPTIONS, "--format"]);
    }

    #[test]
    fn shared_flags_have_their_heading_in_every_command() {
        let root = args::command();
        for command in with_descendants(&root) {
            // In `start` and `profile set`, flags of the same names are the command's own.
            let is_client = command.get_arguments().any(|flag| flag.get_long() == Some("url"));

            for flag in command.get_arguments() {
                let heading = match flag.get_long() {
                    Some("url" | "hosts" | "admin" | "profile" | "dir") if is_client => CONNECTION_OPTIONS,
                    Some(name) if name.ends_with("-base64") => ENCODING_OPTIONS,
                    _ => continue,
                };
                assert_eq!(flag.get_help_heading(), Some(heading), "{} of {command}", flag.get_id());
            }
        }
    }

    #[test]
    fn only_the_command_with_the_health_flag_mentions_it() {
        assert!(help("rondel status --help").contains("--health"));
        assert!(!help("rondel doctor --help").contains("--health"));
    }

    #[test]
    fn the_manuals_terms_are_aliases_of_the_released_names() {
        let parse = |line: String| format!("{:?}", args::parse(line.split(' ')).unwrap());

        for (command, alias, name) in [
            ("rondel repair", "quarantine", "set-aside"),
            ("rondel link offer west", "--outbound", "--give"),
            ("rondel link offer west", "--inbound", "--take"),
        ] {
            assert_eq!(parse(format!("{command} {alias}")), parse(format!("{command} {name}")));
            assert!(help(&format!("{command} --help")).contains(alias));
        }
    }
}
