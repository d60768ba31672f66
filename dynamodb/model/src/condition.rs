//! Conditions and filters. Evaluation never fails: with a missing attribute or another type, only `<>` holds.

use crate::{AttributePath, AttributeValue, Item};
use std::{borrow::Cow, cmp::Ordering, sync::Arc};

/// A predicate on an item.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum Condition {
    /// `a < b` and the other comparisons.
    Compare(Operand, Comparator, Operand),
    /// `a BETWEEN low AND high`, with both bounds included.
    Between(Operand, Operand, Operand),
    /// `a IN (b, c)`.
    In(Operand, Vec<Operand>),
    /// `attribute_exists(a)`.
    Exists(AttributePath),
    /// `attribute_not_exists(a)`.
    NotExists(AttributePath),
    /// `attribute_type(a, code)`.
    HasType(Operand, Operand),
    /// `begins_with(a, prefix)`.
    BeginsWith(Operand, Operand),
    /// `contains(a, part)`: a substring, or a member of a set or list.
    Contains(Operand, Operand),
    /// The condition does not hold.
    Not(Box<Self>),
    /// All conditions hold.
    And(Vec<Self>),
    /// At least one condition holds.
    Or(Vec<Self>),
}

/// A value that a condition tests.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum Operand {
    /// A value of the item.
    Path(AttributePath),
    /// A value of the request, which all uses of its placeholder share.
    Value(Arc<AttributeValue>),
    /// `size(a)`: UTF-16 code units of a string, bytes of a binary, or members of a collection.
    Size(AttributePath),
}

/// A comparison. The discriminants are part of the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum Comparator {
    /// `=`.
    Equal = 0,
    /// `<>`.
    NotEqual = 1,
    /// `<`.
    Less = 2,
    /// `<=`.
    LessOrEqual = 3,
    /// `>`.
    Greater = 4,
    /// `>=`.
    GreaterOrEqual = 5,
}

impl Condition {
    /// Whether `item` satisfies the condition. A missing item is one without attributes.
    pub fn holds(&self, item: &Item) -> bool {
        let test =
            |left: &Operand, right: &Operand, test: &dyn Fn(&AttributeValue, &AttributeValue) -> bool| {
                left.evaluate(item).zip(right.evaluate(item)).is_some_and(|(left, right)| test(&left, &right))
            };
        let ordered = |left, right, accepts: fn(Ordering) -> bool| {
            test(left, right, &|left, right| left.compare(right).is_some_and(accepts))
        };

        match self {
            Self::Compare(left, comparator, right) => match comparator {
                Comparator::Equal => test(left, right, &AttributeValue::eq),
                Comparator::NotEqual => !test(left, right, &AttributeValue::eq),
                Comparator::Less => ordered(left, right, Ordering::is_lt),
                Comparator::LessOrEqual => ordered(left, right, Ordering::is_le),
                Comparator::Greater => ordered(left, right, Ordering::is_gt),
                Comparator::GreaterOrEqual => ordered(left, right, Ordering::is_ge),
            },
            Self::Between(value, low, high) => {
                ordered(value, low, Ordering::is_ge) && ordered(value, high, Ordering::is_le)
            }
            Self::In(value, choices) => choices.iter().any(|choice| test(value, choice, &AttributeValue::eq)),
            Self::Exists(path) => path.get(item).is_some(),
            Self::NotExists(path) => path.get(item).is_none(),
            Self::HasType(value, code) => test(value, code, &has_type),
            Self::BeginsWith(value, prefix) => test(value, prefix, &begins_with),
            Self::Contains(value, part) => test(value, part, &contains),
            Self::Not(inner) => !inner.holds(item),
            Self::And(all) => all.iter().all(|inner| inner.holds(item)),
            Self::Or(any) => any.iter().any(|inner| inner.holds(item)),
        }
    }

    /// Whether the condition reads the top-level attribute `name`, or a part of it.
    pub fn touches(&self, name: &str) -> bool {
        let reads = |operand: &Operand| matches!(operand, Operand::Path(path) | Operand::Size(path) if *path.name == *name);
        match self {
            Self::Compare(left, _, right)
            | Self::HasType(left, right)
            | Self::BeginsWith(left, right)
            | Self::Contains(left, right) => reads(left) || reads(right),
            Self::Between(value, low, high) => reads(value) || reads(low) || reads(high),
            Self::In(value, choices) => reads(value) || choices.iter().any(reads),
            Self::Exists(path) | Self::NotExists(path) => *path.name == *name,
            Self::Not(inner) => inner.touches(name),
            Self::And(terms) | Self::Or(terms) => terms.iter().any(|term| term.touches(name)),
        }
    }
}

impl Operand {
    fn evaluate<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, AttributeValue>> {
        Some(match self {
            Self::Path(path) => Cow::Borrowed(path.get(item)?),
            Self::Value(value) => Cow::Borrowed(value),
            Self::Size(path) => Cow::Owned(AttributeValue::Number(length(path.get(item)?)?.into())),
        })
    }
}

fn length(value: &AttributeValue) -> Option<i64> {
    let length = match value {
        AttributeValue::String(text) if text.is_ascii() => text.len(),
        AttributeValue::String(text) => text.encode_utf16().count(),
        AttributeValue::Binary(bytes) => bytes.len(),
        AttributeValue::List(list) => list.len(),
        AttributeValue::Map(map) => map.len(),
        AttributeValue::StringSet(set) => set.len(),
        AttributeValue::NumberSet(set) => set.len(),
        AttributeValue::BinarySet(set) => set.len(),
        AttributeValue::Number(_) | AttributeValue::Bool(_) | AttributeValue::Null => return None,
    };
    length.try_into().ok()
}

fn has_type(value: &AttributeValue, code: &AttributeValue) -> bool {
    matches!(code, AttributeValue::String(code) if code == value.type_code())
}

fn begins_with(value: &AttributeValue, prefix: &AttributeValue) -> bool {
    match (value, prefix) {
        (AttributeValue::String(text), AttributeValue::String(prefix)) => text.starts_with(prefix),
        (AttributeValue::Binary(bytes), AttributeValue::Binary(prefix)) => bytes.starts_with(prefix),
        _ => false,
    }
}

fn contains(value: &AttributeValue, part: &AttributeValue) -> bool {
    match (value, part) {
        (AttributeValue::String(text), AttributeValue::String(part)) => text.contains(part),
        (AttributeValue::Binary(bytes), AttributeValue::Binary(part)) => {
            // The standard library searches only strings in linear time. Comparing windows would be quadratic.
            let latin1 = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
            part.len() <= bytes.len() && latin1(bytes).contains(&latin1(part))
        }
        (AttributeValue::List(list), _) => list.contains(part),
        (AttributeValue::StringSet(set), AttributeValue::String(member)) => set.contains(member),
        (AttributeValue::NumberSet(set), AttributeValue::Number(member)) => set.contains(member),
        (AttributeValue::BinarySet(set), AttributeValue::Binary(member)) => set.contains(member),
        _ => false,
    }
}
