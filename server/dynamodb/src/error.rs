//! Errors with DynamoDB's types, from which an SDK decides whether to retry.
//!
//! Status 500 means that a write may have taken effect. After 503 or a `ThrottlingException`, nothing was changed.

use crate::document::Document;
use rondel_core::{register::RegisterError, request::RequestError, transaction::TransactionError};
use rondel_dynamodb::{
    CancellationReason, KeyError, TableError, WriteError,
    model::{EncodedItem, ExpressionError, ValueError},
};
use serde_json::json;

/// These two end a retried update. DynamoDB has neither, and SDKs retry no unknown exception with status 400.
pub(crate) const ALREADY_APPLIED: &str = "AlreadyAppliedException";
pub(crate) const OUTCOME_UNKNOWN: &str = "OutcomeUnknownException";

const CONDITION_FAILED: &str = "The conditional request failed";
const CONFLICT: &str = "Transaction is ongoing for the item";

/// The response to a request that has failed.
#[derive(Debug, Clone)]
pub(crate) struct ApiError {
    pub(crate) status: u16,
    /// The exception's name, such as `ValidationException`.
    pub(crate) kind: &'static str,
    pub(crate) message: String,
    /// Whether an item or a table changes too fast, which is no failure of the cluster.
    pub(crate) is_rate_limit: bool,
    /// A further member of the response.
    detail: Option<Box<(&'static str, Document)>>,
}

impl ApiError {
    /// Returns an error with status 400.
    pub(crate) fn new(kind: &'static str, message: impl Into<String>) -> Self {
        Self { status: 400, kind, message: message.into(), is_rate_limit: false, detail: None }
    }

    pub(crate) fn validation(message: impl Into<String>) -> Self {
        Self::new("ValidationException", message)
    }

    /// Returns a `ValidationException` that begins with "One or more parameter values were invalid".
    pub(crate) fn invalid_parameter(why: impl AsRef<str>) -> Self {
        Self::validation(format!("One or more parameter values were invalid: {}", why.as_ref()))
    }

    /// Converts the error of a transaction with this many actions.
    pub(crate) fn of_transaction(error: WriteError, actions: usize) -> Self {
        match &error.error {
            // Core does not say which key was held.
            TableError::Transaction(
                TransactionError::Conflict | TransactionError::Register(RegisterError::Locked),
            )
            | TableError::Register(RegisterError::Locked) => {
                Self::cancelled(vec![reason("TransactionConflict", CONFLICT); actions])
            }
            // SDKs do not retry a cancellation, although a pause is all that this one needs.
            TableError::Cancelled(reasons)
                if reasons
                    .iter()
                    .flatten()
                    .all(|reason| matches!(reason, CancellationReason::Throttled(_))) =>
            {
                TableError::Throttled("the transaction's items change too fast; nothing was changed").into()
            }
            _ => error.into(),
        }
    }

    pub(crate) fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn to_document(&self) -> Document {
        let namespace = match self.kind {
            "ValidationException" => "com.amazon.coral.validate",
            "ThrottlingException" => "com.amazon.coral.availability",
            "AccessDeniedException"
            | "IncompleteSignatureException"
            | "InvalidSignatureException"
            | "MissingAuthenticationTokenException"
            | "SerializationException"
            | "UnknownOperationException"
            | "UnrecognizedClientException" => "com.amazon.coral.service",
            _ => "com.amazonaws.dynamodb.v20120810",
        };
        // Typed SDKs read only the spelling that the service model has for the exception.
        let message = match self.kind {
            "IdempotentParameterMismatchException"
            | "TransactionCanceledException"
            | "TransactionInProgressException" => "Message",
            _ => "message",
        };

        let body =
            Document::from(json!({ "__type": format!("{namespace}#{}", self.kind), message: self.message }));
        match self.detail.as_deref() {
            Some((name, member)) => body.with(name, member.clone()),
            None => body,
        }
    }

    fn cancelled(reasons: Vec<(&'static str, Document)>) -> Self {
        let (codes, reasons): (Vec<_>, Vec<_>) = reasons.into_iter().unzip();
        let message = format!(
            "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
            codes.join(", ")
        );
        Self {
            detail: Some(Box::new(("CancellationReasons", Document::from_iter(reasons)))),
            ..Self::new("TransactionCanceledException", message)
        }
    }

    pub(crate) fn internal(message: String) -> Self {
        Self::new("InternalServerError", message).with_status(500)
    }

    pub(crate) fn unavailable(message: impl ToString) -> Self {
        Self::new("ServiceUnavailable", message.to_string()).with_status(503)
    }
}

impl From<TableError> for ApiError {
    fn from(error: TableError) -> Self {
        WriteError::from(error).into()
    }
}

impl From<WriteError> for ApiError {
    fn from(WriteError { error, items, .. }: WriteError) -> Self {
        let item = |index: usize| items.get(index).and_then(Option::as_ref);
        let message = error.to_string();
        match error {
            TableError::NotEnabled => Self::new("AccessDeniedException", message),
            TableError::NoSuchTable(_) => {
                Self::new("ResourceNotFoundException", "Requested resource not found")
            }
            TableError::TableExists(name) => {
                Self::new("ResourceInUseException", format!("Table already exists: {name}"))
            }
            TableError::Protected(_) => Self::validation(
                "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first.",
            ),
            TableError::Key(_) | TableError::Invalid(_) => Self::validation(message),
            TableError::LimitExceeded(_) => Self::new("LimitExceededException", message),
            TableError::ConditionFailed(_) => Self {
                detail: item(0).map(|item| Box::new(("Item", item.into()))),
                ..Self::new("ConditionalCheckFailedException", CONDITION_FAILED)
            },
            TableError::Throttled(_) => {
                Self { is_rate_limit: true, ..Self::new("ThrottlingException", message) }
            }
            TableError::Cancelled(reasons) => {
                let reasons = reasons.into_iter().enumerate();
                Self::cancelled(reasons.map(|(index, reason)| cancellation(reason, item(index))).collect())
            }
            TableError::RetryInDoubt => Self::new(OUTCOME_UNKNOWN, message),
            TableError::Trimmed => Self::new("TrimmedDataAccessException", message),
            TableError::Register(error) => error.into(),
            TableError::Transaction(error) => error.into(),
            _ => Self::internal(message),
        }
    }
}

impl From<RegisterError> for ApiError {
    fn from(error: RegisterError) -> Self {
        let message = error.to_string();
        match error {
            RegisterError::Unknown
            | RegisterError::Refused(_)
            | RegisterError::Request(RequestError::Unknown) => Self::internal(message),
            RegisterError::Request(RequestError::TooLarge { .. } | RequestError::KeyTooLong { .. }) => {
                Self::validation(message)
            }
            RegisterError::Locked => Self::new("TransactionConflictException", CONFLICT),
            RegisterError::Conflict | RegisterError::Request(RequestError::Overloaded) => {
                Self::new("ThrottlingException", message)
            }
            _ => Self::unavailable(message),
        }
    }
}

impl From<TransactionError> for ApiError {
    fn from(error: TransactionError) -> Self {
        let message = error.to_string();
        match error {
            TransactionError::Register(error) => error.into(),
            TransactionError::InProgress => Self::new("TransactionInProgressException", message),
            TransactionError::TokenMismatch => Self::new("IdempotentParameterMismatchException", message),
            TransactionError::RepeatedKey { .. }
            | TransactionError::TooManyKeys { .. }
            | TransactionError::TooLarge { .. } => Self::validation(message),
            _ if error.nothing_was_done() => Self::unavailable(message),
            _ => Self::internal(message),
        }
    }
}

impl From<KeyError> for ApiError {
    fn from(error: KeyError) -> Self {
        Self::validation(error.to_string())
    }
}

impl From<ValueError> for ApiError {
    fn from(error: ValueError) -> Self {
        Self::new(
            if error.is_serialization() { "SerializationException" } else { "ValidationException" },
            error.to_string(),
        )
    }
}

impl From<ExpressionError> for ApiError {
    fn from(error: ExpressionError) -> Self {
        Self::validation(error.to_string())
    }
}

/// Returns the code and the entry of one action of a cancelled transaction.
fn cancellation(cause: Option<CancellationReason>, item: Option<&EncodedItem>) -> (&'static str, Document) {
    match cause {
        None => ("None", json!({ "Code": "None" }).into()),
        Some(CancellationReason::Invalid(why)) => reason("ValidationError", &why),
        Some(CancellationReason::Throttled(why)) => reason("ThrottlingError", why),
        Some(CancellationReason::ConditionFailed(_)) => {
            let (code, entry) = reason("ConditionalCheckFailed", CONDITION_FAILED);
            (code, entry.with_some("Item", item))
        }
    }
}

fn reason(code: &'static str, message: &str) -> (&'static str, Document) {
    (code, json!({ "Code": code, "Message": message }).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_types_tell_unknown_outcomes_from_transient_and_final_refusals() {
        let throttled = Some(CancellationReason::Throttled("full"));
        let failed = Some(CancellationReason::ConditionFailed(None));
        for (error, expected) in [
            (RegisterError::Unknown.into(), (500, "InternalServerError")),
            (TransactionError::Unknown.into(), (500, "InternalServerError")),
            (RegisterError::Unavailable.into(), (503, "ServiceUnavailable")),
            (RequestError::Overloaded.into(), (400, "ThrottlingException")),
            (RequestError::TooLarge { len: 2, max: 1 }.into(), (400, "ValidationException")),
            (TransactionError::Conflict.into(), (400, "TransactionCanceledException")),
            (TableError::Cancelled(vec![throttled.clone(), None]), (400, "ThrottlingException")),
            (TableError::Cancelled(vec![throttled, failed]), (400, "TransactionCanceledException")),
        ] {
            let error = ApiError::of_transaction(TableError::into(error), 2);
            assert_eq!((error.status, error.kind), expected, "{}", error.message);
        }
    }
}
