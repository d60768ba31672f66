//! The flags that select keys, and the list of keys in a report.

use crate::{commands::kv::name, failure::failure, help::ENCODING_OPTIONS};
use anyhow::Context as _;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use indicatif::HumanCount;
use rondel_backup::Selection;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    io::{self, Write},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

/// Without `--keys`, a report names this many keys of each kind.
const EXAMPLES_MAX: u64 = 3;

#[derive(Args, Debug)]
pub(super) struct SelectionFlags {
    /// Only this bucket type; s3 for all S3 buckets, dynamodb for all tables
    #[arg(long = "type", value_name = "TYPE")]
    pub(super) bucket_type: Option<String>,
    /// Only this bucket; TYPE/NAME for one of a type, s3/NAME for an S3 bucket, dynamodb/NAME for a table [default type: default]
    #[arg(long, value_name = "BUCKET")]
    pub(super) bucket: Option<OsString>,
    /// The bucket is in Base64, as `--format json` prints binary names
    #[arg(long, requires = "bucket", help_heading = ENCODING_OPTIONS)]
    bucket_base64: bool,
    /// Only this key of the bucket; for a table, in DynamoDB's JSON
    #[arg(long, value_name = "KEY", requires = "bucket")]
    key: Option<OsString>,
    /// The key is in Base64, as `--format json` prints binary names
    #[arg(long, requires = "key", help_heading = ENCODING_OPTIONS)]
    key_base64: bool,
}

impl SelectionFlags {
    pub(super) fn read(&self) -> anyhow::Result<Selection> {
        let mut selection = Selection::default();
        selection.bucket_type.clone_from(&self.bucket_type);
        selection.bucket =
            self.bucket.as_deref().map(|bucket| name(bucket, self.bucket_base64)).transpose()?;
        selection.key = self.key.as_deref().map(|key| name(key, self.key_base64)).transpose()?;
        Ok(selection)
    }
}

/// As [`SelectionFlags`], for several buckets and keys.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("what").args(["bucket_type", "bucket"]).required(true).multiple(true)))]
pub(super) struct RewindSelectionFlags {
    /// This bucket type; s3 for all S3 buckets, dynamodb for all tables. May be repeated
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Vec<String>,
    /// This bucket; TYPE/NAME for one of a type, s3/NAME for an S3 bucket, dynamodb/NAME for a table. May be repeated
    #[arg(long, value_name = "BUCKET")]
    bucket: Vec<OsString>,
    /// The buckets are in Base64, as `--format json` prints binary names
    #[arg(long, requires = "bucket", help_heading = ENCODING_OPTIONS)]
    bucket_base64: bool,
    /// Only this key; for a table, in DynamoDB's JSON. May be repeated
    #[arg(long, value_name = "KEY", requires = "bucket", group = "some_keys")]
    key: Vec<OsString>,
    /// Only the keys in this file, one on each line
    #[arg(long, value_name = "FILE", requires = "bucket", group = "some_keys")]
    keys_from: Option<PathBuf>,
    /// Only the keys that begin with this
    #[arg(long, value_name = "PREFIX", group = "some_keys")]
    prefix: Option<OsString>,
    /// The keys or the prefix are in Base64, as `--format json` prints binary names
    #[arg(long, requires = "some_keys", help_heading = ENCODING_OPTIONS)]
    key_base64: bool,
}

impl RewindSelectionFlags {
    /// Returns one selection for each bucket, or else for each type.
    pub(super) fn read(&self) -> anyhow::Result<Vec<Selection>> {
        let decode = |key: &OsStr| name(key, self.key_base64);
        let mut keys = Selection::default();
        keys.prefix = self.prefix.as_deref().map(decode).transpose()?;
        match (&self.key[..], &self.keys_from) {
            (_, Some(path)) => keys.keys = read_keys(path, decode)?,
            ([only], None) => keys.key = Some(decode(only)?),
            (several, None) => keys.keys = several.iter().map(|key| decode(key)).collect::<Result<_, _>>()?,
        }
        if keys.prefix.as_ref().is_some_and(Bytes::is_empty) {
            return Err(failure("--prefix is empty", "leave it out to rewind all keys"));
        }

        let select = |bucket_type: Option<&String>, bucket: Option<Bytes>| {
            let mut selection = keys.clone();
            selection.bucket_type = bucket_type.cloned();
            selection.bucket = bucket;
            selection
        };
        match (&self.bucket_type[..], &self.bucket[..]) {
            (types, []) => Ok(types.iter().map(|kind| select(Some(kind), None)).collect()),
            (types @ ([] | [_]), buckets) => buckets
                .iter()
                .map(|bucket| Ok(select(types.first(), Some(name(bucket, self.bucket_base64)?))))
                .collect(),
            _ => Err(failure(
                "several --type leave the type of a --bucket open",
                "give each bucket as TYPE/NAME",
            )),
        }
    }
}

fn read_keys(
    path: &Path,
    decode: impl Fn(&OsStr) -> anyhow::Result<Bytes>,
) -> anyhow::Result<BTreeSet<Bytes>> {
    let text = crate::input::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    if text.starts_with(b"\xFF\xFE") || text.starts_with(b"\xFE\xFF") {
        return Err(failure(format!("{} is in UTF-16", path.display()), "save it in UTF-8"));
    }

    let lines = text.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(&text).split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty());
    let keys = lines.map(|line| decode(OsStr::from_bytes(line))).collect::<anyhow::Result<BTreeSet<_>>>()?;
    // An empty list would select every key.
    match keys.is_empty() {
        true => Err(failure(format!("{} lists no key", path.display()), "write one key on each line")),
        false => Ok(keys),
    }
}

/// The number of keys of each kind, and some or all of their names.
#[derive(Serialize)]
pub(super) struct KeyList {
    #[serde(flatten)]
    counts: BTreeMap<&'static str, u64>,
    keys: Vec<ListedKey>,
    /// The number of keys that only `--keys` would list.
    unlisted: u64,
    #[serde(skip)]
    names_all: bool,
}

#[derive(Serialize)]
struct ListedKey {
    change: &'static str,
    /// `type`, `bucket` and `key`. A binary name has the suffix `_base64`.
    #[serde(flatten)]
    names: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip)]
    text: String,
}

impl KeyList {
    pub(super) fn new(kinds: &[&'static str], names_all: bool) -> Self {
        Self {
            counts: kinds.iter().map(|kind| (*kind, 0)).collect(),
            keys: Vec::new(),
            unlisted: 0,
            names_all,
        }
    }

    pub(super) fn count(&self, change: &str) -> u64 {
        self.counts.get(change).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, change: &'static str, parts: [&[u8]; 3], reason: Option<&str>) {
        let count = self.counts.entry(change).or_default();
        *count += 1;
        if *count > EXAMPLES_MAX && !self.names_all {
            self.unlisted += 1;
            return;
        }

        let field = |(field, name): (&str, &[u8])| match str::from_utf8(name) {
            Ok(text) => (field.to_owned(), text.to_owned()),
            Err(_) => (format!("{field}_base64"), BASE64_STANDARD.encode(name)),
        };
        let names = ["type", "bucket", "key"].into_iter().zip(parts).map(field).collect();
        self.keys.push(ListedKey {
            change,
            names,
            reason: reason.map(str::to_owned),
            text: parts.map(printable).join("/"),
        });
    }

    /// Writes the count of one kind under `label`, and its keys.
    pub(super) fn write(&self, out: &mut dyn Write, change: &str, label: &str) -> io::Result<()> {
        let count = self.count(change);
        writeln!(out, "  {label}: {}", HumanCount(count))?;

        let mut keys: Vec<_> = self.keys.iter().filter(|key| key.change == change).collect();
        keys.sort_by_key(|key| &key.text);
        for ListedKey { text, reason, .. } in &keys {
            writeln!(
                out,
                "    {text}{}",
                reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
            )?;
        }
        match count - keys.len() as u64 {
            0 => Ok(()),
            more => writeln!(out, "    and {} more; --keys lists all", HumanCount(more)),
        }
    }
}

/// Returns a name without the control characters that a terminal would act on.
fn printable(name: &[u8]) -> String {
    let escaped =
        |letter: char| if letter.is_control() { letter.escape_default().to_string() } else { letter.into() };
    str::from_utf8(name)
        .map_or_else(|_| name.escape_ascii().to_string(), |text| text.chars().map(escaped).collect())
}
