//! The errors of register requests, and their encoding between nodes.

use crate::{
    origin::AbandonedError,
    reply::{Failure, FailureCode},
    request::RequestError,
    vnode::schema::values::NotUpgradedError,
};
use bytes::Bytes;

/// Marks a lost majority in a failure's text. It is a wire format, and must not change.
pub const LOST_MAJORITY: &str = "lost_majority";

/// The detail of the refusal that stands for [`RegisterError::Locked`]. No reason equals it, since it is not UTF-8.
const LOCKED: &[u8] = b"\xfflocked";
/// The detail of the refusal of an attempt that a later one has fenced.
const FENCED: &[u8] = b"\xfffenced";
/// Precedes the text of [`RegisterError::NotUpgraded`]. Earlier releases take that failure for a missing majority.
const NOT_UPGRADED: u8 = 0xff;

/// Why a register request failed. Except after [`RegisterError::Unknown`], the request has had no effect and never
/// will.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The register does not hold the expected value.
    #[error("the register does not hold the expected value")]
    Conflict,
    /// The operation refused, or the stored value can't be decoded.
    #[error("{0}")]
    Refused(String),
    /// No majority of the key's replicas responded in time.
    #[error("no majority of the key's replicas responded; nothing was changed")]
    Unavailable,
    /// Half or more of the replicas are permanently lost. See
    /// `Operator::accept_register_loss`.
    #[error(
        "{LOST_MAJORITY}: partition {partition} has lost most replicas of its consistent keys, which stay unavailable \
         until an operator accepts the loss"
    )]
    LostMajority {
        /// The partition's index.
        partition: u16,
    },
    /// The cluster could not enable registers, for this reason.
    #[error("{0}")]
    NotEnabled(String),
    /// The request is invalid, or a node refused it before it began.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The write may have taken effect, or may still do so. Read the register to find out.
    #[error("the outcome of the write is unknown: read the key before trying again")]
    Unknown,
    /// A transaction has held the key for 10 s, or until the request's timeout.
    #[error("a transaction has locked the key; nothing was changed")]
    Locked,
    /// The request needs a type, or a shape of it, that not all members have yet. Try again after the rolling upgrade.
    #[error("{0}")]
    NotUpgraded(String),
}

impl RegisterError {
    /// Whether the request certainly has had no effect and never will.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        *self != Self::Unknown
    }

    /// Converts the error for callers that report those of other requests. A missing majority becomes a timeout.
    // Not a `From`: a second impl would break type inference in programs that use `?` with `RequestError`.
    #[must_use]
    pub fn into_request_error(self) -> RequestError {
        match self {
            Self::Request(error) => error,
            Self::Unknown => RequestError::Unknown,
            Self::Unavailable => RequestError::Timeout { need: 1, have: 0 },
            Self::LostMajority { partition } => RequestError::Uncovered {
                partition,
                failure: Failure::because(FailureCode::NotServing, self),
            },
            Self::Locked => RequestError::NotServing(self.to_string()),
            Self::NotEnabled(why) | Self::NotUpgraded(why) => RequestError::NotServing(why),
            Self::Conflict | Self::Refused(_) => RequestError::Refused(self.to_string()),
        }
    }

    #[doc(hidden)]
    pub fn not_upgraded(cause: &NotUpgradedError) -> Self {
        Self::NotUpgraded(cause.to_string())
    }

    #[doc(hidden)]
    pub fn abandoned(cause: AbandonedError) -> Self {
        RequestError::NotServing(cause.to_string()).into()
    }

    /// Encodes a coordinator's error for the node that has forwarded the request.
    #[doc(hidden)]
    pub fn into_failure(self) -> Failure {
        match self {
            Self::Unknown => Failure::new(FailureCode::Unknown),
            Self::Unavailable => Failure::new(FailureCode::NotReady),
            Self::LostMajority { partition } => Failure {
                code: FailureCode::Corrupt,
                detail: Bytes::copy_from_slice(&partition.to_le_bytes()),
            },
            Self::Request(error @ (RequestError::Overloaded | RequestError::NoRoom)) => error.into_failure(),
            Self::Request(RequestError::NotServing(why)) => Failure::because(FailureCode::NotServing, why),
            Self::Locked => Failure { code: FailureCode::Refused, detail: Bytes::from_static(LOCKED) },
            Self::NotUpgraded(why) => Failure {
                code: FailureCode::NotReady,
                detail: [&[NOT_UPGRADED], why.as_bytes()].concat().into(),
            },
            refused => Failure::because(FailureCode::Refused, refused),
        }
    }

    /// Decodes the failure of a forwarded request.
    #[doc(hidden)]
    pub fn of(failure: Failure) -> Self {
        match (failure.code, failure.detail.as_ref()) {
            (code, _) if is_ambiguous(code) => Self::Unknown,
            (FailureCode::Corrupt, &[low, high]) => {
                Self::LostMajority { partition: u16::from_le_bytes([low, high]) }
            }
            (FailureCode::Refused, LOCKED) => Self::Locked,
            (FailureCode::Refused, FENCED) => Self::abandoned(AbandonedError::Fenced),
            (FailureCode::Refused, why) => Self::Refused(String::from_utf8_lossy(why).into_owned()),
            (FailureCode::NotReady, [NOT_UPGRADED, why @ ..]) => {
                Self::NotUpgraded(String::from_utf8_lossy(why).into())
            }
            (FailureCode::Overloaded, _) => RequestError::Overloaded.into(),
            (FailureCode::NoRoom, _) => RequestError::NoRoom.into(),
            _ => Self::Unavailable,
        }
    }
}

/// Returns the refusal of an attempt that a later one has fenced. No other coordinator would run it either.
pub(super) fn fenced() -> Failure {
    Failure { code: FailureCode::Refused, detail: Bytes::from_static(FENCED) }
}

/// Whether a node may have acted on a request despite this failure.
pub(super) fn is_ambiguous(code: FailureCode) -> bool {
    code.leaves_unknown() || code == FailureCode::Expired
}
