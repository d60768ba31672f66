//! Conditions and filters. Evaluation never fails: with a missing attribute or another type, only `<>` holds.

use crate::{AttributePath, AttributeValue, EncodedItem, Item, encode::Encoder, encoded::EncodedValue};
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
        self.holds_in(&item.into())
    }

    /// As [`Self::holds`]. It decodes no list, map or set.
    pub fn holds_in(&self, item: &EncodedItem) -> bool {
        let test = |left: &Operand, right: &Operand, test: &dyn Fn(&Tested<'_>, &Tested<'_>) -> bool| {
            left.evaluate(item).zip(right.evaluate(item)).is_some_and(|(left, right)| test(&left, &right))
        };
        let ordered = |left, right, accepts: fn(Ordering) -> bool| {
            test(left, right, &|left, right| {
                left.decoded()
                    .zip(right.decoded())
                    .and_then(|(left, right)| left.compare(right))
                    .is_some_and(accepts)
            })
        };

        match self {
            Self::Compare(left, comparator, right) => match comparator {
                Comparator::Equal => test(left, right, &equals),
                Comparator::NotEqual => !test(left, right, &equals),
                Comparator::Less => ordered(left, right, Ordering::is_lt),
                Comparator::LessOrEqual => ordered(left, right, Ordering::is_le),
                Comparator::Greater => ordered(left, right, Ordering::is_gt),
                Comparator::GreaterOrEqual => ordered(left, right, Ordering::is_ge),
            },
            Self::Between(value, low, high) => {
                ordered(value, low, Ordering::is_ge) && ordered(value, high, Ordering::is_le)
            }
            Self::In(value, choices) => choices.iter().any(|choice| test(value, choice, &equals)),
            Self::Exists(path) => item.get(path).is_some(),
            Self::NotExists(path) => item.get(path).is_none(),
            Self::HasType(value, code) => test(value, code, &has_type),
            Self::BeginsWith(value, prefix) => test(value, prefix, &|value, prefix| {
                value
                    .decoded()
                    .zip(prefix.decoded())
                    .is_some_and(|(value, prefix)| begins_with(value, prefix))
            }),
            Self::Contains(value, part) => test(value, part, &|value, part| match value {
                Tested::Collection(collection) => collection.has_member(&part.encoding()),
                Tested::Decoded(value) => match part {
                    Tested::Decoded(part) => contains(value, part),
                    Tested::Collection(_) => matches!(&**value, AttributeValue::List(list)
                        if list.iter().any(|element| equals(&Tested::Decoded(Cow::Borrowed(element)), part))),
                },
            }),
            Self::Not(inner) => !inner.holds_in(item),
            Self::And(all) => all.iter().all(|inner| inner.holds_in(item)),
            Self::Or(any) => any.iter().any(|inner| inner.holds_in(item)),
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

/// The value of an operand.
enum Tested<'a> {
    Decoded(Cow<'a, AttributeValue>),
    /// A list, map or set of the item.
    Collection(EncodedValue<'a>),
}

impl Operand {
    fn evaluate<'a>(&'a self, item: &'a EncodedItem) -> Option<Tested<'a>> {
        let of_item = |path| {
            let value = item.get(path)?;
            Some(match value.members() {
                Some(_) => Tested::Collection(value),
                None => Tested::Decoded(Cow::Owned(value.decode())),
            })
        };
        match self {
            Self::Path(path) => of_item(path),
            Self::Value(value) => Some(Tested::Decoded(Cow::Borrowed(value))),
            Self::Size(path) => {
                Some(Tested::Decoded(Cow::Owned(AttributeValue::Number(of_item(path)?.length()?.into()))))
            }
        }
    }
}

impl Tested<'_> {
    fn decoded(&self) -> Option<&AttributeValue> {
        match self {
            Self::Decoded(value) => Some(value),
            Self::Collection(_) => None,
        }
    }

    fn encoding(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Decoded(value) => Encoder::default().value(value).finish().into(),
            Self::Collection(collection) => collection.as_bytes().into(),
        }
    }

    fn type_code(&self) -> &'static str {
        match self {
            Self::Decoded(value) => value.type_code(),
            Self::Collection(collection) => collection.type_code(),
        }
    }

    fn length(&self) -> Option<i64> {
        match self {
            Self::Decoded(value) => length(value),
            Self::Collection(collection) => collection.members()?.try_into().ok(),
        }
    }
}

fn equals(left: &Tested<'_>, right: &Tested<'_>) -> bool {
    match left.decoded().zip(right.decoded()) {
        Some((left, right)) => left == right,
        None => {
            left.type_code() == right.type_code()
                && left.length() == right.length()
                && left.encoding() == right.encoding()
        }
    }
}

pub(crate) fn length(value: &AttributeValue) -> Option<i64> {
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

fn has_type(value: &Tested<'_>, code: &Tested<'_>) -> bool {
    matches!(code.decoded(), Some(AttributeValue::String(code)) if code == value.type_code())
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
