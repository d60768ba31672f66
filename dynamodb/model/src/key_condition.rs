//! Key conditions: the conjunctions that can select a range of keys.

use crate::{AttributeValue, Comparator, Condition, ExpressionError, Operand};
use std::sync::Arc;

/// What a query requires of one key attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCondition {
    /// The attribute.
    pub name: String,
    /// The values that it may have.
    pub test: KeyTest,
}

/// A range of a key attribute's values.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum KeyTest {
    /// Any comparison but `<>`, with the attribute on the left.
    Compare(Comparator, Arc<AttributeValue>),
    /// The lower and the upper bound, both included.
    Between(Arc<AttributeValue>, Arc<AttributeValue>),
    /// A prefix.
    BeginsWith(Arc<AttributeValue>),
}

/// Adds the terms of a conjunction to `keys`.
pub(crate) fn collect(condition: Condition, keys: &mut Vec<KeyCondition>) -> Result<(), ExpressionError> {
    if let Condition::And(terms) = condition {
        return terms.into_iter().try_for_each(|term| collect(term, keys));
    }

    let (attribute, test) = split(condition).map_err(ExpressionError::KeyOperator)?;
    let name = match attribute {
        Operand::Path(path) if path.steps.is_empty() => path.name.to_string(),
        Operand::Path(_) => return Err(ExpressionError::NestedKey),
        Operand::Size(_) => return Err(ExpressionError::KeyOperator("size")),
        Operand::Value(_) => return Err(ExpressionError::KeyOperands("No key attribute specified")),
    };
    let test = test.ok_or(ExpressionError::KeyOperands("Multiple attribute names used in one condition"))?;
    if keys.iter().any(|key| key.name == name) {
        return Err(ExpressionError::RepeatedKey);
    }

    keys.push(KeyCondition { name, test });
    Ok(())
}

/// The subject of a term, and its test if all other operands are values. The error is an operator that keys lack.
fn split(term: Condition) -> Result<(Operand, Option<KeyTest>), &'static str> {
    let value = |operand| match operand {
        Operand::Value(value) => Some(value),
        _ => None,
    };
    match term {
        Condition::Compare(_, Comparator::NotEqual, _) => Err("<>"),
        Condition::Compare(Operand::Value(bound), comparator, key) => {
            Ok((key, Some(KeyTest::Compare(mirrored(comparator), bound))))
        }
        Condition::Compare(key, comparator, bound) => {
            Ok((key, value(bound).map(|bound| KeyTest::Compare(comparator, bound))))
        }
        Condition::Between(key, low, high) => {
            Ok((key, value(low).zip(value(high)).map(|(low, high)| KeyTest::Between(low, high))))
        }
        Condition::BeginsWith(key, prefix) => Ok((key, value(prefix).map(KeyTest::BeginsWith))),
        Condition::In(..) => Err("IN"),
        Condition::Exists(_) => Err("attribute_exists"),
        Condition::NotExists(_) => Err("attribute_not_exists"),
        Condition::HasType(..) => Err("attribute_type"),
        Condition::Contains(..) => Err("contains"),
        Condition::Not(_) => Err("NOT"),
        Condition::And(_) => Err("AND"),
        Condition::Or(_) => Err("OR"),
    }
}

fn mirrored(comparator: Comparator) -> Comparator {
    match comparator {
        Comparator::Less => Comparator::Greater,
        Comparator::LessOrEqual => Comparator::GreaterOrEqual,
        Comparator::Greater => Comparator::Less,
        Comparator::GreaterOrEqual => Comparator::LessOrEqual,
        Comparator::Equal | Comparator::NotEqual => comparator,
    }
}
