//! The names of the property sets of bucket types and buckets.

use crate::bucket::{Bucket, DEFAULT_TYPE};
use bytes::Bytes;
use std::fmt::Write as _;

/// What a property set is about.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Name {
    Type(Bytes),
    Bucket(Bucket),
}

/// Returns the bucket type that a property set belongs to, directly or through a bucket.
#[must_use]
pub fn type_of_set(name: &str) -> Option<Bytes> {
    Some(match Name::read(name)? {
        Name::Type(kind) => kind,
        Name::Bucket(bucket) => bucket.kind().clone(),
    })
}

/// Whether a property set belongs to the default type itself.
#[must_use]
pub fn is_default_type(name: &str) -> bool {
    matches!(Name::read(name), Some(Name::Type(kind)) if kind == DEFAULT_TYPE)
}

pub(super) fn type_name(kind: &[u8]) -> String {
    format!("type/{}", escaped(kind))
}

pub(super) fn bucket_name(bucket: &Bucket) -> String {
    format!("bucket/{}/{}", escaped(bucket.kind()), escaped(bucket.name()))
}

impl Name {
    /// Parses a set's name. Returns `None` for unknown forms, which a newer release may store.
    pub(super) fn read(name: &str) -> Option<Self> {
        let parts: Vec<&str> = name.split('/').collect();
        match parts[..] {
            ["type", kind] => Some(Self::Type(unescaped(kind)?)),
            ["bucket", kind, name] => {
                Bucket::typed(unescaped(kind)?, unescaped(name)?).ok().map(Self::Bucket)
            }
            _ => None,
        }
    }
}

/// Percent-encodes a name for use in the name of a property set. [`unescaped`] reverses it.
#[must_use]
pub fn escaped(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for &byte in name {
        match byte {
            b'-' | b'_' | b'.' | b'~' | b' ' | b'@' | b':' | b'+' => text.push(char::from(byte)),
            _ if byte.is_ascii_alphanumeric() => text.push(char::from(byte)),
            _ => write!(text, "%{byte:02X}").expect("text grows"),
        }
    }
    text
}

/// Decodes the output of [`escaped`], or returns `None` if it is malformed.
#[must_use]
pub fn unescaped(text: &str) -> Option<Bytes> {
    let mut name = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'%' {
            name.push(byte);
            continue;
        }
        let (digits, after) = rest.split_first_chunk::<2>()?;
        name.push(u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
        rest = after;
    }
    Some(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_name_comes_back(
            kind in prop::collection::vec(any::<u8>(), 1..40),
            name in prop::collection::vec(any::<u8>(), 1..40),
        ) {
            let bucket = Bucket::typed(kind.clone(), name).unwrap();
            prop_assert_eq!(Name::read(&type_name(&kind)), Some(Name::Type(kind.into())));
            prop_assert_eq!(Name::read(&bucket_name(&bucket)), Some(Name::Bucket(bucket)));
        }

        #[test]
        fn no_text_is_too_strange(text: String) {
            let _ = Name::read(&text);
        }
    }

    #[test]
    fn names_never_change() {
        let bucket = Bucket::typed("t/1", "müsli").unwrap();
        assert_eq!(bucket_name(&bucket), "bucket/t%2F1/m%C3%BCsli");
        assert_eq!(type_name(b"no_siblings"), "type/no_siblings");
    }
}
