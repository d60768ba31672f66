//! Document paths such as `a.b[2]`, and the projection of an item onto them.

use crate::{AttributeValue, Item, error::excerpt};
use std::{fmt, sync::Arc};

/// The place of a value in an item. A path sorts directly before its extensions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttributePath {
    /// The top-level attribute.
    pub name: Arc<str>,
    /// The way into its maps and lists.
    pub steps: Vec<PathStep>,
}

/// One step into a nested value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "DynamoDB's grammar fixes the variants")]
pub enum PathStep {
    /// An entry of a map.
    Key(Arc<str>),
    /// An element of a list.
    Index(usize),
}

impl AttributePath {
    /// The path of a top-level attribute. Dots and brackets in `name` have no special meaning.
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), steps: Vec::new() }
    }

    /// The value at this path.
    pub fn get<'a>(&self, item: &'a Item) -> Option<&'a AttributeValue> {
        self.ancestor(item, self.steps.len())
    }

    /// Whether `item` has the map or list that the last step needs.
    pub(crate) fn has_parent(&self, item: &Item) -> bool {
        self.steps.last().is_none_or(|last| {
            matches!(
                (last, self.ancestor(item, self.steps.len() - 1)),
                (PathStep::Key(_), Some(AttributeValue::Map(_)))
                    | (PathStep::Index(_), Some(AttributeValue::List(_)))
            )
        })
    }

    /// Sets or removes the value at this path, or returns `None` if it has no parent. Past its end, a list grows by one.
    pub(crate) fn write(&self, item: &mut Item, value: Option<AttributeValue>) -> Option<()> {
        let Some((last, steps)) = self.steps.split_last() else {
            write_entry(item, &self.name, value);
            return Some(());
        };
        let parent =
            steps.iter().try_fold(item.get_mut(&*self.name)?, |parent, step| match (parent, step) {
                (AttributeValue::Map(map), PathStep::Key(key)) => map.get_mut(&**key),
                (AttributeValue::List(list), PathStep::Index(index)) => list.get_mut(*index),
                _ => None,
            })?;

        match (parent, last) {
            (AttributeValue::Map(map), PathStep::Key(key)) => write_entry(map, key, value),
            (AttributeValue::List(list), &PathStep::Index(index)) => match value {
                _ if index >= list.len() => list.extend(value),
                Some(value) => list[index] = value,
                None => drop(list.remove(index)),
            },
            _ => return None,
        }
        Some(())
    }

    fn ancestor<'a>(&self, item: &'a Item, steps: usize) -> Option<&'a AttributeValue> {
        self.steps.iter().take(steps).try_fold(item.get(&*self.name)?, |parent, step| match (parent, step) {
            (AttributeValue::Map(map), PathStep::Key(key)) => map.get(&**key),
            (AttributeValue::List(list), PathStep::Index(index)) => list.get(*index),
            _ => None,
        })
    }
}

/// The form in DynamoDB's messages: `[a, b, [2]]`.
impl fmt::Display for AttributePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", excerpt(&self.name))?;
        for step in &self.steps {
            match step {
                PathStep::Key(key) => write!(f, ", {}", excerpt(key))?,
                PathStep::Index(index) => write!(f, ", [{index}]")?,
            }
        }
        f.write_str("]")
    }
}

/// The parts of an item that a read returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Projection {
    paths: Vec<AttributePath>,
}

impl Projection {
    /// The projection onto `paths`, which may overlap.
    pub fn new(mut paths: Vec<AttributePath>) -> Self {
        paths.sort();
        Self { paths }
    }

    /// The paths, sorted.
    pub fn paths(&self) -> &[AttributePath] {
        &self.paths
    }

    /// The parts that `item` has. Elements of a list keep their order, without gaps.
    pub fn apply(&self, item: &Item) -> Item {
        let parts: Vec<_> = self.paths.iter().filter_map(|path| Some((path, path.get(item)?))).collect();
        assemble(&parts)
    }
}

/// Builds an item from parts of one item, which must be sorted by path.
pub(crate) fn assemble(parts: &[(&AttributePath, &AttributeValue)]) -> Item {
    let attributes = parts.chunk_by(|(left, _), (right, _)| left.name == right.name);
    attributes.map(|parts| (parts[0].0.name.to_string(), assemble_value(parts, 0))).collect()
}

/// Builds a value from one or more parts whose first `depth` steps are the same.
fn assemble_value(parts: &[(&AttributePath, &AttributeValue)], depth: usize) -> AttributeValue {
    let mut map = Item::new();
    let mut list = Vec::new();
    for child in parts.chunk_by(|(left, _), (right, _)| left.steps.get(depth) == right.steps.get(depth)) {
        let (path, value) = child[0];
        match path.steps.get(depth) {
            None => return value.clone(),
            Some(PathStep::Key(key)) => write_entry(&mut map, key, Some(assemble_value(child, depth + 1))),
            Some(PathStep::Index(_)) => list.push(assemble_value(child, depth + 1)),
        }
    }
    if list.is_empty() { AttributeValue::Map(map) } else { AttributeValue::List(list) }
}

fn write_entry(map: &mut Item, name: &str, value: Option<AttributeValue>) {
    match value {
        Some(value) => map.insert(name.into(), value),
        None => map.remove(name),
    };
}
