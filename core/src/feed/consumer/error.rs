//! The failure of a delivery, and what it says about its changes.

/// A [`Consumer`](super::Consumer) has not accepted a batch of changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct DeliveryError {
    /// Decides how the batch is retried.
    pub cause: DeliveryCause,
    /// Becomes the feed's [last error](crate::feed::FeedStatus::last_error).
    pub message: String,
}

/// Why a delivery has failed, as far as the consumer can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeliveryCause {
    /// The receiver takes no changes at present. The batch stays whole, and no key backs off. The consumer **must** pace
    /// the retries in [`Consumer::prepare`](super::Consumer::prepare), or they come every second.
    Unavailable,
    /// The receiver refuses some change of the batch, which is halved at once.
    Rejected,
    /// As `Unknown`, and new batches become smaller.
    TimedOut,
    /// The batch is sent again unchanged, and is halved after its third failure.
    Unknown,
}

impl DeliveryError {
    /// Returns an error with this cause.
    pub fn new(cause: DeliveryCause, message: impl Into<String>) -> Self {
        Self { cause, message: message.into() }
    }
}

impl From<String> for DeliveryError {
    fn from(message: String) -> Self {
        Self::new(DeliveryCause::Unknown, message)
    }
}
