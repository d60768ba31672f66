//! Reads what `encode` writes. Whatever the input, recursion is bounded and memory is proportional to its length.

use crate::{
    AttributePath, AttributeValue, Comparator, Condition, DecodeError, Item, LEVELS_MAX, NESTING_MAX, Number,
    Operand, PathStep, Update, UpdateAction, UpdateOperand, encode::FORMAT,
};
use std::sync::Arc;

/// Reads the result of [`encode_item`](crate::encode_item).
pub fn decode_item(bytes: &[u8]) -> Result<Item, DecodeError> {
    Decoder::read(bytes, |input| input.item(LEVELS_MAX))
}

impl Condition {
    /// Reads the result of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Decoder::read(bytes, |input| input.condition(TREE_LEVELS_MAX))
    }
}

impl Update {
    /// Reads the result of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let actions =
            Decoder::read(bytes, |input| input.each(|input| Some((input.path()?, input.action()?))))?;
        Ok(Self { actions })
    }
}

/// Its methods return `None` for invalid input. Their parameter `levels` is the depth that the result may have.
pub(crate) struct Decoder<'a> {
    pub(crate) rest: &'a [u8],
    names: Vec<Arc<str>>,
    values: Vec<Arc<AttributeValue>>,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest, names: Vec::new(), values: Vec::new() }
    }

    fn read<T>(bytes: &'a [u8], read: fn(&mut Self) -> Option<T>) -> Result<T, DecodeError> {
        let rest = bytes.strip_prefix(&[FORMAT]).ok_or(DecodeError)?;
        let mut input = Self::new(rest);
        read(&mut input).filter(|_| input.rest.is_empty()).ok_or(DecodeError)
    }

    fn item(&mut self, levels: usize) -> Option<Item> {
        self.each(|input| Some((input.text()?.into(), input.value(levels)?))).map(Item::from_iter)
    }

    pub(crate) fn value(&mut self, levels: usize) -> Option<AttributeValue> {
        let below = levels.checked_sub(1)?;
        Some(match self.tag()? {
            0 => AttributeValue::String(self.text()?.into()),
            1 => AttributeValue::Number(self.number()?),
            2 => AttributeValue::Binary(self.bytes()?.into()),
            3 => AttributeValue::Bool(false),
            4 => AttributeValue::Bool(true),
            5 => AttributeValue::Null,
            6 => AttributeValue::List(self.each(|input| input.value(below))?),
            7 => AttributeValue::Map(self.item(below)?),
            8 => AttributeValue::StringSet(self.each(Self::text)?.into_iter().map(String::from).collect()),
            9 => AttributeValue::NumberSet(self.each(Self::number)?.into_iter().collect()),
            10 => AttributeValue::BinarySet(self.each(Self::bytes)?.into_iter().map(Vec::from).collect()),
            _ => return None,
        })
    }

    fn condition(&mut self, levels: usize) -> Option<Condition> {
        let below = levels.checked_sub(1)?;
        match self.tag()? {
            8 => self.condition(below).map(Box::new).map(Condition::Not),
            9 => self.each(|input| input.condition(below)).map(Condition::And),
            10 => self.each(|input| input.condition(below)).map(Condition::Or),
            tag => self.predicate(tag),
        }
    }

    /// A leaf of a condition. Its large stack frame stays out of the recursion.
    fn predicate(&mut self, tag: u8) -> Option<Condition> {
        Some(match tag {
            0 => Condition::Compare(self.operand()?, self.comparator()?, self.operand()?),
            1 => Condition::Between(self.operand()?, self.operand()?, self.operand()?),
            2 => Condition::In(self.operand()?, self.each(Self::operand)?),
            3 => Condition::Exists(self.path()?),
            4 => Condition::NotExists(self.path()?),
            5 => Condition::HasType(self.operand()?, self.operand()?),
            6 => Condition::BeginsWith(self.operand()?, self.operand()?),
            7 => Condition::Contains(self.operand()?, self.operand()?),
            _ => return None,
        })
    }

    fn comparator(&mut self) -> Option<Comparator> {
        use Comparator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};

        [Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual].get(usize::from(self.tag()?)).copied()
    }

    fn operand(&mut self) -> Option<Operand> {
        match self.tag()? {
            0 => self.path().map(Operand::Path),
            1 => self.shared_value().map(Operand::Value),
            2 => self.path().map(Operand::Size),
            _ => None,
        }
    }

    fn action(&mut self) -> Option<UpdateAction> {
        match self.tag()? {
            0 => Some(UpdateAction::Set(*self.update_operand(TREE_LEVELS_MAX)?)),
            1 => Some(UpdateAction::Remove),
            2 => self.shared_value().map(UpdateAction::Add),
            3 => self.shared_value().map(UpdateAction::Delete),
            _ => None,
        }
    }

    fn update_operand(&mut self, levels: usize) -> Option<Box<UpdateOperand>> {
        let below = levels.checked_sub(1)?;
        Some(Box::new(match self.tag()? {
            0 => UpdateOperand::Path(self.path()?),
            1 => UpdateOperand::Value(self.shared_value()?),
            2 => UpdateOperand::IfNotExists(self.path()?, self.update_operand(below)?),
            3 => UpdateOperand::ListAppend(self.update_operand(below)?, self.update_operand(below)?),
            4 => UpdateOperand::Plus(self.update_operand(below)?, self.update_operand(below)?),
            5 => UpdateOperand::Minus(self.update_operand(below)?, self.update_operand(below)?),
            _ => return None,
        }))
    }

    fn path(&mut self) -> Option<AttributePath> {
        let name = self.shared_name()?;
        let steps = self.each(|input| match input.tag()? {
            0 => input.shared_name().map(PathStep::Key),
            1 => input.count().map(PathStep::Index),
            _ => None,
        })?;
        Some(AttributePath { name, steps })
    }

    fn shared_name(&mut self) -> Option<Arc<str>> {
        if let Some(earlier) = self.count()?.checked_sub(1) {
            return self.names.get(earlier).cloned();
        }

        let name = self.text()?;
        self.names.push(name.into());
        self.names.last().cloned()
    }

    fn shared_value(&mut self) -> Option<Arc<AttributeValue>> {
        if let Some(earlier) = self.count()?.checked_sub(1) {
            return self.values.get(earlier).cloned();
        }

        let value = self.value(LEVELS_MAX)?;
        self.values.push(value.into());
        self.values.last().cloned()
    }

    fn each<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        // The count may be damaged, so it reserves nothing.
        let mut members = Vec::new();
        for _ in 0..self.count()? {
            members.push(read(self)?);
        }
        Some(members)
    }

    pub(crate) fn number(&mut self) -> Option<Number> {
        Number::new(self.signed()?, self.signed()?).ok()
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.count()?;
        self.rest.split_off(..length)
    }

    pub(crate) fn count(&mut self) -> Option<usize> {
        self.unsigned()?.try_into().ok()
    }

    fn signed(&mut self) -> Option<i128> {
        self.unsigned().map(|zigzag| (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn unsigned(&mut self) -> Option<u128> {
        let mut integer = 0;
        for shift in (0..u128::BITS).step_by(7) {
            let byte = self.tag()?;
            integer |= u128::from(byte & 0x7f).checked_mul(1 << shift)?;
            if byte < 0x80 {
                return Some(integer);
            }
        }
        None
    }

    pub(crate) fn tag(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }
}

/// The deepest tree that the parser builds: an `OR` and an `AND` at the top and in each parenthesis, and a leaf.
const TREE_LEVELS_MAX: usize = 2 * (NESTING_MAX + 1) + 1;
