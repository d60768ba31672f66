//! `rondel profile`: stores the addresses and credentials of clusters under names.

use crate::{
    failure::{Advise, Kind, failure, failure_of},
    output::{Output, Report, Table, one_line, shell_word},
    profiles::{Profile, ProfileFile},
};
use anyhow::Context;
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use rondel_admin::client::AdminClient;
use serde::Serialize;
use std::{
    fs,
    io::{self, BufRead as _, IsTerminal as _, Read as _, Write},
    path::{self, Path, PathBuf},
};

/// What to do with profiles.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create or replace a profile
    Set(Definition),
    /// List the profiles, without their passwords
    #[command(visible_alias = "ls")]
    List,
    /// Make a profile the default of commands that name no cluster
    Use {
        /// The name of the profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Have no default profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Remove a profile
    #[command(visible_alias = "rm")]
    Remove {
        /// The name of the profile
        name: String,
    },
}

/// Arguments of `rondel profile set`.
#[derive(Args, Debug)]
pub(crate) struct Definition {
    /// The name of the profile
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// URLs of the HTTP or admin listeners of one or more nodes
    #[arg(required = true, value_delimiter = ',')]
    url: Vec<String>,
    /// The user to authenticate as; a terminal asks for the password
    #[arg(long, requires = "ca", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Read the password from the first line of standard input
    #[arg(long, requires = "user", conflicts_with = "certificate")]
    password_stdin: bool,
    /// A PEM file with the CA certificates that verify the nodes; enables TLS
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// A PEM file with the user's certificate and key, in place of a password
    #[arg(long, value_name = "FILE", requires = "user")]
    certificate: Option<PathBuf>,
    /// Protocol Buffers listeners, if they cannot be discovered, as behind a proxy
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Admin listeners, if they cannot be discovered
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    admin: Vec<String>,
}

/// Runs a `rondel profile` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    let path = ProfileFile::path().ok_or_else(|| {
        failure("there is no directory for profiles", "set HOME or XDG_CONFIG_HOME to an absolute path")
    })?;

    let (name, done) = match command {
        Command::List => return Ok(output.report(&ProfileList::new(ProfileFile::of_user()?))?),
        Command::Set(definition) => {
            let profile = definition.profile(output)?;
            ProfileFile::update(&path, |file| {
                file.profiles.insert(definition.name.clone(), profile);
                Ok(())
            })?;
            (Some(definition.name), "saved")
        }
        Command::Use { name, .. } => {
            ProfileFile::update(&path, |file| {
                name.as_deref().map(|name| file.get(name)).transpose()?;
                file.default.clone_from(&name);
                Ok(())
            })?;
            (name, "is the default")
        }
        Command::Remove { name } => {
            ProfileFile::update(&path, |file| {
                file.get(&name)?;
                file.profiles.remove(&name);
                file.default.take_if(|default| *default == name);
                Ok(())
            })?;
            (Some(name), "removed")
        }
    };
    Ok(output.report(&Confirmation { name, done })?)
}

impl Definition {
    /// Checks the addresses and certificates, and reads the password. It contacts no node.
    fn profile(&self, output: Output) -> anyhow::Result<Profile> {
        let mut profile = Profile {
            url: self.url.iter().map(|url| url.trim().to_owned()).collect(),
            hosts: self.hosts.clone(),
            admin: self.admin.clone(),
            user: self.user.clone(),
            password: None,
            ca: self.ca.as_ref().map(path::absolute).transpose()?,
            certificate: self.certificate.as_ref().map(path::absolute).transpose()?,
        };
        if self.ca.is_none() && profile.url.iter().any(|url| url.starts_with("https://")) {
            let advice =
                "write what `rondel security ca` prints, or your own CA, into a file, and name it with --ca";
            return Err(failure_of(Kind::Usage, "an https:// URL needs --ca", advice));
        }
        profile.addresses().normalized(self.ca.is_some())?;

        if let Some(ca) = &self.ca {
            let certificate = self.certificate.as_deref().map(read_pem).transpose()?;
            AdminClient::with_tls(&read_pem(ca)?, certificate.as_deref())
                .context("the certificates can't be used")
                .advise(|| "--ca takes what `rondel security ca` prints, --certificate what `rondel security certificate` prints".into())?;
        }

        if self.user.is_some() && self.certificate.is_none() {
            profile.password = self.read_password()?;
            if profile.password.is_none() {
                output.warn(
                    "no password is stored, so commands need RONDEL_PASSWORD; --password-stdin stores one",
                );
            }
        }
        Ok(profile)
    }

    fn read_password(&self) -> anyhow::Result<Option<String>> {
        let terminal = console::Term::stderr();
        if io::stdin().is_terminal() && terminal.is_term() {
            terminal.write_str("Password: ")?;
            return Ok(Some(terminal.read_secure_line()?).filter(|password| !password.is_empty()));
        }
        if !self.password_stdin {
            return Ok(None);
        }

        let mut line = String::new();
        let input = rondel_import::decode_text(io::stdin()).context("cannot read the password")?;
        io::BufReader::new(input.take(LINE_BYTES_MAX + 1))
            .read_line(&mut line)
            .context("cannot read the password")?;
        let password = line.trim_end_matches(['\r', '\n']);
        if password.is_empty() || line.len() as u64 > LINE_BYTES_MAX {
            let message =
                format!("the first line of standard input is empty, or exceeds {LINE_BYTES_MAX} bytes");
            return Err(failure_of(Kind::Usage, message, "pipe the password into the command"));
        }
        Ok(Some(password.to_owned()))
    }
}

fn read_pem(path: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(path)
        .with_context(|| format!("cannot read {}", path.display()))
        .advise(|| "name a file that this user can read".into())
}

/// The result of changing a profile. `name` is absent after `use --none`.
#[derive(Serialize)]
struct Confirmation {
    name: Option<String>,
    done: &'static str,
}

impl Report for Confirmation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let name =
            self.name.as_deref().map_or_else(|| "no profile".into(), |name| one_line(&shell_word(name)));
        writeln!(out, "{name} {}", self.done)
    }
}

#[derive(Serialize)]
struct ProfileList {
    profiles: Vec<ProfileSummary>,
}

/// A profile without its password.
#[derive(Serialize)]
struct ProfileSummary {
    name: String,
    default: bool,
    url: Vec<String>,
    hosts: Vec<String>,
    admin: Vec<String>,
    user: Option<String>,
    has_password: bool,
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
}

impl ProfileList {
    fn new(ProfileFile { default, profiles }: ProfileFile) -> Self {
        let summarize = |(name, profile): (String, Profile)| ProfileSummary {
            default: default.as_ref() == Some(&name),
            name,
            url: profile.url,
            hosts: profile.hosts,
            admin: profile.admin,
            user: profile.user,
            has_password: profile.password.is_some(),
            ca: profile.ca,
            certificate: profile.certificate,
        };
        Self { profiles: profiles.into_iter().map(summarize).collect() }
    }
}

impl Report for ProfileList {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.profiles.is_empty() {
            return writeln!(out, "no profiles; `rondel profile set NAME URL` makes one");
        }

        let mut table = Table::new(["PROFILE", "DEFAULT", "USER", "URL"]);
        for profile in &self.profiles {
            table.row([
                one_line(&profile.name),
                if profile.default { "yes" } else { "no" }.to_owned(),
                one_line(profile.user.as_deref().unwrap_or("-")),
                one_line(&profile.url.join(",")),
            ]);
        }
        table.write(out)
    }
}

/// Keeps an endless input from filling the memory.
const LINE_BYTES_MAX: u64 = 4096;
