//! The errors of requests to tables.

use crate::{
    KeyError,
    model::{DecodeError, EncodedItem, Item},
};
use rondel_core::{register::RegisterError, request::RequestError, transaction::TransactionError};

/// The reason of a register's refusal too, since nodes of release 0.1.6 know no reply for it.
pub(crate) const RETRY_IN_DOUBT: &str = "an earlier attempt of this request may have updated the item, which changes too often \
    to remember it; this attempt has changed nothing";

/// Why a request to a table failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// The cluster has not [enabled](crate::TableStore::enable) tables.
    #[error("DynamoDB's API is not enabled in this cluster: run `rondel dynamodb enable`")]
    NotEnabled,
    /// No table has this name, or another table has taken it.
    #[error("the table `{0}` does not exist")]
    NoSuchTable(String),
    /// A table has this name already.
    #[error("the table `{0}` exists already")]
    TableExists(String),
    /// The table has deletion protection.
    #[error("the table `{0}` is protected against deletion")]
    Protected(String),
    /// A key attribute is missing or invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The request can't apply to this table or item. The text is that of DynamoDB's `ValidationException`.
    #[error("{0}")]
    Invalid(String),
    /// A change would take a table's definition past a limit.
    #[error("{0}")]
    LimitExceeded(&'static str),
    /// The write's condition does not hold. This is the stored item, if the write has asked for items.
    #[error("the conditional request failed")]
    ConditionFailed(Option<Item>),
    /// Nothing was changed, and a retry after a pause can succeed.
    #[error("{0}")]
    Throttled(&'static str),
    /// A retry has not run, because an earlier attempt may have applied its update, which would then count twice.
    #[error("{RETRY_IN_DOUBT}")]
    RetryInDoubt,
    /// A transaction was cancelled. Each of its writes has an entry.
    #[error("the transaction was cancelled")]
    Cancelled(Vec<Option<CancellationReason>>),
    /// The stream no longer has the records at this position.
    #[error("the records at this position are older than 24 hours, and were removed")]
    Trimmed,
    /// A stored item can't be read.
    #[error("a stored item does not decode: {0}")]
    Undecodable(#[from] DecodeError),
    /// A request for a register or an index has failed.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// A transaction has failed for another reason than one of its writes.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

/// Why a write has cancelled its transaction.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_enums, reason = "a listener must report each reason")]
pub enum CancellationReason {
    /// As [`TableError::ConditionFailed`].
    ConditionFailed(Option<Item>),
    /// As [`TableError::Invalid`].
    Invalid(String),
    /// As [`TableError::Throttled`].
    Throttled(&'static str),
}

impl TableError {
    pub(crate) const DEFINITION_CHANGING: Self = Self::Throttled("the table's definition keeps changing");

    /// Whether the request certainly has had no effect and never will.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        match self {
            Self::Register(error) => error.nothing_was_done(),
            Self::Transaction(error) => error.nothing_was_done(),
            Self::RetryInDoubt => false,
            _ => true,
        }
    }
}

impl From<RequestError> for TableError {
    fn from(error: RequestError) -> Self {
        Self::Register(error.into())
    }
}

impl From<CancellationReason> for TableError {
    fn from(reason: CancellationReason) -> Self {
        match reason {
            CancellationReason::ConditionFailed(item) => Self::ConditionFailed(item),
            CancellationReason::Invalid(why) => Self::Invalid(why),
            CancellationReason::Throttled(why) => Self::Throttled(why),
        }
    }
}

/// The error of a write, with the items of its failed conditions in their stored form.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
#[non_exhaustive]
pub struct WriteError {
    /// The error, which holds no item.
    pub error: TableError,
    /// The item of a failed condition, or one entry for each write of a cancelled transaction.
    pub items: Vec<Option<EncodedItem>>,
}

impl From<TableError> for WriteError {
    fn from(error: TableError) -> Self {
        Self { error, items: Vec::new() }
    }
}

impl From<WriteError> for TableError {
    fn from(WriteError { mut error, items }: WriteError) -> Self {
        let mut items = items.iter().map(|item| item.as_ref().map(EncodedItem::decode));
        match &mut error {
            Self::ConditionFailed(item) => *item = items.next().flatten(),
            Self::Cancelled(reasons) => {
                for (reason, stored) in reasons.iter_mut().zip(items) {
                    if let Some(CancellationReason::ConditionFailed(item)) = reason {
                        *item = stored;
                    }
                }
            }
            _ => {}
        }
        error
    }
}
