//! `rondel backup`: copies of a cluster in a folder, taken while it serves, and bringing them back.

#[path = "../../../../client/backup/src/create/mod.rs"]
mod create;
#[path = "../../../../client/backup/src/directory/mod.rs"]
mod folder;
#[path = "../../../../client/backup/src/restore/mod.rs"]
mod restore;

use crate::{
    commands::times::{moment, seconds},
    failure::failure,
    output::{Output, Report, Table},
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand};
use folder::{Copy, Folder, Part};
use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Write},
    path::PathBuf,
};

/// What to do with copies.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Copy the cluster: everything at first, and then what has changed since the copy before
    Create(Create),
    /// List the copies in a folder
    List(Of),
    /// Read all copies, and say whether they are whole
    Verify(Of),
    /// Bring back what a copy has and the cluster has not: objects, data types, bucket types and users
    Restore(Restore),
}

#[derive(Args, Debug)]
pub(crate) struct Of {
    /// The folder with the copies
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// The folder for the copies. Only you can read it
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Go on, and take the next copy after so long: 5m, 1h
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    every: Option<u64>,
    /// Remove copies that are older: 30d. Those that later ones build on stay
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep: Option<u64>,
    /// Copy everything, whatever the copy before has
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// The folder with the copies
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// As it was then, in UTC: the newest copy that was begun before counts [default: the newest copy]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<String>,
    /// Only what belongs to this bucket type
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    /// Only this bucket [default type: default]
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<OsString>,
    /// The bucket is given in Base64, as `rondel kv list --format json` lists one that is no text
    #[arg(long, requires = "bucket")]
    bucket_base64: bool,
    /// Also where the cluster has something newer; otherwise that stays
    #[arg(long)]
    replace: bool,
    /// Leave out users, groups and grants
    #[arg(long)]
    no_users: bool,
    /// Change nothing, and say what would be done
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Copies, or brings back.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Create(options) => rt::single_threaded()?.block_on(create::run(&options, output)),
        Command::Restore(options) => rt::single_threaded()?.block_on(restore::run(&options, output)),
        Command::List(Of { folder }) => Ok(output.report(&Copies::of(&Folder::open(&folder)?)?)?),
        Command::Verify(Of { folder }) => verify(&Folder::open(&folder)?, output),
    }
}

/// The copies in a folder, the oldest first.
#[derive(Serialize)]
struct Copies {
    copies: Vec<Listed>,
}

/// A copy.
#[derive(Serialize)]
struct Listed {
    name: String,
    cluster: String,
    /// The copy that it builds on; none if it has everything.
    after: Option<String>,
    rows: u64,
    bytes: u64,
    /// Why it can't be read, if so: the rest says nothing then.
    #[serde(skip_serializing_if = "Option::is_none")]
    damaged: Option<String>,
}

impl Listed {
    fn new(name: &str, copy: &Copy) -> Self {
        Self {
            name: name.to_owned(),
            cluster: copy.cluster.clone(),
            after: copy.after.clone(),
            rows: copy.rows(),
            bytes: copy.bytes(),
            damaged: None,
        }
    }

    fn damaged(name: &str, why: &anyhow::Error) -> Self {
        let damaged = Some(crate::output::message(why));
        Self { name: name.to_owned(), cluster: String::new(), after: None, rows: 0, bytes: 0, damaged }
    }
}

impl Copies {
    fn of(folder: &Folder) -> anyhow::Result<Self> {
        let listed = |name: &String| match folder.copy(name) {
            Ok(copy) => Some(Listed::new(name, &copy)),
            // It was removed meanwhile.
            Err(_) if !folder.has(name) => None,
            Err(error) => Some(Listed::damaged(name, &error)),
        };
        Ok(Self { copies: folder.names()?.iter().filter_map(listed).collect() })
    }
}

impl Report for Copies {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["COPY", "CLUSTER", "HAS", "ROWS", "SIZE"]);
        for copy in &self.copies {
            if let Some(why) = &copy.damaged {
                table.row([copy.name.clone(), String::new(), why.clone(), String::new(), String::new()]);
                continue;
            }
            let has =
                copy.after.as_ref().map_or("everything".to_owned(), |after| format!("changes since {after}"));
            let (rows, size) = (HumanCount(copy.rows).to_string(), HumanBytes(copy.bytes).to_string());
            table.row([copy.name.clone(), copy.cluster.clone(), has, rows, size]);
        }
        table.write(out)
    }
}

/// What was found in a folder.
#[derive(Serialize)]
struct Verified {
    copies: u64,
    /// By copy: why it can't be restored.
    damaged: BTreeMap<String, String>,
}

impl Report for Verified {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        for (copy, why) in &self.damaged {
            writeln!(out, "{copy} is damaged: {why}")?;
        }
        match (self.copies, self.damaged.len()) {
            (copies, 0) => writeln!(out, "all copies are whole: {}", HumanCount(copies)),
            (copies, damaged) => writeln!(out, "{damaged} of {copies} copies can't be restored whole"),
        }
    }
}

fn verify(folder: &Folder, output: Output) -> anyhow::Result<()> {
    let (mut names, mut damaged, mut known) = (folder.names()?, BTreeMap::new(), BTreeMap::new());
    for name in &names {
        let checked = folder.chain(name).and_then(|chain| {
            chain.iter().try_for_each(|copy| {
                folder.settings(copy)?;
                copy.files.iter().try_for_each(|part| check(folder, part, &mut known))
            })
        });
        if let Err(error) = checked {
            damaged.insert(name.clone(), crate::output::message(&error));
        }
    }
    // Where nobody can lock the folder, `create --keep` may remove copies meanwhile.
    names.retain(|name| folder.has(name));
    damaged.retain(|name, _| folder.has(name));
    let verified = Verified { copies: names.len() as u64, damaged };
    output.report(&verified)?;
    if verified.damaged.is_empty() {
        return Ok(());
    }
    Err(failure(
        "some copies are damaged",
        "take a new one with `rondel backup create DIR --full`, on another disk",
    ))
}

/// Reads a file once, however many copies build on it.
fn check(folder: &Folder, part: &Part, known: &mut BTreeMap<String, Option<String>>) -> anyhow::Result<()> {
    let found = known.entry(part.name.clone()).or_insert_with(|| {
        let mut rows = match folder.rows(part) {
            Ok(rows) => rows,
            Err(error) => return Some(crate::output::message(&error)),
        };
        rows.find_map(Result::err).map(|error| crate::output::message(&error))
    });
    match found {
        None => Ok(()),
        Some(why) => Err(anyhow::Error::msg(why.clone())),
    }
}
