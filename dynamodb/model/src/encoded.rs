//! Items in their stored form, which are read in place. A decoded list of small maps takes a hundred times as much memory.

use crate::{
    AttributePath, AttributeValue, DecodeError, Item, LEVELS_MAX, PathStep, Projection,
    decode::Decoder,
    encode::{Encoder, FORMAT},
    encode_item,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::io::Write as _;

const IS_VALID: &str = "the item was validated";
/// The names in JSON of the types, by tag.
const TYPE_CODES: [&str; 11] = ["S", "N", "B", "BOOL", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];
const LIST: u8 = 6;
const MAP: u8 = 7;
/// The tag of a set exceeds that of its members by this much.
const SET_OFFSET: u8 = 8;

/// A valid result of [`encode_item`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedItem {
    bytes: Vec<u8>,
    /// Where each attribute begins, in the order of their names.
    starts: Vec<usize>,
    size: usize,
}

/// A value within an [`EncodedItem`], from its tag on. Equal values have equal bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct EncodedValue<'a>(&'a [u8]);

impl EncodedItem {
    /// Validates an encoding.
    pub fn new(bytes: Vec<u8>) -> Result<Self, DecodeError> {
        Self::with_levels(bytes, LEVELS_MAX).ok_or(DecodeError)
    }

    /// Returns the encoding.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The item's [`item_size`](crate::item_size).
    pub fn size(&self) -> usize {
        self.size
    }

    /// Whether the item has no attribute.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Decodes all attributes.
    pub fn decode(&self) -> Item {
        self.decode_only(|_| true)
    }

    /// Decodes the attributes with the wanted names.
    pub fn decode_only(&self, is_wanted: impl Fn(&str) -> bool) -> Item {
        let wanted = self.attributes().filter(|(name, _)| is_wanted(name));
        wanted.map(|(name, value)| (name.into(), value.decode())).collect()
    }

    /// Returns the item with only the wanted attributes.
    #[must_use]
    pub fn only(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        Self::of_attributes(self.attributes().filter(|(name, _)| is_wanted(name)).collect())
    }

    /// Returns the item with `part` in place of the attributes that it replaces, which must include all of its own.
    #[must_use]
    pub fn with(&self, part: &Item, is_replaced: impl Fn(&str) -> bool) -> Self {
        let part = Self::from(part);
        let kept = self.attributes().filter(|(name, _)| !is_replaced(name));
        let mut attributes = Vec::from_iter(kept.chain(part.attributes()));
        attributes.sort_by_key(|(name, _)| *name);
        Self::of_attributes(attributes)
    }

    /// Appends the item as clients receive it.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        write_map(&mut Decoder::new(&self.bytes[1..]), out).expect(IS_VALID);
    }

    pub(crate) fn get(&self, path: &AttributePath) -> Option<EncodedValue<'_>> {
        let name_at = |start: &usize| Decoder::new(&self.bytes[*start..]).text();
        let index = self.starts.binary_search_by_key(&Some(&*path.name), name_at).ok()?;
        path.steps.iter().try_fold(self.attribute(index).1, EncodedValue::child)
    }

    fn with_levels(bytes: Vec<u8>, levels: usize) -> Option<Self> {
        let mut input = Decoder::new(bytes.strip_prefix(&[FORMAT])?);
        let mut starts = Vec::new();
        let mut size = 0;
        for _ in 0..input.count()? {
            starts.push(bytes.len() - input.rest.len());
            size += input.text()?.len();
            size += skip(&mut input, levels)?;
        }
        input.rest.is_empty().then_some(Self { bytes, starts, size })
    }

    /// Wraps bytes that this crate has encoded.
    fn of_valid(bytes: Vec<u8>) -> Self {
        Self::with_levels(bytes, usize::MAX).expect("an encoding is valid")
    }

    fn of_attributes(attributes: Vec<(&str, EncodedValue<'_>)>) -> Self {
        let mut out = Encoder::default();
        out.tag(FORMAT)
            .each(attributes.into_iter(), |out, (name, value)| out.bytes(name.as_bytes()).raw(value.0));
        Self::of_valid(out.finish())
    }

    fn attributes(&self) -> impl Iterator<Item = (&str, EncodedValue<'_>)> {
        (0..self.starts.len()).map(|index| self.attribute(index))
    }

    fn attribute(&self, index: usize) -> (&str, EncodedValue<'_>) {
        let end = self.starts.get(index + 1).copied().unwrap_or(self.bytes.len());
        let mut input = Decoder::new(&self.bytes[self.starts[index]..end]);
        let name = input.text().expect(IS_VALID);
        (name, EncodedValue(input.rest))
    }
}

impl From<&Item> for EncodedItem {
    fn from(item: &Item) -> Self {
        Self::of_valid(encode_item(item))
    }
}

impl Default for EncodedItem {
    fn default() -> Self {
        Self::from(&Item::new())
    }
}

impl<'a> EncodedValue<'a> {
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn decode(self) -> AttributeValue {
        Decoder::new(self.0).value(usize::MAX).expect(IS_VALID)
    }

    pub(crate) fn type_code(self) -> &'static str {
        TYPE_CODES[usize::from(self.0[0])]
    }

    /// The number of members of a list, map or set, and `None` for other values.
    pub(crate) fn members(self) -> Option<usize> {
        (self.0[0] >= LIST).then(|| Decoder::new(&self.0[1..]).count())?
    }

    /// Whether a list or set has the value with this encoding.
    pub(crate) fn has_member(self, member: &[u8]) -> bool {
        let mut input = Decoder::new(&self.0[1..]);
        let count = input.count().unwrap_or(0);
        match self.0[0] {
            LIST => (0..count).any(|_| take(&mut input).is_some_and(|element| element.0 == member)),
            tag if tag == member[0] + SET_OFFSET => (0..count).any(|_| {
                // No encoding of a scalar is a prefix of another.
                let is_found = input.rest.starts_with(&member[1..]);
                skip_scalar(&mut input, member[0]).is_some() && is_found
            }),
            _ => false,
        }
    }

    fn child(self, step: &PathStep) -> Option<Self> {
        let mut input = Decoder::new(&self.0[1..]);
        match (self.0[0], step) {
            (LIST, PathStep::Index(index)) => {
                (0..input.count()?).filter_map(|_| take(&mut input)).nth(*index)
            }
            (MAP, PathStep::Key(key)) => {
                let mut entries =
                    (0..input.count()?).filter_map(|_| Some((input.text()?, take(&mut input)?)));
                entries.find(|(name, _)| *name == &**key).map(|(_, value)| value)
            }
            _ => None,
        }
    }
}

impl Projection {
    /// As [`Projection::apply`], without decoding.
    pub fn apply_in(&self, item: &EncodedItem) -> EncodedItem {
        let parts = Vec::from_iter(self.paths().iter().filter_map(|path| Some((path, item.get(path)?))));
        let attributes = Vec::from_iter(parts.chunk_by(|(left, _), (right, _)| left.name == right.name));

        let mut out = Encoder::default();
        out.tag(FORMAT).unsigned(attributes.len() as u128);
        for parts in attributes {
            assemble(out.bytes(parts[0].0.name.as_bytes()), parts, 0);
        }
        EncodedItem::of_valid(out.finish())
    }
}

/// Writes the value that consists of one or more sorted parts, whose first `depth` steps are the same.
fn assemble(out: &mut Encoder, parts: &[(&AttributePath, EncodedValue<'_>)], depth: usize) {
    let (first, whole) = parts[0];
    let children = parts.chunk_by(|(left, _), (right, _)| left.steps.get(depth) == right.steps.get(depth));
    let Some(step) = first.steps.get(depth) else {
        out.raw(whole.0);
        return;
    };

    out.tag(if matches!(step, PathStep::Key(_)) { MAP } else { LIST })
        .unsigned(children.clone().count() as u128);
    for child in children {
        if let PathStep::Key(key) = &child[0].0.steps[depth] {
            out.bytes(key.as_bytes());
        }
        assemble(out, child, depth + 1);
    }
}

fn take<'a>(input: &mut Decoder<'a>) -> Option<EncodedValue<'a>> {
    let start = input.rest;
    skip(input, usize::MAX)?;
    Some(EncodedValue(&start[..start.len() - input.rest.len()]))
}

/// Validates and skips a value of up to `levels`, and returns its [size](AttributeValue::size).
fn skip(input: &mut Decoder<'_>, levels: usize) -> Option<usize> {
    let below = levels.checked_sub(1)?;
    match input.tag()? {
        tag @ ..LIST => skip_scalar(input, tag),
        LIST => (0..input.count()?).try_fold(3, |size, _| Some(size + 1 + skip(input, below)?)),
        MAP => (0..input.count()?)
            .try_fold(3, |size, _| Some(size + 1 + input.text()?.len() + skip(input, below)?)),
        tag @ SET_OFFSET..=10 => (0..input.count()?)
            .try_fold(0, |size, _| Some(size + skip_scalar(input, tag - SET_OFFSET)?.max(1))),
        _ => None,
    }
}

fn skip_scalar(input: &mut Decoder<'_>, tag: u8) -> Option<usize> {
    match tag {
        0 => input.text().map(str::len),
        1 => input.number().map(|number| number.size()),
        2 => input.bytes().map(<[u8]>::len),
        _ => Some(1),
    }
}

fn write_map(input: &mut Decoder<'_>, out: &mut Vec<u8>) -> Option<()> {
    write_each(input, out, *b"{}", |input, out| {
        write_scalar(input, out, 0)?;
        out.push(b':');
        write_value(input, out)
    })
}

fn write_value(input: &mut Decoder<'_>, out: &mut Vec<u8>) -> Option<()> {
    let tag = input.tag()?;
    write!(out, "{{\"{}\":", TYPE_CODES.get(usize::from(tag))?).ok()?;
    match tag {
        ..LIST => write_scalar(input, out, tag),
        LIST => write_each(input, out, *b"[]", write_value),
        MAP => write_map(input, out),
        _ => write_each(input, out, *b"[]", |input, out| write_scalar(input, out, tag - SET_OFFSET)),
    }?;
    out.push(b'}');
    Some(())
}

fn write_scalar(input: &mut Decoder<'_>, out: &mut Vec<u8>, tag: u8) -> Option<()> {
    match tag {
        0 => serde_json::to_writer(out, input.text()?).ok(),
        1 => write!(out, "\"{}\"", input.number()?).ok(),
        2 => write!(out, "\"{}\"", STANDARD.encode(input.bytes()?)).ok(),
        _ => write!(out, "{}", tag != 3).ok(),
    }
}

fn write_each(
    input: &mut Decoder<'_>,
    out: &mut Vec<u8>,
    [open, close]: [u8; 2],
    write: impl Fn(&mut Decoder<'_>, &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    out.push(open);
    for index in 0..input.count()? {
        out.extend((index > 0).then_some(b','));
        write(input, out)?;
    }
    out.push(close);
    Some(())
}
