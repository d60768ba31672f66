//! Client credentials. They come from the environment, which other users of the machine cannot read.

use crate::failure::Advise;
use anyhow::{Context, ensure};
use rondel_admin::client::AdminClient;
use rondel_client::Login;
use std::{env, path::PathBuf};

/// The user's name.
const USER: &str = "RONDEL_USER";
/// The password, or the file that contains it.
const PASSWORD: &str = "RONDEL_PASSWORD";
const PASSWORD_FILE: &str = "RONDEL_PASSWORD_FILE";
/// The CA certificates with which servers are verified.
const CA: &str = "RONDEL_CA";
/// The user's certificate and key, in place of a password.
const CERTIFICATE: &str = "RONDEL_CERTIFICATE";

/// The credentials found in the environment.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: String,
    pub(crate) certificate: Option<Vec<u8>>,
    /// The CA certificates. Without them, TLS is not used.
    pub(crate) authorities: Option<Vec<u8>>,
}

/// Returns an admin client with the user's credentials.
///
/// # Errors
/// A file can't be read, or has no usable certificates.
pub(crate) fn admin_client() -> anyhow::Result<AdminClient> {
    let Credentials { user, password, certificate, authorities } =
        read().advise(|| "name a file that this user can read, or unset the variable".into())?;
    let Some(authorities) = authorities else { return Ok(AdminClient::default()) };
    let client = AdminClient::with_tls(&authorities, certificate.as_deref())
        .with_context(|| format!("the certificates can't be used ({CA}, {CERTIFICATE})"))
        .advise(files)?;
    Ok(match user {
        Some(user) => client.with_password(&user, &password),
        None => client,
    })
}

/// Returns the advice for a failed TLS handshake.
pub(crate) fn tls_advice() -> String {
    format!("check that {CA} names this cluster's CA certificates: `rondel security ca` prints them")
}

/// Reads the credentials from the environment.
///
/// # Errors
/// A file can't be read.
pub(crate) fn read() -> anyhow::Result<Credentials> {
    let said = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let file = |name: &str| {
        let path = said(name).map(PathBuf::from);
        let read = |path: PathBuf| {
            std::fs::read(&path).with_context(|| format!("cannot read {} ({name})", path.display()))
        };
        path.map(read).transpose()
    };
    let password = match (said(PASSWORD), said(PASSWORD_FILE)) {
        (None, Some(path)) => {
            let text = rondel_import::read_text(&PathBuf::from(&path));
            let text = text.with_context(|| format!("cannot read {path} ({PASSWORD_FILE})"))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        (password, _) => password.unwrap_or_default(),
    };
    Ok(Credentials { user: said(USER), password, certificate: file(CERTIFICATE)?, authorities: file(CA)? })
}

/// Returns the credentials for Protocol Buffers servers, or `None` if the environment names no user.
///
/// # Errors
/// A file can't be read, or something is missing.
pub(crate) fn login() -> anyhow::Result<Option<Login>> {
    let Credentials { user: Some(user), password, certificate, authorities } = read()? else {
        return Ok(None);
    };
    ensure_authorities(authorities.is_some())?;
    let authorities = authorities.unwrap_or_default();
    let login = match certificate {
        Some(certificate) => Login::by_certificate(user, &certificate, &authorities),
        None => Login::by_password(user, password, &authorities),
    };
    login.map(Some).context("the certificates can't be used").advise(files)
}

fn files() -> String {
    format!(
        "{CA} names the file that `rondel security ca` printed, {CERTIFICATE} that of `rondel security certificate`"
    )
}

fn ensure_authorities(is_there: bool) -> anyhow::Result<()> {
    let check = || {
        ensure!(
            is_there,
            "{USER} is set, but {CA} is not: the server cannot be verified before the password is sent"
        );
        Ok(())
    };
    check().advise(|| format!("write what `rondel security ca` prints into a file, and name it in {CA}"))
}
