//! Configuration from the command line, the environment and the `--config` file, in that order of precedence.

use crate::{advertise::AdvertisedHosts, commands, flag::AnyFlag, program::Program, text_file};
use clap::{Arg, ArgMatches, Command, parser::ValueSource};
use rondel_core::{
    membership::JoinToken,
    node::{Founding, Host, HostPort, NodeConfig, Origin, Resources},
    store::StoreOptions,
    vnode::BoxError,
};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Display,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    str::FromStr,
};

/// The default port for requests. The next two ports are for bulk transfers and HTTP.
const PORT: u16 = 7400;

/// The file that marks a data directory as that of a member.
const DECIDED_FILE: &str = "decided";

/// The switch that founds a cluster for a restore. A program that has a flag of this name keeps it.
const FOR_RESTORE: &str = "for-restore";

/// Each setting's name, value placeholder and help text.
const SETTINGS: [(&str, &str, &str); 14] = [
    ("data", "DIR", "Data directory; created if it is missing [default: PROGRAM-data]"),
    ("name", "NAME", "Display name of this node [default: its address]"),
    ("listen", "IP", "Address to listen on for other nodes [default: 127.0.0.1]"),
    ("port", "PORT", "Port for requests; the next two are for transfers and HTTP [default: 7400]"),
    ("advertise", "HOST", "Address or name that other nodes connect to, if it differs from --listen"),
    ("listen-bulk", "IP", "Address to listen on for transfers, on a second network [default: --listen]"),
    ("advertise-bulk", "HOST", "Address or name for transfers [default: --advertise, or --listen-bulk]"),
    ("found", "NODES", "Bootstrap a cluster with this many initial members [default: 1]"),
    ("join", "TOKEN", "Join the cluster that issued this token; @FILE reads it from a file"),
    ("seed", "HOST:PORT,...", "Members through which to find the others after all have changed addresses"),
    ("zone", "ZONE", "Failure domain of this node, such as its rack"),
    ("http", "IP:PORT", "Metrics and health; `off` for none [default: 127.0.0.1, two ports above --port]"),
    ("log", "LEVEL", "error, warn, info, debug, or a filter as in RUST_LOG [default: info]"),
    ("config", "FILE", "A TOML file with these settings"),
];

/// Settings that are younger than some programs. A program that has a flag of the same name keeps it.
const STORE_SETTINGS: [(&str, &str, &str); 2] = [
    (
        "node-memory-mib",
        "MIB",
        "Memory to size the node's caches for [default: the machine's or container's]",
    ),
    ("store-runs", "auto|on|off", "Has no effect: older data converts itself to sorted runs"),
];

/// A program's resolved settings.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) node: NodeConfig,
    pub(crate) store_options: StoreOptions,
    pub(crate) row_memory_bytes: Option<usize>,
    /// Names a setting that is accepted but has no effect.
    pub(crate) warning: Option<String>,
    pub(crate) http: Option<SocketAddr>,
    /// `None` if `node` needs no advertised addresses, or has them already.
    pub(crate) advertised: Option<AdvertisedHosts>,
    pub(crate) seeds: Vec<HostPort>,
    pub(crate) log: String,
    /// The positional arguments: a command, or the program's own arguments.
    pub(crate) words: Vec<String>,
    /// Whether `--` precedes the words, which makes them the program's own.
    pub(crate) are_words_escaped: bool,
}

/// The sources of settings.
struct Layers {
    matches: ArgMatches,
    file: BTreeMap<String, String>,
    file_name: String,
}

/// Why the settings could not be read.
#[derive(Debug)]
pub(crate) enum Unread {
    /// From clap: help, or a mistake in the flags.
    Usage(clap::Error),
    /// An invalid value.
    Value(BoxError),
}

impl<E: Into<BoxError>> From<E> for Unread {
    fn from(error: E) -> Self {
        Self::Value(error.into())
    }
}

impl Settings {
    /// The settings of a program that reads no command line.
    pub(crate) fn of(node: NodeConfig) -> Self {
        Self {
            node,
            store_options: StoreOptions::default(),
            row_memory_bytes: None,
            warning: None,
            http: None,
            advertised: None,
            seeds: Vec::new(),
            log: "info".into(),
            words: Vec::new(),
            are_words_escaped: false,
        }
    }

    /// Reads a command line. `own_args` names the arguments that the program has declared, for the help.
    pub(crate) fn read(
        program: &Program,
        own_args: Option<&[String]>,
        own_flags: &[Box<dyn AnyFlag>],
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<Self, Unread> {
        let odd = |arg: OsString| format!("`{}` is not valid UTF-8", arg.display());
        let args: Vec<String> =
            args.into_iter().map(|arg| arg.into_string().map_err(odd)).collect::<Result<_, _>>()?;
        let CommandLine { flags, words, are_words_escaped } = CommandLine::split(args, own_flags);
        let matches =
            command(program, own_args, own_flags).try_get_matches_from(flags).map_err(Unread::Usage)?;
        let file_name = matches.get_one::<String>("config").cloned().unwrap_or_default();
        if file_name.is_empty() && matches.value_source("config") == Some(ValueSource::CommandLine) {
            return Err("--config is empty: name a file, or leave the flag out".into());
        }
        let file = if file_name.is_empty() { BTreeMap::new() } else { read_file(&file_name, own_flags)? };

        let layers = Layers { matches, file, file_name };
        for flag in own_flags {
            match layers.given(flag.name()) {
                Some((value, place)) => {
                    flag.set(Some(value)).map_err(|error| format!("{place} is `{value}`: {error}"))?
                }
                None => flag.set(None)?,
            }
        }
        let mut settings = layers.settings(program)?;
        layers.size_store(own_flags, &mut settings)?;
        if offers(own_flags, FOR_RESTORE) && layers.parsed(FOR_RESTORE)? == Some(true) {
            settings.node.found_for_restore();
        }
        Ok(Self { words, are_words_escaped, ..settings })
    }

    /// Whether the words are a command to the running node.
    pub(crate) fn has_command(&self) -> bool {
        !self.are_words_escaped && commands::Command::is_meant_by(&self.words)
    }
}

/// Returns the names of all settings.
pub(crate) fn names(own_flags: &[Box<dyn AnyFlag>]) -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|(name, ..)| *name).chain(own_flags.iter().map(|flag| flag.name()))
}

/// Whether the program leaves this name to the node.
fn offers(own_flags: &[Box<dyn AnyFlag>], name: &str) -> bool {
    own_flags.iter().all(|flag| flag.name() != name)
}

/// Returns the node's settings that take a value.
fn offered(
    own_flags: &[Box<dyn AnyFlag>],
) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    SETTINGS.into_iter().chain(STORE_SETTINGS).filter(|(name, ..)| offers(own_flags, name))
}

/// Whether a data directory belongs to a cluster already.
pub(crate) fn is_member(dir: &Path) -> bool {
    dir.join(DECIDED_FILE).exists()
}

/// A command line split into the node's flags and the rest. The flags may come before, within or after a command.
#[derive(Default)]
struct CommandLine {
    /// The program's path, and the node's flags with their values.
    flags: Vec<String>,
    words: Vec<String>,
    are_words_escaped: bool,
}

impl CommandLine {
    fn split(args: Vec<String>, own_flags: &[Box<dyn AnyFlag>]) -> Self {
        let mut args = args.into_iter();
        let mut line = Self { flags: args.next().into_iter().collect(), ..Self::default() };
        while let Some(arg) = args.next() {
            let name = arg.strip_prefix("--").and_then(|flag| flag.split('=').next());
            let is_setting = offered(own_flags).any(|(setting, _, _)| name == Some(setting));
            let is_in_command = line.words.first().is_some_and(|word| word == commands::GROUP);
            // A command has flags of its own, such as `--force`, which the program's must not shadow.
            let own = own_flags.iter().find(|flag| name == Some(flag.name()) && !is_in_command);
            if is_setting || own.is_some_and(|flag| !flag.is_switch()) {
                let value = if arg.contains('=') { None } else { args.next() };
                line.flags.extend([arg].into_iter().chain(value));
            } else if arg == "--" {
                line.are_words_escaped = line.words.is_empty();
                line.words.extend(is_in_command.then_some(arg).into_iter().chain(args.by_ref()));
            } else if arg.starts_with('-') && arg != "-" && !is_in_command {
                // Help, a switch, or an unknown flag for clap to report.
                line.flags.push(arg);
            } else {
                line.words.push(arg);
            }
        }
        line
    }
}

/// Defines the node's flags. The strings are leaked because clap needs `'static` ones.
fn command(program: &Program, own_args: Option<&[String]>, own_flags: &[Box<dyn AnyFlag>]) -> Command {
    let program: &'static str = program.to_string().leak();
    let prefix: String = program
        .chars()
        .map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_uppercase() } else { '_' })
        .collect();
    let arg = |name: &'static str| {
        let variable: &'static str =
            format!("{prefix}_{}", name.to_ascii_uppercase().replace('-', "_")).leak();
        Arg::new(name).long(name).env(variable).hide_env_values(true)
    };
    let switch =
        |arg: Arg| arg.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true");
    let for_restore = offers(own_flags, FOR_RESTORE).then(|| {
        switch(arg(FOR_RESTORE))
            .help("With --found: hold the program back on all nodes until a backup is restored")
    });
    let settings = offered(own_flags).map(|(name, value, help)| arg(name).value_name(value).help(help));
    let own_flags = own_flags.iter().map(|flag| {
        let arg = arg(flag.name()).help(flag.help());
        match flag.is_switch() {
            true => switch(arg),
            false => arg.value_name("VALUE").allow_negative_numbers(true),
        }
    });
    let flags = own_flags.chain(settings);

    let own_args = own_args.map_or_else(|| "[ARG]...".to_owned(), |names| names.join(" "));
    let starts = format!("{program} [OPTIONS] {own_args}");
    let usage = format!("{}\n       {program} [OPTIONS] COMMAND", starts.trim_end());
    Command::new(program)
        .args(flags.chain(for_restore))
        .override_usage(usage)
        .after_help(commands::Command::summary())
}

fn read_file(name: &str, own_flags: &[Box<dyn AnyFlag>]) -> Result<BTreeMap<String, String>, BoxError> {
    let table: toml::Table =
        text_file::read(name)?.parse().map_err(|error| format!("{name} is not valid TOML: {error}"))?;
    table
        .into_iter()
        .map(|(key, value)| {
            let known = || names(own_flags).chain(STORE_SETTINGS.map(|(name, ..)| name));
            if key == "config" || !known().chain([FOR_RESTORE]).any(|name| name == key) {
                let known: Vec<&str> = known().filter(|it| *it != "config").collect();
                return Err(format!(
                    "{name}: `{key}` is not a setting; valid settings: {}",
                    known.join(", ")
                )
                .into());
            }
            let is_own = own_flags.iter().any(|flag| flag.name() == key);
            let value = match value {
                toml::Value::String(text) => text,
                toml::Value::Integer(number) => number.to_string(),
                toml::Value::Float(number) if is_own => number.to_string(),
                toml::Value::Boolean(is_on) if is_own || key == FOR_RESTORE => is_on.to_string(),
                _ => return Err(format!("{name}: `{key}` takes a string or a number").into()),
            };
            Ok((key, value))
        })
        .collect()
}

impl Layers {
    /// Returns a setting's raw value, and its origin for error messages.
    fn given(&self, name: &str) -> Option<(&str, String)> {
        if let Some(value) = self.matches.get_one::<String>(name) {
            let is_flag = self.matches.value_source(name) == Some(ValueSource::CommandLine);
            return Some((
                value,
                if is_flag { format!("--{name}") } else { format!("{name}, from the environment") },
            ));
        }
        self.file.get(name).map(|value| (value.as_str(), format!("{name} in {}", self.file_name)))
    }

    fn parsed<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, BoxError> {
        let parse = |(value, place): (&str, String)| {
            value.trim().parse().map_err(|error| format!("{place} is `{value}`: {error}").into())
        };
        self.given(name).map(parse).transpose()
    }

    /// The token of `--join`. A member needs none, so its token file may be gone.
    fn join_token(&self, dir: &Path) -> Result<Option<JoinToken>, BoxError> {
        let Some((value, place)) = self.given("join") else { return Ok(None) };
        let Some(path) = value.strip_prefix('@') else {
            // `--join "$(cat FILE)"` keeps the file's byte-order mark.
            let token = value.trim_start_matches('\u{feff}').parse();
            return Ok(Some(token.map_err(|error| format!("{place} is `{value}`: {error}"))?));
        };
        if is_member(dir) && !Path::new(path).exists() {
            return Ok(None);
        }
        let text = text_file::read(path).map_err(|error| format!("{place}: {error}"))?;
        Ok(Some(text.parse().map_err(|error| format!("{place}: {path}: {error}"))?))
    }

    fn seeds(&self) -> Result<Vec<HostPort>, BoxError> {
        let Some((value, place)) = self.given("seed") else { return Ok(Vec::new()) };
        HostPort::parse_list(value).map_err(|error| format!("{place} is `{value}`: {error}").into())
    }

    fn advertised(&self, listen: IpAddr, listen_bulk: IpAddr) -> Result<AdvertisedHosts, BoxError> {
        let requests = self.parsed::<Host>("advertise")?;
        if listen.is_unspecified() && requests.is_none() {
            return Err(format!(
                "--listen {listen} is every address of this machine: set --advertise to the one that other \
                 nodes use"
            )
            .into());
        }

        let bulk = self.parsed::<Host>("advertise-bulk")?.or_else(|| requests.clone());
        let bulk_default = if listen_bulk.is_unspecified() { listen } else { listen_bulk };
        Ok(AdvertisedHosts {
            requests: requests.unwrap_or(Host::Ip(listen)),
            bulk: bulk.unwrap_or(Host::Ip(bulk_default)),
        })
    }

    /// Sizes the lanes and the store for the machine, and applies [`STORE_SETTINGS`].
    fn size_store(&self, own_flags: &[Box<dyn AnyFlag>], settings: &mut Settings) -> Result<(), BoxError> {
        let mut resources = Resources::detect();
        if offers(own_flags, "node-memory-mib")
            && let Some(mib) = self.parsed::<u32>("node-memory-mib")?
        {
            resources.memory_bytes = Some(u64::from(mib) << 20);
        }
        settings.node.lanes = resources.threads();
        settings.node.store = resources.store();
        settings.row_memory_bytes = Some(resources.row_memory_bytes());
        settings.store_options.pointer_cache_bytes = Some(resources.pointer_cache_bytes());

        settings.warning = match self.given("store-runs").filter(|_| offers(own_flags, "store-runs")) {
            None | Some(("auto", _)) => None,
            Some(("on" | "off", place)) => Some(format!(
                "{place} has no effect, since older data converts itself to sorted runs: remove it"
            )),
            Some((value, place)) => return Err(format!("{place} is `{value}`: give auto, on or off").into()),
        };
        Ok(())
    }

    fn settings(&self, program: &Program) -> Result<Settings, BoxError> {
        let port = self.parsed::<u16>("port")?.unwrap_or(PORT);
        let after = |more: u16| match port {
            // The operating system picks all three ports.
            0 => Ok(0),
            _ => port
                .checked_add(more)
                .ok_or_else(|| format!("--port {port} leaves no room for the two after it")),
        };
        let listen = self.parsed::<IpAddr>("listen")?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let listen_bulk = self.parsed::<IpAddr>("listen-bulk")?.unwrap_or(listen);
        let advertised = self.advertised(listen, listen_bulk)?;
        let dir = self.given("data").map_or_else(|| format!("{program}-data"), |(dir, _)| dir.to_owned());
        let name = self.given("name").map(|(name, _)| name.to_owned());
        let mut node = NodeConfig::new(
            std::path::absolute(&dir).map_err(|error| format!("--data `{dir}`: {error}"))?,
            name.unwrap_or_else(|| advertised.requests.with_port(port).to_string()),
        );
        node.listen = SocketAddr::new(listen, port);
        node.bulk_listen = SocketAddr::new(listen_bulk, after(1)?);
        if let Some((zone, _)) = self.given("zone") {
            zone.clone_into(&mut node.zone);
        }
        node.origin = match (self.join_token(&node.data_dir)?, self.parsed::<u16>("found")?) {
            (Some(_), Some(_)) => {
                return Err(
                    "a node either joins a cluster or bootstraps one: leave out --join or --found".into()
                );
            }
            (Some(token), None) => Origin::Join(token),
            (None, found) => Origin::Found(Founding {
                cluster: program.to_string(),
                founders: found.unwrap_or(1),
                ..Founding::default()
            }),
        };
        let http = match self.given("http") {
            Some(("off", _)) => None,
            Some(_) => self.parsed::<SocketAddr>("http")?,
            None => Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), after(2)?)),
        };
        let log = self.given("log").map_or("info", |(log, _)| log).to_owned();
        let advertised = (port != 0).then_some(advertised);
        Ok(Settings { http, advertised, seeds: self.seeds()?, log, ..Settings::of(node) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Flag;

    fn read(args: &[&str]) -> Result<Settings, String> {
        read_with(&[Box::new(Flag::new("workers", 16_u8, "Jobs at once"))], args)
    }

    fn read_with(own_flags: &[Box<dyn AnyFlag>], args: &[&str]) -> Result<Settings, String> {
        let args = ["/usr/bin/count"].iter().chain(args).map(OsString::from);
        Settings::read(&Program::at(Some("count")), None, own_flags, args).map_err(|unread| match unread {
            Unread::Usage(error) => error.to_string(),
            Unread::Value(error) => error.to_string(),
        })
    }

    #[test]
    fn a_program_without_flags_is_a_cluster_of_one() {
        let settings = read(&[]).unwrap();
        assert!(settings.node.data_dir.ends_with("count-data"));
        assert_eq!((settings.node.name.as_str(), settings.node.bulk_listen.port()), ("127.0.0.1:7400", 7401));
        assert_eq!(settings.http, Some("127.0.0.1:7402".parse().unwrap()));
    }

    #[test]
    fn seeds_and_advertised_hosts_may_be_names() {
        let settings =
            read(&["--advertise=a", "--advertise-bulk=a.storage", "--seed=b:7400,c:7400"]).unwrap();

        assert_eq!(settings.node.name, "a:7400");
        assert_eq!(settings.advertised.unwrap().bulk.to_string(), "a.storage");
        assert_eq!(settings.seeds.len(), 2);
    }

    #[test]
    fn flags_come_before_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}port = 7500\nzone = \"a\"\r\n").unwrap();
        let path = file.path().to_str().unwrap();
        let settings = read(&["--config", path, "--zone", "b", "--http", "off", "say", "hello"]).unwrap();
        assert_eq!((settings.node.listen.port(), settings.node.zone.as_str()), (7500, "b"));
        assert_eq!((settings.http, settings.words), (None, vec!["say".to_owned(), "hello".into()]));
    }

    #[test]
    fn own_flags_come_from_the_command_line_the_file_or_their_default() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "low = 1\nmid = 0.5").unwrap();
        let numbers = ["low", "mid", "top"].map(|name| Flag::new(name, 9.0, ""));
        let force = Flag::switch("force", "");
        let app = numbers.iter().fold(crate::app().flag(&force), crate::App::flag);

        let args = ["--config", file.path().to_str().unwrap(), "--low", "-2", "--force", "ann"];
        assert_eq!(read_with(&app.flags, &args).unwrap().words, ["ann"]);
        assert_eq!((numbers.map(|flag| flag.get()), force.get()), ([-2.0, 0.5, 9.0], true));

        let command = ["cluster", "leave", "b", "--force"];
        assert_eq!(read_with(&app.flags, &command).unwrap().words, command);
    }

    #[test]
    fn the_flags_of_the_node_may_stand_anywhere_in_a_command() {
        let settings = read(&["cluster", "--port=7500", "leave", "b", "--data", "a", "--force"]).unwrap();
        assert!(settings.has_command() && settings.node.data_dir.ends_with("a"));
        assert_eq!(settings.node.listen.port(), 7500);
        assert_eq!(settings.words, ["cluster", "leave", "b", "--force"]);
    }

    #[test]
    fn words_after_two_dashes_and_shortcuts_with_arguments_are_the_programs_own() {
        for (args, words) in
            [(&["--", "cluster", "--data"][..], ["cluster", "--data"]), (&["leave", "ann"], ["leave", "ann"])]
        {
            let settings = read(args).unwrap();
            assert!(!settings.has_command(), "{args:?}");
            assert_eq!(settings.words, words);
        }
    }

    #[test]
    fn a_program_keeps_its_own_flag_with_the_name_of_the_restore_switch() {
        assert_eq!(read(&["--for-restore"]).unwrap().node.founding_properties.len(), 1);

        let own = Flag::new(FOR_RESTORE, 0, "");
        let settings = read_with(&crate::app().flag(&own).flags, &["--for-restore", "7"]).unwrap();
        assert_eq!((own.get(), settings.node.founding_properties.len()), (7, 0));
    }

    #[test]
    fn store_settings_apply_unless_the_program_has_such_a_flag() {
        let settings = read(&["--store-runs", "on", "--node-memory-mib", "512"]).unwrap();
        assert_eq!(settings.node.store.cache_bytes, 32 << 20);
        assert!(settings.warning.unwrap().starts_with("--store-runs has no effect"));
        assert!(read(&["--store-runs", "yes"]).unwrap_err().contains("give auto, on or off"));

        let own = Flag::new("store-runs", String::new(), "");
        let settings = read_with(&crate::app().flag(&own).flags, &["--store-runs", "on"]).unwrap();
        assert_eq!((own.get(), settings.warning), ("on".to_owned(), None));
    }

    #[test]
    fn a_member_starts_without_its_token_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(DECIDED_FILE), "").unwrap();
        read(&["--data", dir.path().to_str().unwrap(), "--join", "@/nowhere"]).unwrap();
    }

    #[test]
    fn what_can_not_be_used_is_named_with_its_place() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "ports = 7500").unwrap();
        let path = file.path().to_str().unwrap();
        for (args, told) in [
            (&["--port", "x"][..], "--port is `x`"),
            (&["--seed", "b"], "expected HOST:PORT"),
            (&["--port", "65535"], "leaves no room"),
            (&["--join", "abc"], "--join is `abc`"),
            (&["--join", "abc", "--listen", "0.0.0.0"], "--advertise"),
            (&["--config", path], "`ports` is not a setting"),
            (&["--config", "/nowhere"], "cannot read /nowhere"),
            (&["--config", ""], "--config is empty"),
            (&["--join", "@/nowhere"], "--join: cannot read /nowhere"),
            (&["leave", "--force"], "--force"),
            (&["--wrokers", "1"], "--workers"),
            (&["--workers", "-1"], "--workers is `-1`"),
            (&["--help"], "Jobs at once"),
            (&["--prot", "1"], "--port"),
        ] {
            let error = read(args).unwrap_err();
            assert!(error.contains(told), "{args:?}: {error}");
        }
    }
}
