//! Command errors: an error chain, a kind that determines the exit code, and optional advice for the user.

use rondel_client::ErrorCode;
use serde::{Deserialize, Serialize};
use std::{error::Error, fmt};

/// The category of a failure, reported as the exit code and as `code` in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Anything else.
    #[default]
    Failed,
    /// The command line is invalid.
    Usage,
    /// The object has siblings, but a single value was requested.
    SeveralValues,
    /// The named key or resource does not exist.
    NotFound,
    /// No server responds, or too few nodes are up. A retry may succeed.
    Unavailable,
    /// A key of a consistent bucket is not as the command requires, another process holds a lock, or a node is still needed.
    Conflict,
    /// A change feed has expired, so its consumer may have missed changes.
    Expired,
    /// The user interrupted the command.
    Interrupted,
}

impl Kind {
    /// Returns the process's exit code.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::SeveralValues => 3,
            Self::NotFound => 4,
            Self::Unavailable => 5,
            Self::Conflict => 6,
            Self::Expired => 7,
            // The shell convention for SIGINT.
            Self::Interrupted => 130,
        }
    }
}

/// The failure of a child process, which has reported it itself. This process exits with the same code and prints nothing.
#[derive(Debug, thiserror::Error)]
#[error("the command exited with code {0}")]
pub(crate) struct ChildExit(pub(crate) u8);

/// An error with a kind and advice. It displays as the error that it wraps.
#[derive(Debug)]
struct AdvisedError {
    kind: Kind,
    advice: String,
    cause: anyhow::Error,
    /// The Protocol Buffers address of a node that has answered that it can't serve the request now.
    refused_by: Option<String>,
    /// The code of a server's refusal.
    code: Option<ErrorCode>,
}

impl fmt::Display for AdvisedError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(out)
    }
}

impl Error for AdvisedError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause.source()
    }
}

/// Adds advice to a result's error.
pub(crate) trait Advise<T> {
    /// Attaches advice to the error, which keeps its kind.
    fn advise(self, advice: impl FnOnce() -> String) -> anyhow::Result<T>;
}

impl<T, E: Into<anyhow::Error>> Advise<T> for Result<T, E> {
    fn advise(self, advice: impl FnOnce() -> String) -> anyhow::Result<T> {
        self.map_err(|error| with_advice(error.into(), advice()))
    }
}

/// Adds advice to an error, which keeps its message and kind.
pub(crate) fn with_advice(cause: anyhow::Error, advice: String) -> anyhow::Error {
    let refused_by = refused_by(&cause).map(str::to_owned);
    AdvisedError { kind: kind(&cause), advice, code: error_code(&cause), cause, refused_by }.into()
}

/// An error made of a message and advice.
pub(crate) fn failure(message: impl fmt::Display, advice: impl Into<String>) -> anyhow::Error {
    failure_of(Kind::Failed, message, advice)
}

/// Like `failure`, with a specific kind.
pub(crate) fn failure_of(kind: Kind, message: impl fmt::Display, advice: impl Into<String>) -> anyhow::Error {
    let cause = anyhow::Error::msg(message.to_string());
    AdvisedError { kind, advice: advice.into(), cause, refused_by: None, code: None }.into()
}

/// The failure of a request that the node at `host` can't serve now.
pub(crate) fn unavailable_at(host: String, message: String, advice: impl Into<String>) -> anyhow::Error {
    let cause = anyhow::Error::msg(message);
    AdvisedError { kind: Kind::Unavailable, advice: advice.into(), cause, refused_by: Some(host), code: None }
        .into()
}

/// Like [`failure_of`], for the error of a request.
pub(crate) fn failed_request(
    kind: Kind,
    code: Option<ErrorCode>,
    message: String,
    advice: &str,
) -> anyhow::Error {
    let cause = anyhow::Error::msg(message);
    AdvisedError { kind, advice: advice.into(), cause, refused_by: None, code }.into()
}

/// Returns the code of an error from [`failed_request`].
pub(crate) fn error_code(error: &anyhow::Error) -> Option<ErrorCode> {
    advised(error)?.code
}

/// Returns the host of an error from [`unavailable_at`].
pub(crate) fn refused_by(error: &anyhow::Error) -> Option<&str> {
    advised(error)?.refused_by.as_deref()
}

/// Returns the kind recorded anywhere in an error's chain.
pub(crate) fn kind(error: &anyhow::Error) -> Kind {
    advised(error).map_or(Kind::Failed, |advised| advised.kind)
}

/// Returns the advice recorded anywhere in an error's chain.
pub(crate) fn advice(error: &anyhow::Error) -> Option<&str> {
    Some(&advised(error)?.advice)
}

fn advised(error: &anyhow::Error) -> Option<&AdvisedError> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn advice_is_found_under_context_and_the_chain_reads_as_before() {
        let io = std::io::Error::other("disk on fire");
        let error = Err::<(), _>(io)
            .context("cannot write")
            .advise(|| "use another disk".into())
            .context("import failed")
            .unwrap_err();
        assert_eq!(format!("{error:#}"), "import failed: cannot write: disk on fire");
        assert_eq!((advice(&error), kind(&error)), (Some("use another disk"), Kind::Failed));
    }

    #[test]
    fn a_kind_is_kept_whatever_is_said_on_top() {
        let unanswered = || Err::<(), _>(failure_of(Kind::Unavailable, "no answer", "look at the node"));
        let advised = unanswered().context("cannot read").advise(|| "try later".into()).unwrap_err();
        assert_eq!((advice(&advised), kind(&advised)), (Some("try later"), Kind::Unavailable));
    }

    #[test]
    fn an_error_without_advice_has_none() {
        assert_eq!(advice(&anyhow::anyhow!("no")), None);
    }

    #[test]
    fn each_kind_has_an_exit_code_and_a_word_of_its_own() {
        let kinds = [
            Kind::Failed,
            Kind::Usage,
            Kind::SeveralValues,
            Kind::NotFound,
            Kind::Unavailable,
            Kind::Conflict,
            Kind::Interrupted,
        ];
        assert_eq!(kinds.map(Kind::exit_code), [1, 2, 3, 4, 5, 6, 130]);
        assert_eq!(
            serde_json::to_string(&kinds).unwrap(),
            r#"["failed","usage","several_values","not_found","unavailable","conflict","interrupted"]"#
        );
    }
}
