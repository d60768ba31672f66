//! Opens the backup directory that an argument names: a path, or an `s3://` URL with its settings in the AWS variables.

use super::errors::directory_failure;
use crate::{failure::failure, output::Output, rt};
use clap::Args;
use rondel_backup::{BackupKeys, Directory, DirectoryError, S3Config};
use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long a backup waits for another one in the same directory.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The same in a bucket, where the lease of a killed process lasts two minutes.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(130);
/// How often it tries a local lock. A schedule pauses for longer than this between its backups.
pub(super) const LOCK_POLL: Duration = Duration::from_millis(100);
/// How often it tries a lease in a bucket.
const LEASE_POLL: Duration = Duration::from_secs(1);

#[derive(Args, Debug, Default)]
pub(super) struct KeyFile {
    /// Encrypt and decrypt backups with the keys in this file, which `rondel backup key generate` makes
    #[arg(long, value_name = "FILE", env = "RONDEL_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

impl KeyFile {
    fn read(&self) -> anyhow::Result<Option<BackupKeys>> {
        self.key_file.as_deref().map(BackupKeys::read).transpose().map_err(directory_failure)
    }
}

/// Opens a directory for reading.
pub(super) fn open(folder: &Path, keys: &KeyFile, output: Output) -> anyhow::Result<Directory> {
    let keys = keys.read()?;
    let directory = match s3_url(folder) {
        Some(url) => Directory::open_s3(url, &waiting_config(output)?),
        None => Directory::open(folder),
    };
    Ok(directory.map_err(directory_failure)?.with_keys(keys))
}

/// Opens a directory for adding backups, once no other process does.
pub(super) async fn wait_for_writer(
    folder: &Path,
    keys: &KeyFile,
    output: Output,
) -> anyhow::Result<Directory> {
    let keys = keys.read()?;
    let began = rt::now();
    let mut has_waited = false;
    loop {
        let (opened, pause) = match s3_url(folder) {
            Some(url) => (Directory::open_or_create_s3(url, &waiting_config(output)?), LEASE_POLL),
            None => (Directory::open_or_create(folder), LOCK_POLL),
        };
        match opened {
            Err(DirectoryError::Locked(_)) if rt::now() < began + WAIT_MAX => {}
            Err(DirectoryError::Leased(_)) if rt::now() < began + LEASE_WAIT_MAX => {}
            opened => return Ok(opened.map_err(directory_failure)?.with_keys(keys)),
        }

        if !std::mem::replace(&mut has_waited, true) {
            output.hint(format!("waiting for the other backup in {}", folder.display()));
        }
        rt::sleep(pause).await;
    }
}

/// Opens or creates the local directory of a plan.
pub(super) fn open_plan(folder: &Path, keys: &KeyFile) -> anyhow::Result<Directory> {
    if s3_url(folder).is_some() {
        return Err(failure("a plan can't be in an S3 bucket", "name a local directory"));
    }
    Ok(Directory::open_or_create(folder).map_err(directory_failure)?.with_keys(keys.read()?))
}

pub(super) fn s3_url(folder: &Path) -> Option<&str> {
    folder
        .to_str()
        .filter(|text| text.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("s3")))
}

fn waiting_config(output: Output) -> anyhow::Result<S3Config> {
    let mut config = s3_config(|name| env::var(name).ok())?;
    config.rate_limit_waiter = Some(output.rate_limit_waiter());
    config.on_retry = Some(Arc::new(move |message: &str| output.warn(message)));
    Ok(config)
}

/// There is no default endpoint, so that a backup never goes to a server that the operator has not named.
fn s3_config(variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<S3Config> {
    let first =
        |names: &[&str]| names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()));
    let Some(endpoint) = first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) else {
        return Err(failure(
            "an s3:// URL needs an endpoint, and there is no default",
            "set AWS_ENDPOINT_URL to the http:// or https:// URL of the S3 server",
        ));
    };
    let Some((id, secret)) = first(&["AWS_ACCESS_KEY_ID"]).zip(first(&["AWS_SECRET_ACCESS_KEY"])) else {
        return Err(failure(
            "an s3:// URL needs an access key",
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles and instance roles are not used",
        ));
    };
    let mut config = S3Config::new(endpoint, id, secret);
    config.region = first(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or(config.region);
    config.session_token = first(&["AWS_SESSION_TOKEN"]);
    config.ca_bundle = first(&["AWS_CA_BUNDLE"]).map(Into::into);
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::advice;

    fn config(variables: &[(&str, &str)]) -> anyhow::Result<S3Config> {
        s3_config(|name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn the_endpoint_and_the_key_have_no_default_and_the_endpoint_of_s3_wins() {
        let key = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let endpoints = [("AWS_ENDPOINT_URL", "general"), ("AWS_ENDPOINT_URL_S3", "specific")];
        let without_endpoint = config(&[key[0], key[1], ("AWS_ENDPOINT_URL", "")]).unwrap_err();
        assert!(advice(&without_endpoint).unwrap().contains("AWS_ENDPOINT_URL"));
        assert!(advice(&config(&endpoints).unwrap_err()).unwrap().contains("AWS_ACCESS_KEY_ID"));
        assert_eq!(config(&[key, endpoints].concat()).unwrap().endpoint, "specific");
    }
}
