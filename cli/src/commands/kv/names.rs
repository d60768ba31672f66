//! Bucket names and keys as arguments: raw bytes or Base64, so that every listed name can be read and deleted.

use crate::{
    failure::Advise,
    help::ENCODING_OPTIONS,
    output::{shell_word, visible},
};
use anyhow::Context;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use clap::Args;
use rondel_import::text_or_base64;
use serde::Serialize;
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

/// Flags that name a bucket.
#[derive(Args, Debug, Clone)]
pub(crate) struct BucketArgs {
    /// The bucket
    bucket: OsString,
    /// The bucket is in Base64, as `--format json` prints binary names
    #[arg(long, help_heading = ENCODING_OPTIONS)]
    bucket_base64: bool,
}

impl BucketArgs {
    /// Returns the bucket's name, decoded from Base64 if the flag says so.
    ///
    /// # Errors
    /// It is not Base64.
    pub(crate) fn name(&self) -> anyhow::Result<Bytes> {
        name(&self.bucket, self.bucket_base64)
    }
}

/// Flags that name the beginning of keys.
#[derive(Args, Debug, Clone)]
pub(crate) struct PrefixArgs {
    /// Only keys that begin with this
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
    /// The prefix is in Base64, for a binary prefix
    #[arg(long, requires = "prefix", help_heading = ENCODING_OPTIONS)]
    prefix_base64: bool,
}

impl PrefixArgs {
    pub(super) fn is_given(&self) -> bool {
        self.prefix.is_some()
    }

    /// Returns the key prefix, which is empty if none was given.
    ///
    /// # Errors
    /// It is not Base64.
    pub(crate) fn bytes(&self) -> anyhow::Result<Bytes> {
        self.prefix.as_deref().map_or(Ok(Bytes::new()), |prefix| name(prefix, self.prefix_base64))
    }
}

/// Flags that name an object, but for its type.
#[derive(Args, Debug, Clone)]
pub(crate) struct ObjectArgs {
    #[command(flatten)]
    bucket: BucketArgs,
    /// The key
    key: OsString,
    /// The key is in Base64, as `--format json` prints binary names
    #[arg(long, help_heading = ENCODING_OPTIONS)]
    key_base64: bool,
}

impl ObjectArgs {
    /// Returns the bucket and key, decoded from Base64 where a flag says so.
    ///
    /// # Errors
    /// One of them is not Base64.
    pub(crate) fn names(&self) -> anyhow::Result<ObjectNames> {
        self.names_with(&self.key)
    }

    /// Returns the names of this object, and of those with `more` keys in its bucket.
    pub(super) fn all_names(&self, more: &[OsString]) -> anyhow::Result<Vec<ObjectNames>> {
        [&self.key].into_iter().chain(more).map(|key| self.names_with(key)).collect()
    }

    fn names_with(&self, key: &OsStr) -> anyhow::Result<ObjectNames> {
        Ok(ObjectNames { bucket: self.bucket.name()?, key: name(key, self.key_base64)? })
    }
}

/// Returns the bytes of a name, decoded from Base64 if `is_base64`.
pub(crate) fn name(given: &OsStr, is_base64: bool) -> anyhow::Result<Bytes> {
    if !is_base64 {
        return Ok(Bytes::copy_from_slice(given.as_bytes()));
    }
    let bytes = BASE64.decode(given.as_bytes());
    let bytes = bytes.with_context(|| format!("`{}` is not Base64", given.display()));
    Ok(bytes.advise(|| "give the name exactly as --format json lists it".into())?.into())
}

/// An object's bucket and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectNames {
    pub(crate) bucket: Bytes,
    pub(crate) key: Bytes,
}

impl ObjectNames {
    /// Returns `bucket/key` with control characters escaped, for text output.
    pub(crate) fn shown(&self) -> String {
        visible(&[&self.bucket, &b"/"[..], &self.key].concat())
    }

    /// Returns the command-line arguments that name this object.
    pub(crate) fn words(&self) -> String {
        let word = |name: &[u8], flag: &str| match std::str::from_utf8(name) {
            Ok(text) if !text.chars().any(char::is_control) => shell_word(text),
            _ => format!("{flag} {}", BASE64.encode(name)),
        };
        format!("{} {}", word(&self.bucket, "--bucket-base64"), word(&self.key, "--key-base64"))
    }

    /// Returns the names as fields for JSON output.
    pub(crate) fn told(&self) -> JsonNames {
        let ((bucket, bucket_base64), (key, key_base64)) =
            (text_or_base64(&self.bucket), text_or_base64(&self.key));
        JsonNames { bucket, bucket_base64, key, key_base64 }
    }
}

/// The names of an object in JSON: as text, or else in Base64.
#[derive(Debug, Serialize)]
pub(crate) struct JsonNames {
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        object: ObjectArgs,
    }

    fn names(words: &[&OsStr]) -> anyhow::Result<ObjectNames> {
        CommandLine::parse_from([OsStr::new("get")].iter().chain(words)).object.names()
    }

    #[test]
    fn a_name_is_whatever_bytes_were_listed() {
        let odd = ObjectNames { bucket: "b\u{eb}".into(), key: b"a\0\xff"[..].into() };
        let told = serde_json::to_value(odd.told()).unwrap();
        assert_eq!(told, serde_json::json!({ "bucket": "b\u{eb}", "key_base64": "YQD/" }));
        let listed = ["b\u{eb}", "--key-base64", told["key_base64"].as_str().unwrap()].map(OsStr::new);
        assert_eq!(names(&listed).unwrap(), odd);
        let raw = [OsStr::new("b"), OsStr::from_bytes(b"\xff")];
        assert_eq!(names(&raw).unwrap().key, b"\xff"[..]);
        assert!(names(&["b", "--key-base64", "!"].map(OsStr::new)).is_err());
    }

    #[test]
    fn the_words_of_a_command_name_the_same_object() {
        let plain = ObjectNames { bucket: "b".into(), key: "it's".into() };
        assert_eq!((plain.shown(), plain.words()), ("b/it's".to_owned(), r"b 'it'\''s'".to_owned()));
        let odd = ObjectNames { bucket: "b".into(), key: b"\xff"[..].into() };
        assert_eq!((odd.shown(), odd.words()), (r"b/\xff".to_owned(), "b --key-base64 /w==".to_owned()));
    }
}
