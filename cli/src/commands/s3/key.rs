//! `rondel s3 key`: generates, shows and rotates the master keys of S3 encryption.

use super::{WORK_GOES_ON, WaitArgs, get, post_long};
use crate::{
    failure::Advise,
    output::{Output, Report},
    targets::AdminHosts,
};
use anyhow::Context as _;
use clap::Subcommand;
use rondel_admin::api::master_keys::{MasterKeys, RotateRequest, Rotation};
use rondel_core::env::Env;
use rondel_s3::Keyring;
use serde::Serialize;
use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// The subcommands of `rondel s3 key`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Append a new master key to a key file, or create the file. Does not contact the cluster
    Generate {
        /// The key file. A new one can be read only by its owner
        file: PathBuf,
    },
    /// Show which master keys are in use, and which ones each node has
    Status(AdminHosts),
    /// Switch to the last key of the nodes' key files, and rewrap all data keys. Repeat it if it is interrupted
    Rotate {
        /// Give up the keys that no member has. Their objects then count as damaged, and `rondel s3 check` lists them
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
}

/// A key that was added to a file.
#[derive(Serialize)]
pub(crate) struct GeneratedKey {
    file: String,
    fingerprint: String,
    /// The number of keys in the file, including the new one.
    keys: usize,
}

impl GeneratedKey {
    /// Writes how the file has changed, whatever its keys are for.
    pub(crate) fn write_summary(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { file, fingerprint, keys } = self;
        if *keys == 1 {
            writeln!(out, "started the new key file {file}, with the key {fingerprint}")?;
            writeln!(
                out,
                "It has no earlier key. To rotate a key, run this command on the existing file instead."
            )
        } else {
            writeln!(out, "added the key {fingerprint} to {file}, which now has {keys} keys")
        }
    }
}

impl Report for GeneratedKey {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_summary(out)?;

        let next = if self.keys == 1 { "set s3.key_file" } else { "run `rondel s3 key rotate`" };
        writeln!(out, "Keep a safe copy of the file. Copy it to all nodes and {next}.")
    }
}

pub(super) async fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Generate { file } => output.report(&generate(&file)?)?,
        Command::Status(hosts) => output.report(&get::<MasterKeys>(&hosts, "/v1/s3/keys").await?)?,
        Command::Rotate { accept_loss, wait, hosts } => {
            let mut request = RotateRequest::default();
            request.accept_loss = accept_loss;

            let work = post_long::<Rotation>(&hosts, "/v1/s3/keys/rotate", &request);
            let advice = format!("keep all keys in the key files: {WORK_GOES_ON}");
            output.report(&wait.until("all data keys to be rewrapped", &advice, output, work).await?)?;
        }
    }
    Ok(())
}

/// Durably adds a random key to the key file at `path`, which need not exist.
pub(crate) fn generate(path: &Path) -> anyhow::Result<GeneratedKey> {
    if crate::input::is_standard_stream(path) {
        let advice = "name a file, which the command creates or appends to";
        return Err(crate::failure::failure("a secret key is never printed", advice));
    }

    append_key(path)
        .with_context(|| format!("cannot add a key to {}", path.display()))
        .advise(|| "name a writable key file in UTF-8, or a new file in an existing directory".into())
}

/// Appends in place rather than by a rename, so that the file keeps its owner, mode and links.
fn append_key(path: &Path) -> anyhow::Result<GeneratedKey> {
    let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    anyhow::ensure!(file.metadata()?.is_file(), "it is not a regular file");
    file.lock()?;
    let existing = io::read_to_string(&file)?;

    let mut key = [0; 32];
    Env::production().entropy(&mut key);
    let separator = if existing.is_empty() || existing.ends_with('\n') { "" } else { "\n" };
    let addition = format!("{separator}{}\n", Keyring::line(key));
    let fingerprints = Keyring::parse(&format!("{existing}{addition}"))?.fingerprints();

    if let Err(error) = file.write_all(addition.as_bytes()) {
        // Half a line would make the older keys unusable too.
        file.set_len(existing.len() as u64)?;
        return Err(error.into());
    }
    file.sync_all()?;
    File::open(path.canonicalize()?.with_file_name("."))?.sync_all()?;

    Ok(GeneratedKey {
        file: path.display().to_string(),
        fingerprint: fingerprints.last().expect("a key was added").to_string(),
        keys: fingerprints.len(),
    })
}
