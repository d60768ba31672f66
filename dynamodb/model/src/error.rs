//! The errors. Applications match on DynamoDB's messages, so these keep its wording and capitals.

/// Why JSON or text is not a valid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The JSON has the wrong shape. The field says what was expected.
    #[error("Unexpected value in the request: expected {0}")]
    Malformed(&'static str),
    /// The value names no type.
    #[error("Supplied AttributeValue is empty, must contain exactly one of the supported datatypes")]
    NoType,
    /// The value names several types.
    #[error(
        "Supplied AttributeValue has more than one datatypes set, must contain exactly one of the supported datatypes"
    )]
    SeveralTypes,
    /// The value breaks a rule of its type.
    #[error("One or more parameter values were invalid: {0}")]
    Invalid(String),
    /// The text is not a decimal number.
    #[error("The parameter cannot be converted to a numeric value: {0}")]
    NotANumber(String),
    /// The number would have to be rounded.
    #[error("Attempting to store more than 38 significant digits in a Number")]
    Precision,
    /// The number's magnitude is at least 1E+126.
    #[error("Number overflow. Attempting to store a number with magnitude larger than supported range")]
    Overflow,
    /// The number's magnitude is below 1E-130.
    #[error("Number underflow. Attempting to store a number with magnitude smaller than supported range")]
    Underflow,
    /// The item has more than 32 levels.
    #[error("Nesting Levels have exceeded supported limits")]
    TooDeep,
    /// The placeholders of a request are invalid.
    #[error("{parameter} {reason}")]
    Placeholders {
        /// `ExpressionAttributeNames` or `ExpressionAttributeValues`.
        parameter: &'static str,
        /// What is wrong with them.
        reason: String,
    },
}

impl ValueError {
    /// Whether this is a `SerializationException` rather than a `ValidationException`.
    pub fn is_serialization(&self) -> bool {
        matches!(self, Self::Malformed(_))
    }
}

/// Why the expressions of a request are refused, whatever the item.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExpressionError {
    /// An expression breaks the grammar, a limit or a rule of types.
    #[error("Invalid {parameter}: {reason}")]
    Invalid {
        /// The request's parameter, such as `FilterExpression`.
        parameter: &'static str,
        /// The first mistake in it.
        reason: String,
    },
    /// No expression uses some of the placeholders.
    #[error("Value provided in {parameter} unused in expressions: keys: {{{keys}}}")]
    Unused {
        /// `ExpressionAttributeNames` or `ExpressionAttributeValues`.
        parameter: &'static str,
        /// The placeholders, separated by commas.
        keys: String,
    },
    /// The request has this parameter with placeholders, but no expression.
    #[error("{0} can only be specified when using expressions")]
    NoExpression(&'static str),
    /// A key condition has an operator that does not select a range.
    #[error("Invalid operator used in KeyConditionExpression: {0}")]
    KeyOperator(&'static str),
    /// A key condition does not compare one attribute with values.
    #[error("Invalid condition in KeyConditionExpression: {0}")]
    KeyOperands(&'static str),
    /// A key condition has a path into a map or list.
    #[error("KeyConditionExpressions cannot have conditions on nested attributes")]
    NestedKey,
    /// A key condition names an attribute twice.
    #[error("KeyConditionExpressions must only contain one condition per key")]
    RepeatedKey,
}

/// Why an update does not apply to an item.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// An operand's attribute is missing.
    #[error("The provided expression refers to an attribute that does not exist in the item")]
    MissingAttribute,
    /// An attribute's type does not suit the operator.
    #[error("An operand in the update expression has an incorrect data type")]
    WrongType,
    /// The map or list that should contain a target is missing.
    #[error("The document path provided in the update expression is invalid for update")]
    InvalidPath,
    /// The new values alone exceed the size of an item.
    #[error("Item size to update has exceeded the maximum allowed size")]
    TooLarge,
    /// A result is out of range, or nested too deeply.
    #[error(transparent)]
    Value(#[from] ValueError),
}

/// The bytes are damaged, or were written by a later release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid encoding of an item or expression")]
pub struct DecodeError;

/// The start of a client's text, short enough to quote in a message.
pub(crate) fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(1024)]
}
