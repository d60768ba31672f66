//! Errors of feed requests.

use bytes::Bytes;

/// Why a feed request failed. No error loses a change, but [`FeedError::Expired`] reports that some may be lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// No feed has this name.
    #[error("there is no feed `{}`", .0.escape_debug())]
    NotFound(String),
    /// The feed with this name has another definition.
    #[error("the feed `{0}` exists with another definition: delete it, or choose another name")]
    Conflict(String),
    /// The consumer may have missed changes, and must rebuild what it derives from the feed.
    #[error(
        "the feed `{name}` has expired, because {reason}: delete it, create it from the start, and rebuild what it feeds"
    )]
    Expired {
        /// The feed's name.
        name: String,
        /// What made it expire.
        reason: String,
    },
    /// The request is malformed, exceeds a limit, or needs a newer release on a member.
    #[error("{0}")]
    Invalid(String),
    /// Too few nodes responded. A retry is safe.
    #[error("the feed is unavailable: {0}")]
    Unavailable(String),
    /// This program can't decode a key's value. The change stays pending.
    #[error("the value of `{}` does not decode: {reason}", key.escape_ascii())]
    Undecodable {
        /// The key.
        key: Bytes,
        /// The decoder's error.
        reason: String,
    },
}
