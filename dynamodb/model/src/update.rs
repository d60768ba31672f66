//! Updates. All operands and list indexes refer to the item before the update, so the order of actions has no effect.
//!
//! A short expression can name a large value hundreds of times. Each copy is therefore counted before it is made.

use crate::{
    AttributePath, AttributeValue, ITEM_BYTES_MAX, Item, LEVELS_MAX, PathStep, Projection, UpdateError,
    ValueError,
};
use std::sync::Arc;

/// Changes to an item.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// The targets, which must not overlap, and what happens to each.
    pub actions: Vec<(AttributePath, UpdateAction)>,
}

/// What an update does at one path.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum UpdateAction {
    /// Replaces or creates the value.
    Set(UpdateOperand),
    /// Removes the value, if there is one.
    Remove,
    /// Adds to a number or set, or creates it. It also appends to a list, which only `AttributeUpdates` can request.
    Add(Arc<AttributeValue>),
    /// Removes members from a set, and the set with its last member.
    Delete(Arc<AttributeValue>),
}

/// The right side of a `SET`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum UpdateOperand {
    /// A value of the item, which must exist.
    Path(AttributePath),
    /// A value of the request, which all uses of its placeholder share.
    Value(Arc<AttributeValue>),
    /// `if_not_exists(a, default)`.
    IfNotExists(AttributePath, Box<Self>),
    /// `list_append(a, b)`.
    ListAppend(Box<Self>, Box<Self>),
    /// `a + b`.
    Plus(Box<Self>, Box<Self>),
    /// `a - b`.
    Minus(Box<Self>, Box<Self>),
}

impl Update {
    /// The item after the update, within 32 levels. The caller checks its exact size.
    ///
    /// For an item that does not exist, `old` is its key.
    pub fn apply(&self, old: &Item) -> Result<Item, UpdateError> {
        let (writes, removals): (Vec<_>, Vec<_>) =
            self.changes(old)?.into_iter().partition(|(_, value)| value.is_some());

        // A removal shifts the later elements of its list, so removals come last, and from the back.
        let mut new = old.clone();
        for (path, value) in writes.into_iter().chain(removals.into_iter().rev()) {
            path.write(&mut new, value).ok_or(UpdateError::InvalidPath)?;
        }
        Ok(new)
    }

    /// Whether it has actions, and all of them remove something. Such an update creates no item.
    pub fn only_removes(&self) -> bool {
        let removes =
            |action: &UpdateAction| matches!(action, UpdateAction::Remove | UpdateAction::Delete(_));
        !self.actions.is_empty() && self.actions.iter().all(|(_, action)| removes(action))
    }

    /// Whether the top-level attribute `name`, or a part of it, is a target.
    pub fn touches(&self, name: &str) -> bool {
        self.actions.iter().any(|(path, _)| *path.name == *name)
    }

    /// Whether the update changes or reads the top-level attribute `name`. It needs no other attribute of the item.
    pub fn mentions(&self, name: &str) -> bool {
        let reads = |action: &UpdateAction| matches!(action, UpdateAction::Set(operand) if operand.reads(&|path| *path.name == *name));
        self.touches(name) || self.actions.iter().any(|(_, action)| reads(action))
    }

    /// Whether the stored values decide its result or its errors. Setting and removing whole attributes is blind.
    pub fn depends_on_item(&self) -> bool {
        self.actions.iter().any(|(path, action)| match action {
            _ if !path.steps.is_empty() => true,
            UpdateAction::Set(operand) => operand.reads(&|_| true),
            UpdateAction::Remove => false,
            UpdateAction::Add(_) | UpdateAction::Delete(_) => true,
        })
    }

    /// Whether a second application changes no item further. An increment, an append and a copy are not idempotent.
    pub fn is_idempotent(&self) -> bool {
        use AttributeValue::{List, Number};

        self.actions.iter().all(|(path, action)| match action {
            // Setting an element past the end appends it, and removing one shifts the others.
            _ if path.steps.iter().any(|step| matches!(step, PathStep::Index(_))) => false,
            UpdateAction::Set(UpdateOperand::IfNotExists(source, default)) if source == path => {
                !default.reads(&|_| true)
            }
            UpdateAction::Set(operand) => !operand.reads(&|_| true),
            UpdateAction::Add(value) => !matches!(**value, Number(_) | List(_)),
            UpdateAction::Remove | UpdateAction::Delete(_) => true,
        })
    }

    /// `UPDATED_OLD`: the values that the update replaces or removes in `old`.
    pub fn updated_old(&self, old: &Item) -> Item {
        Projection::new(self.actions.iter().map(|(path, _)| path.clone()).collect()).apply(old)
    }

    /// `UPDATED_NEW`: what the targets hold after [`Self::apply`] on `old`, which is the key if the item did not exist. In a
    /// list, that may be an element that has moved there.
    pub fn updated_new(&self, old: &Item) -> Item {
        self.apply(old).map(|new| self.updated_old(&new)).unwrap_or_default()
    }

    /// As [`Self::updated_new`], from the item that the update has produced. It is never `None`.
    pub fn updated_in(&self, new: &Item) -> Option<Item> {
        Some(self.updated_old(new))
    }

    /// The new value of each target, or `None` for a removal, sorted by path.
    fn changes(&self, old: &Item) -> Result<Vec<(&AttributePath, Option<AttributeValue>)>, UpdateError> {
        let mut evaluator = UpdateEvaluator { old, copied_bytes: 0 };
        let mut changes = Vec::new();
        for (path, action) in &self.actions {
            if !path.has_parent(old) {
                return Err(UpdateError::InvalidPath);
            }

            let value = match (action, path.get(old)) {
                (UpdateAction::Remove | UpdateAction::Delete(_), None) => continue,
                (UpdateAction::Remove, Some(_)) => None,
                (UpdateAction::Delete(members), Some(set)) => difference(set, members)?,
                (UpdateAction::Add(value), None) => Some(evaluator.copy(value)?),
                (UpdateAction::Add(value), Some(current)) => {
                    Some(sum(current.clone(), evaluator.copy(value)?)?)
                }
                (UpdateAction::Set(operand), _) => Some(evaluator.evaluate(operand)?),
            };
            if let Some(value) = &value {
                evaluator.check_target(path, value)?;
            }
            changes.push((path, value));
        }

        changes.sort_by_key(|(path, _)| *path);
        Ok(changes)
    }
}

impl UpdateOperand {
    fn reads(&self, is_wanted: &dyn Fn(&AttributePath) -> bool) -> bool {
        match self {
            Self::Path(path) => is_wanted(path),
            Self::Value(_) => false,
            Self::IfNotExists(path, default) => is_wanted(path) || default.reads(is_wanted),
            Self::ListAppend(left, right) | Self::Plus(left, right) | Self::Minus(left, right) => {
                left.reads(is_wanted) || right.reads(is_wanted)
            }
        }
    }
}

struct UpdateEvaluator<'a> {
    old: &'a Item,
    copied_bytes: usize,
}

impl UpdateEvaluator<'_> {
    fn evaluate(&mut self, operand: &UpdateOperand) -> Result<AttributeValue, UpdateError> {
        use {
            AttributeValue::{List, Number},
            UpdateOperand::{IfNotExists, ListAppend, Minus, Path, Plus, Value},
        };

        match operand {
            Path(path) => self.copy(path.get(self.old).ok_or(UpdateError::MissingAttribute)?),
            Value(value) => self.copy(value),
            IfNotExists(path, default) => match path.get(self.old) {
                Some(value) => self.copy(value),
                None => self.evaluate(default),
            },
            ListAppend(left, right) | Plus(left, right) | Minus(left, right) => {
                match (operand, self.evaluate(left)?, self.evaluate(right)?) {
                    (ListAppend(..), left @ List(_), right) | (Plus(..), left @ Number(_), right) => {
                        sum(left, right)
                    }
                    (Minus(..), Number(left), Number(right)) => Ok(Number(left.minus(&right)?)),
                    _ => Err(UpdateError::WrongType),
                }
            }
        }
    }

    /// Checks the nesting of `value` at `path`, and counts the name that it will have there.
    fn check_target(&mut self, path: &AttributePath, value: &AttributeValue) -> Result<(), UpdateError> {
        if path.steps.len() + value.levels() > LEVELS_MAX {
            return Err(ValueError::TooDeep.into());
        }
        self.count(match path.steps.last() {
            None => path.name.len(),
            Some(PathStep::Key(key)) => key.len(),
            Some(PathStep::Index(_)) => 0,
        })
    }

    fn copy(&mut self, value: &AttributeValue) -> Result<AttributeValue, UpdateError> {
        self.count(value.size())?;
        Ok(value.clone())
    }

    fn count(&mut self, bytes: usize) -> Result<(), UpdateError> {
        self.copied_bytes += bytes;
        if self.copied_bytes > COPIED_BYTES_MAX { Err(UpdateError::TooLarge) } else { Ok(()) }
    }
}

fn sum(mut total: AttributeValue, more: AttributeValue) -> Result<AttributeValue, UpdateError> {
    match (&mut total, more) {
        (AttributeValue::Number(number), AttributeValue::Number(more)) => *number = number.plus(&more)?,
        (AttributeValue::List(list), AttributeValue::List(more)) => list.extend(more),
        (AttributeValue::StringSet(set), AttributeValue::StringSet(more)) => set.extend(more),
        (AttributeValue::NumberSet(set), AttributeValue::NumberSet(more)) => set.extend(more),
        (AttributeValue::BinarySet(set), AttributeValue::BinarySet(more)) => set.extend(more),
        _ => return Err(UpdateError::WrongType),
    }
    Ok(total)
}

/// The rest of `set` without `members`, unless nothing remains.
fn difference(set: &AttributeValue, members: &AttributeValue) -> Result<Option<AttributeValue>, UpdateError> {
    use AttributeValue::{BinarySet, NumberSet, StringSet};

    let rest = match (set, members) {
        (StringSet(set), StringSet(members)) => StringSet(set - members),
        (NumberSet(set), NumberSet(members)) => NumberSet(set - members),
        (BinarySet(set), BinarySet(members)) => BinarySet(set - members),
        _ => return Err(UpdateError::WrongType),
    };
    Ok((rest.size() > 0).then_some(rest))
}

/// Every copy ends up in the item, except for the terms of sums and the headers of appended lists. The margin covers
/// those, so that no update is refused whose result would fit.
const COPIED_BYTES_MAX: usize = ITEM_BYTES_MAX + (64 << 10);
