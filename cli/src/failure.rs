//! How a command fails: an error chain, with a kind for programs, and with advice where there is something that the user can
//! do.

use serde::{Deserialize, Serialize};
use std::{error::Error, fmt};

/// What kind of failure it is. Scripts tell them by the exit code, programs by the word in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Anything else.
    #[default]
    Failed,
    /// The command line can't be understood.
    Usage,
    /// An object has several values where one was asked for.
    SeveralValues,
    /// There is nothing under this name.
    NotFound,
    /// Nobody answers, or too few nodes are up for it: the same may succeed later.
    Unavailable,
    /// The user has ended it.
    Interrupted,
}

impl Kind {
    /// How the process ends.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::SeveralValues => 3,
            Self::NotFound => 4,
            Self::Unavailable => 5,
            // As shells tell the end by Ctrl-C.
            Self::Interrupted => 130,
        }
    }
}

/// An error with its kind, and the next step for whoever reads it. It displays as the error that it wraps.
#[derive(Debug)]
struct Advised {
    kind: Kind,
    advice: String,
    cause: anyhow::Error,
}

impl fmt::Display for Advised {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(out)
    }
}

impl Error for Advised {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause.source()
    }
}

/// Adds to a result's error what helps its reader.
pub(crate) trait Advise<T> {
    /// Says what to do about the error. Its kind stays.
    fn advise(self, advice: impl FnOnce() -> String) -> anyhow::Result<T>;
}

impl<T, E: Into<anyhow::Error>> Advise<T> for Result<T, E> {
    fn advise(self, advice: impl FnOnce() -> String) -> anyhow::Result<T> {
        self.map_err(|error| with_advice(error.into(), advice()))
    }
}

/// Adds advice to an error, which keeps its message and kind.
pub(crate) fn with_advice(cause: anyhow::Error, advice: String) -> anyhow::Error {
    Advised { kind: kind(&cause), advice, cause }.into()
}

/// An error made of a message and advice.
pub(crate) fn failure(message: impl fmt::Display, advice: impl Into<String>) -> anyhow::Error {
    failure_of(Kind::Failed, message, advice)
}

/// The same, of a kind.
pub(crate) fn failure_of(kind: Kind, message: impl fmt::Display, advice: impl Into<String>) -> anyhow::Error {
    Advised { kind, advice: advice.into(), cause: anyhow::Error::msg(message.to_string()) }.into()
}

/// The kind of an error, at whatever depth it was said.
pub(crate) fn kind(error: &anyhow::Error) -> Kind {
    advised(error).map_or(Kind::Failed, |advised| advised.kind)
}

/// The advice that came with an error, at whatever depth.
pub(crate) fn advice(error: &anyhow::Error) -> Option<&str> {
    Some(&advised(error)?.advice)
}

fn advised(error: &anyhow::Error) -> Option<&Advised> {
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
            Kind::Interrupted,
        ];
        assert_eq!(kinds.map(Kind::exit_code), [1, 2, 3, 4, 5, 130]);
        assert_eq!(
            serde_json::to_string(&kinds).unwrap(),
            r#"["failed","usage","several_values","not_found","unavailable","interrupted"]"#
        );
    }
}
