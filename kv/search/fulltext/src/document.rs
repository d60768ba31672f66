//! Documents: the named, typed values that an index holds for one sibling of an object.
//!
//! [`Schema::extract`] makes a [`Document`] from a [`Source`]. Segments store terms only, so a search extracts the
//! document again from the object in order to return its stored fields.

mod value;

pub use value::Value;

use crate::{
    preemption::sampled_checkpoint,
    schema::{Kind, Schema},
};
use std::collections::BTreeMap;

/// One sibling of an object, with the names that identify it.
#[derive(Clone, Debug)]
pub struct Source<'a> {
    /// Becomes `_yz_rt`.
    pub bucket_type: &'a [u8],
    /// Becomes `_yz_rb`.
    pub bucket: &'a [u8],
    /// Becomes `_yz_rk`.
    pub key: &'a [u8],
    /// Becomes `_yz_vtag`. Set only if the object has siblings.
    pub vtag: Option<&'a str>,
    /// The content.
    pub body: Body<'a>,
    /// User metadata. Names match in any letter case, with or without the prefix `x-riak-meta-`.
    pub metadata: &'a [(&'a [u8], &'a [u8])],
}

/// The content of a [`Source`].
#[derive(Clone, Debug)]
pub enum Body<'a> {
    /// An opaque value, which is read according to its media type.
    Value {
        /// The media type, with or without parameters.
        content_type: &'a str,
        /// Takes precedence over a `charset` parameter of `content_type`.
        charset: Option<&'a str>,
        /// A compressed value is unreadable.
        content_encoding: Option<&'a str>,
        /// The value.
        bytes: &'a [u8],
    },
    /// A CRDT, flattened to Yokozuna's field names.
    Fields(Vec<(String, Value)>),
    /// Content that the caller could not decode.
    Unreadable,
}

/// The fields of one sibling of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Document {
    /// Names and values in the order of the source; each value has the kind of its field. A multi-valued field
    /// repeats its name. The copies that `copyField` makes directly follow their original.
    pub fields: Vec<(String, Value)>,
}

impl Document {
    /// Estimates the memory that the document takes while it is indexed. Text counts four times, for its tokens.
    pub fn memory_bytes(&self) -> usize {
        let field_bytes = |(name, value): &(String, Value)| {
            let text_bytes = if let Value::Text(text) = value { text.len() } else { 0 };
            size_of::<(String, Value)>() + name.len() + 4 * text_bytes
        };
        self.fields.iter().map(field_bytes).sum()
    }

    /// Returns the stored fields that match a name or glob in `wanted`, or all of them if `wanted` is empty.
    ///
    /// A multi-valued field is an array. A field of [`Kind::Auto`] is an array only if it has several values.
    pub fn stored(&self, schema: &Schema, wanted: &[String]) -> Vec<(String, serde_json::Value)> {
        let mut stored: Vec<(&str, bool, Vec<serde_json::Value>)> = Vec::new();
        let mut places = BTreeMap::new();
        let mut fields = self.fields.iter().peekable();
        while let Some((name, value)) = fields.next() {
            sampled_checkpoint();
            let Some(field) = schema.field(name) else { continue };
            if field.kind == Kind::Auto && matches!(value, Value::Text(_)) {
                // The catch-all field returns the object's own `text`, not a second copy of all other fields.
                for copy in schema.copies(name) {
                    fields.next_if(|(next, _)| *next == copy.destination);
                }
            }
            if field.is_stored && (wanted.is_empty() || wanted.iter().any(|glob| matches_glob(glob, name))) {
                let place = *places.entry(name).or_insert_with(|| {
                    stored.push((name, field.is_multi_valued && !schema.is_auto(name), Vec::new()));
                    stored.len() - 1
                });
                stored[place].2.push(value.to_json());
            }
        }
        let to_json = |(name, is_array, mut values): (&str, bool, Vec<_>)| {
            let json = if is_array || values.len() > 1 { values.into() } else { values.swap_remove(0) };
            (name.to_owned(), json)
        };
        stored.into_iter().map(to_json).collect()
    }
}

/// Whether `name` matches `glob`, in which `*` stands for any text.
fn matches_glob(glob: &str, name: &str) -> bool {
    sampled_checkpoint();
    let Some((prefix, glob)) = glob.split_once('*') else { return glob == name };
    let (middle, suffix) = glob.rsplit_once('*').unwrap_or(("", glob));
    let rest = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    rest.and_then(|rest| middle.split('*').try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}
