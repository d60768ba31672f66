//! The admin client as commands use it: configured from the environment, and with advice on its errors.

use crate::{
    credentials,
    failure::{Advise, with_advice},
};
use anyhow::Context;
use rondel_admin::client::{AdminClient, AdminError, Answer, TIMEOUT_DEFAULT};
use serde::{Serialize, de::DeserializeOwned};
use std::{env, ffi::OsStr, time::Duration};

/// The environment variable that sets the timeout of an ordinary request, in seconds.
const TIMEOUT_VARIABLE: &str = "RONDEL_ADMIN_TIMEOUT_S";

/// Returns a client with the credentials and the timeout that the environment gives.
///
/// # Errors
/// A certificate file can't be used, or [`TIMEOUT_VARIABLE`] is not a positive whole number.
pub(crate) fn from_environment() -> anyhow::Result<AdminClient> {
    Ok(credentials::admin_client(true)?.with_timeout(timeout()?).with_warning_handler(print_warning))
}

fn print_warning(warning: &str) {
    let words: Vec<_> = env::args_os().collect();
    crate::output::Output::new(crate::args::format_of(&words)).warn(warning);
}

/// As [`from_environment`], for routes that need no login.
pub(crate) fn without_password() -> anyhow::Result<AdminClient> {
    Ok(credentials::admin_client(false)?.with_timeout(timeout()?))
}

/// Returns the timeout of an ordinary request.
pub(crate) fn timeout() -> anyhow::Result<Duration> {
    parse_timeout(&env::var_os(TIMEOUT_VARIABLE).unwrap_or_default())
}

/// Converts an error of the client, and adds the advice that the user can act on.
pub(crate) fn explain(error: AdminError) -> anyhow::Error {
    let advice = match &error {
        AdminError::Tls { .. } => credentials::tls_advice(),
        AdminError::UnexpectedBody { address, .. } => {
            format!("check that {address} is the admin listener of a node")
        }
        _ => return error.into(),
    };
    with_advice(error.into(), advice)
}

/// As [`Answer::json`], with advice.
pub(crate) fn decode<T: DeserializeOwned>(answer: &Answer, address: &str, path: &str) -> anyhow::Result<T> {
    answer.json(address, path).map_err(explain)
}

/// As [`AdminClient::get`].
pub(crate) async fn get(address: &str, path: &str) -> anyhow::Result<Answer> {
    from_environment()?.get(address, path).await.map_err(explain)
}

/// As [`AdminClient::get`], with another timeout.
pub(crate) async fn get_within(address: &str, path: &str, timeout: Duration) -> anyhow::Result<Answer> {
    from_environment()?.with_timeout(timeout).get(address, path).await.map_err(explain)
}

/// As [`AdminClient::post`].
pub(crate) async fn post(address: &str, path: &str, body: &impl Serialize) -> anyhow::Result<Answer> {
    from_environment()?.post(address, path, body).await.map_err(explain)
}

/// As [`AdminClient::post_with_token`], for the supervisor of `rondel dev`, which has neither TLS nor users.
pub(crate) async fn post_json(
    address: &str,
    path: &str,
    token: &str,
    body: &impl Serialize,
) -> anyhow::Result<Answer> {
    AdminClient::default().post_with_token(address, path, token, body).await.map_err(explain)
}

fn parse_timeout(text: &OsStr) -> anyhow::Result<Duration> {
    if text.is_empty() {
        return Ok(TIMEOUT_DEFAULT);
    }
    let seconds = text.to_str().and_then(|text| text.parse::<u64>().ok()).filter(|seconds| *seconds > 0);
    seconds
        .map(Duration::from_secs)
        .with_context(|| format!("{TIMEOUT_VARIABLE} is `{}`, which is not a valid timeout", text.display()))
        .advise(|| "give a whole number of seconds, at least 1, or unset the variable".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_variable_is_empty_or_a_positive_number_of_seconds() {
        assert_eq!(parse_timeout("".as_ref()).unwrap(), Duration::from_secs(10));
        assert_eq!(parse_timeout("45".as_ref()).unwrap(), Duration::from_secs(45));
        for wrong in ["soon", "0", "-1", "1.5", "10s"] {
            let message = parse_timeout(wrong.as_ref()).unwrap_err().to_string();
            assert!(message.contains(&format!("RONDEL_ADMIN_TIMEOUT_S is `{wrong}`")), "{message}");
        }
    }

    #[test]
    fn a_body_from_another_program_is_reported_with_advice() {
        let answer = Answer { status: hyper::StatusCode::OK, body: "<html>".into() };
        let error = decode::<u64>(&answer, "host:1", "/health").unwrap_err();
        assert_eq!(
            error.to_string(),
            "http://host:1/health answers 200 OK with a body that is not from a node"
        );
        assert_eq!(crate::failure::advice(&error), Some("check that host:1 is the admin listener of a node"));
    }
}
