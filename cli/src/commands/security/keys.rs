//! `rondel security add-key`, `keys` and `del-key`: the access keys with which users sign S3 requests.

use super::{apply, change, done_with, get};
use crate::{
    failure::failure,
    output::{Output, Report, Table, one_line},
    targets::AdminHosts,
};
use anyhow::Context as _;
use clap::Args;
use rondel_admin::api::access_keys::{AccessKeys, AddKey, DeleteKey, NewKey};
use std::{
    io::{self, Read, Write},
    path::PathBuf,
};
use time::OffsetDateTime;

/// More than the longest secret, so that the node refuses a longer input instead of storing its beginning.
const INPUT_BYTES_MAX: u64 = 4 << 10;

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The user for whom the key signs
    user: String,
    /// Import the key with this id, for example from Riak CS, instead of generating one
    #[arg(long, requires = "secret", allow_hyphen_values = true)]
    id: Option<String>,
    /// Read the secret of the imported key from standard input
    #[arg(long, group = "secret", requires = "id")]
    secret_stdin: bool,
    /// Read the secret of the imported key from this file
    #[arg(long, group = "secret", requires = "id", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Delete {
    /// The key's id, as `rondel security keys` lists it
    #[arg(allow_hyphen_values = true)]
    id: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

pub(super) async fn add(options: Add, output: Output) -> anyhow::Result<()> {
    let secret = match (&options.secret_file, options.secret_stdin) {
        (Some(path), _) => {
            let secret = crate::input::open(path).map_err(anyhow::Error::from).and_then(read_secret);
            Some(secret.with_context(|| format!("cannot read the secret from {}", path.display()))?)
        }
        (None, true) => Some(read_secret(io::stdin().lock()).context("cannot read the secret")?),
        (None, false) => None,
    };
    let request = AddKey::new(options.user, options.id.zip(secret));
    let key: NewKey = change(&options.hosts, "/v1/security/add-key", &request).await?;
    output.report(&key)?;
    if key.secret.is_some() {
        output.note("save the secret now: no command shows it again");
    }
    Ok(())
}

pub(super) async fn list(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    Ok(output.report(&get::<AccessKeys>(hosts, "/v1/security/keys").await?)?)
}

pub(super) async fn delete(Delete { id, hosts }: Delete, output: Output) -> anyhow::Result<()> {
    let outcome = apply(&hosts, "/v1/security/del-key", &DeleteKey::new(&id)).await?;
    done_with(output, format!("{} deleted", one_line(&id)), outcome.warnings)
}

fn read_secret(input: impl Read) -> anyhow::Result<String> {
    let text = io::read_to_string(rondel_import::decode_text(input)?.take(INPUT_BYTES_MAX))?;
    match text.trim() {
        "" => Err(failure("it is empty", "give the secret on one line")),
        secret => Ok(secret.to_owned()),
    }
}

/// A generated key is printed as the variables that S3 clients read.
impl Report for NewKey {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.secret {
            Some(secret) => writeln!(out, "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={secret}", self.id),
            None => writeln!(out, "{} added for {}", one_line(&self.id), one_line(&self.user)),
        }
    }
}

impl Report for AccessKeys {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.keys.is_empty() {
            return writeln!(out, "there are no access keys; `rondel security add-key USER` creates one");
        }
        let mut table = Table::new(["ID", "USER", "CREATED"]);
        for key in &self.keys {
            let created =
                i64::try_from(key.created_s).ok().and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
            let created = created.map_or_else(|| "-".into(), |at| at.date().to_string());
            table.row([one_line(&key.id), one_line(&key.user), created]);
        }
        table.write(out)
    }
}
