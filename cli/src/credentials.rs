//! Client credentials. They come from the environment or a profile, which other users of the machine cannot read.

use crate::{
    failure::Advise,
    profiles::{Profile, ProfileFile},
    targets::Addresses,
};
use anyhow::{Context, ensure};
use rondel_admin::client::AdminClient;
use rondel_client::Login;
use std::{env, path::PathBuf, sync::OnceLock};

/// The user's name.
const USER: &str = "RONDEL_USER";
/// The password, or the file that contains it.
const PASSWORD: &str = "RONDEL_PASSWORD";
const PASSWORD_FILE: &str = "RONDEL_PASSWORD_FILE";
/// The CA certificates with which servers are verified.
const CA: &str = "RONDEL_CA";
/// The user's certificate and key, in place of a password.
const CERTIFICATE: &str = "RONDEL_CERTIFICATE";

/// The profile whose addresses this process uses. Unset if the addresses come from elsewhere.
static SELECTED: OnceLock<Option<SelectedProfile>> = OnceLock::new();

struct SelectedProfile {
    name: String,
    profile: Profile,
    is_from_flag: bool,
}

/// Credentials as the environment or a profile gives them.
#[derive(Default)]
pub(crate) struct CredentialSettings {
    pub(crate) user: Option<String>,
    password: Option<String>,
    password_file: Option<PathBuf>,
    certificate: Option<PathBuf>,
    pub(crate) ca: Option<PathBuf>,
}

/// Credentials with the contents of their files.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: String,
    pub(crate) certificate: Option<Vec<u8>>,
    /// The CA certificates. Without them, TLS is not used.
    pub(crate) authorities: Option<Vec<u8>>,
}

/// Returns an admin client with the user's certificates and, if `sends_password`, the password.
///
/// # Errors
/// A file can't be read, or has no usable certificates.
pub(crate) fn admin_client(sends_password: bool) -> anyhow::Result<AdminClient> {
    let Credentials { user, password, certificate, authorities } =
        read().advise(|| "name a file that this user can read, or unset the variable".into())?;
    let Some(authorities) = authorities else { return Ok(AdminClient::default()) };
    let client = AdminClient::with_tls(&authorities, certificate.as_deref())
        .with_context(|| format!("the certificates can't be used ({CA}, {CERTIFICATE})"))
        .advise(files)?;
    Ok(match user.filter(|_| sends_password) {
        Some(user) => client.with_password(&user, &password),
        None => client,
    })
}

/// Returns the advice for a failed TLS handshake.
pub(crate) fn tls_advice() -> String {
    format!("check that {CA} names this cluster's CA certificates: `rondel security ca` prints them")
}

/// Selects the profile `name`, or the default profile, and returns its addresses. From then on its credentials apply,
/// so the caller must connect to no other cluster. `is_from_flag` puts them before those of the environment.
///
/// The first selection lasts for the process, even if the profile file changes.
///
/// # Errors
/// The file can't be read, or has no such profile.
pub(crate) fn select_profile(name: Option<String>, is_from_flag: bool) -> anyhow::Result<Option<Addresses>> {
    if SELECTED.get().is_none() {
        let file = ProfileFile::of_user()?;
        let mut selected = None;
        if let Some(name) = name.or_else(|| file.default.clone()) {
            let profile = file.get(&name)?.clone();
            ensure!(profile.addresses() != Addresses::default(), "the profile `{name}` has no URL");
            selected = Some(SelectedProfile { name, profile, is_from_flag });
        }
        SELECTED.get_or_init(|| selected);
    }
    Ok(SELECTED.get().and_then(Option::as_ref).map(|selected| selected.profile.addresses()))
}

/// Returns the name of the profile that [`select_profile`] has selected.
pub(crate) fn profile_name() -> Option<&'static str> {
    Some(SELECTED.get()?.as_ref()?.name.as_str())
}

/// Returns the credentials in effect, without reading any file.
pub(crate) fn settings() -> CredentialSettings {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let environment = CredentialSettings {
        user: variable(USER),
        password: variable(PASSWORD),
        password_file: variable(PASSWORD_FILE).map(PathBuf::from),
        certificate: variable(CERTIFICATE).map(PathBuf::from),
        ca: variable(CA).map(PathBuf::from),
    };
    let Some(Some(selected)) = SELECTED.get() else { return environment };

    let Profile { user, password, certificate, ca, .. } = selected.profile.clone();
    let profile = CredentialSettings { user, password, password_file: None, certificate, ca };
    if selected.is_from_flag { profile.or(environment) } else { environment.or(profile) }
}

impl CredentialSettings {
    /// Fills the gaps from `fallback`. A password or certificate never passes from one user to another.
    fn or(self, fallback: Self) -> Self {
        let has_secret =
            self.password.is_some() || self.password_file.is_some() || self.certificate.is_some();
        let is_other_user = self.user.is_some() && fallback.user.is_some() && self.user != fallback.user;
        let user = self.user.clone().or_else(|| fallback.user.clone());
        let ca = self.ca.clone().or_else(|| fallback.ca.clone());

        let secret = if has_secret || is_other_user { self } else { fallback };
        Self { user, ca, ..secret }
    }
}

/// Reads the credentials in effect.
///
/// # Errors
/// A file can't be read.
fn read() -> anyhow::Result<Credentials> {
    let CredentialSettings { user, password, password_file, certificate, ca } = settings();
    let file = |path: Option<PathBuf>, variable: &str| {
        let read = |path: PathBuf| {
            let origin = if env::var_os(variable).is_some_and(|set| set == path) {
                variable
            } else {
                "named by the profile"
            };
            std::fs::read(&path).with_context(|| format!("cannot read {} ({origin})", path.display()))
        };
        path.map(read).transpose()
    };
    let password = match (password, password_file) {
        (None, Some(path)) => {
            let text = rondel_import::read_text(&path);
            let text = text.with_context(|| format!("cannot read {} ({PASSWORD_FILE})", path.display()))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        (password, _) => password.unwrap_or_default(),
    };
    Ok(Credentials {
        user,
        password,
        certificate: file(certificate, CERTIFICATE)?,
        authorities: file(ca, CA)?,
    })
}

/// Returns the credentials for Protocol Buffers servers, or `None` if no user is named.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn login_of(user: Option<&str>, password: Option<&str>) -> CredentialSettings {
        CredentialSettings {
            user: user.map(Into::into),
            password: password.map(Into::into),
            ..Default::default()
        }
    }

    #[test]
    fn a_password_fills_a_gap_only_for_its_own_user() {
        for (user, password, expected) in [
            (None, None, ("ann", Some("stored"))),
            (Some("ann"), None, ("ann", Some("stored"))),
            (None, Some("given"), ("ann", Some("given"))),
            (Some("bob"), None, ("bob", None)),
        ] {
            let merged = login_of(user, password).or(login_of(Some("ann"), Some("stored")));
            assert_eq!((merged.user.as_deref().unwrap(), merged.password.as_deref()), expected);
        }
    }
}
