//! The binary form of items and expressions, on disk and between nodes. A tag never changes its meaning.
//!
//! An encoding is a format byte and a tree. A node is a tag and its fields. Integers are LEB128, signed ones after zigzag,
//! and strings and collections start with their length. In an expression, the first use of a name or value is a zero and
//! its content. Each later use is its number, counted from 1, so that repeating a placeholder costs a byte or two.

use crate::{
    AttributePath, AttributeValue, Condition, Item, Number, Operand, PathStep, Update, UpdateAction,
    UpdateOperand,
};
use std::{collections::BTreeMap, sync::Arc};

/// The stored form of an item. Equal items have equal bytes.
pub fn encode_item(item: &Item) -> Vec<u8> {
    Encoder::default().tag(FORMAT).item(item).finish()
}

impl Condition {
    /// The form that nodes exchange.
    pub fn encode(&self) -> Vec<u8> {
        Encoder::default().tag(FORMAT).condition(self).finish()
    }
}

impl Update {
    /// The form that nodes exchange.
    pub fn encode(&self) -> Vec<u8> {
        Encoder::default()
            .tag(FORMAT)
            .each(self.actions.iter(), |out, (path, action)| out.path(path).action(action))
            .finish()
    }
}

#[derive(Default)]
pub(crate) struct Encoder {
    output: Vec<u8>,
    /// The numbers of the names written so far, by address.
    names: BTreeMap<usize, usize>,
    /// The numbers of the shared values written so far, by address.
    values: BTreeMap<usize, usize>,
}

impl Encoder {
    fn item(&mut self, item: &Item) -> &mut Self {
        self.each(item.iter(), |out, (name, value)| out.bytes(name.as_bytes()).value(value))
    }

    pub(crate) fn value(&mut self, value: &AttributeValue) -> &mut Self {
        match value {
            AttributeValue::String(text) => self.tag(0).bytes(text.as_bytes()),
            AttributeValue::Number(number) => self.tag(1).number(number),
            AttributeValue::Binary(bytes) => self.tag(2).bytes(bytes),
            AttributeValue::Bool(false) => self.tag(3),
            AttributeValue::Bool(true) => self.tag(4),
            AttributeValue::Null => self.tag(5),
            AttributeValue::List(list) => self.tag(6).each(list.iter(), Self::value),
            AttributeValue::Map(map) => self.tag(7).item(map),
            AttributeValue::StringSet(set) => self.tag(8).each(set.iter().map(String::as_bytes), Self::bytes),
            AttributeValue::NumberSet(set) => self.tag(9).each(set.iter(), Self::number),
            AttributeValue::BinarySet(set) => self.tag(10).each(set.iter().map(Vec::as_slice), Self::bytes),
        }
    }

    fn condition(&mut self, condition: &Condition) -> &mut Self {
        match condition {
            Condition::Compare(left, comparator, right) => {
                self.tag(0).operand(left).tag(*comparator as u8).operand(right)
            }
            Condition::Between(value, low, high) => self.tag(1).operand(value).operand(low).operand(high),
            Condition::In(value, choices) => self.tag(2).operand(value).each(choices.iter(), Self::operand),
            Condition::Exists(path) => self.tag(3).path(path),
            Condition::NotExists(path) => self.tag(4).path(path),
            Condition::HasType(value, code) => self.tag(5).operand(value).operand(code),
            Condition::BeginsWith(value, prefix) => self.tag(6).operand(value).operand(prefix),
            Condition::Contains(value, part) => self.tag(7).operand(value).operand(part),
            Condition::Not(inner) => self.tag(8).condition(inner),
            Condition::And(terms) => self.tag(9).each(terms.iter(), Self::condition),
            Condition::Or(terms) => self.tag(10).each(terms.iter(), Self::condition),
        }
    }

    fn operand(&mut self, operand: &Operand) -> &mut Self {
        match operand {
            Operand::Path(path) => self.tag(0).path(path),
            Operand::Value(value) => self.tag(1).shared_value(value),
            Operand::Size(path) => self.tag(2).path(path),
        }
    }

    fn action(&mut self, action: &UpdateAction) -> &mut Self {
        match action {
            UpdateAction::Set(operand) => self.tag(0).update_operand(operand),
            UpdateAction::Remove => self.tag(1),
            UpdateAction::Add(value) => self.tag(2).shared_value(value),
            UpdateAction::Delete(value) => self.tag(3).shared_value(value),
        }
    }

    fn update_operand(&mut self, operand: &UpdateOperand) -> &mut Self {
        match operand {
            UpdateOperand::Path(path) => self.tag(0).path(path),
            UpdateOperand::Value(value) => self.tag(1).shared_value(value),
            UpdateOperand::IfNotExists(path, default) => self.tag(2).path(path).update_operand(default),
            UpdateOperand::ListAppend(left, right) => self.tag(3).update_operand(left).update_operand(right),
            UpdateOperand::Plus(left, right) => self.tag(4).update_operand(left).update_operand(right),
            UpdateOperand::Minus(left, right) => self.tag(5).update_operand(left).update_operand(right),
        }
    }

    fn path(&mut self, path: &AttributePath) -> &mut Self {
        self.shared_name(&path.name).each(path.steps.iter(), |out, step| match step {
            PathStep::Key(key) => out.tag(0).shared_name(key),
            PathStep::Index(index) => out.tag(1).unsigned(*index as u128),
        })
    }

    fn shared_name(&mut self, name: &Arc<str>) -> &mut Self {
        match earlier_use(&mut self.names, Arc::as_ptr(name).addr()) {
            Some(number) => self.unsigned(number as u128),
            None => self.unsigned(0).bytes(name.as_bytes()),
        }
    }

    fn shared_value(&mut self, value: &Arc<AttributeValue>) -> &mut Self {
        match earlier_use(&mut self.values, Arc::as_ptr(value).addr()) {
            Some(number) => self.unsigned(number as u128),
            None => self.unsigned(0).value(value),
        }
    }

    pub(crate) fn each<T>(
        &mut self,
        members: impl ExactSizeIterator<Item = T>,
        write: fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        self.unsigned(members.len() as u128);
        members.fold(self, write)
    }

    fn number(&mut self, number: &Number) -> &mut Self {
        self.signed(number.coefficient).signed(number.exponent.into())
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.unsigned(bytes.len() as u128).raw(bytes)
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.output.extend_from_slice(bytes);
        self
    }

    fn signed(&mut self, integer: i128) -> &mut Self {
        self.unsigned(((integer << 1) ^ (integer >> 127)).cast_unsigned())
    }

    pub(crate) fn unsigned(&mut self, mut integer: u128) -> &mut Self {
        while integer >= 0x80 {
            self.output.push((integer & 0x7f) as u8 | 0x80);
            integer >>= 7;
        }
        self.tag((integer & 0x7f) as u8)
    }

    pub(crate) fn tag(&mut self, tag: u8) -> &mut Self {
        self.output.push(tag);
        self
    }

    pub(crate) fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }
}

/// The number of `address`, if it has one already. Otherwise it gets the next.
fn earlier_use(numbers: &mut BTreeMap<usize, usize>, address: usize) -> Option<usize> {
    let next = numbers.len() + 1;
    let number = *numbers.entry(address).or_insert(next);
    (number < next).then_some(number)
}

/// The first byte of every encoding.
pub(crate) const FORMAT: u8 = 1;
