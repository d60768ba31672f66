//! `rondel backup diff` and `rondel backup get`: look into backups, without a cluster.

use super::{
    errors::restore_failure,
    location::{self, KeyFile},
    moment::MomentFlag,
    selection::{KeyList, SelectionFlags},
};
use crate::output::{Output, Report};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Args;
use indicatif::HumanCount;
use rondel_backup::{KeyChange, RowContent};
use rondel_kv::Content;
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    io::{self, Write},
    path::PathBuf,
};

#[derive(Args, Debug)]
pub(crate) struct Diff {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    key_file: KeyFile,
    /// The earlier backup: its name, a time (ISO 8601, UTC unless it has an offset), or an age such as 10m
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    from: MomentFlag,
    /// The later backup [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    to: Option<MomentFlag>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// List all keys that differ
    #[arg(long)]
    keys: bool,
}

#[derive(Args, Debug)]
#[command(mut_arg("key", |key| key.required(true)), mut_arg("bucket", |bucket| bucket.required(true)))]
pub(crate) struct Get {
    /// The backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    key_file: KeyFile,
    /// The backup: its name, a time (ISO 8601, UTC unless it has an offset), or an age such as 10m [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = MomentFlag::parse)]
    at: Option<MomentFlag>,
    #[command(flatten)]
    selection: SelectionFlags,
}

#[derive(Serialize)]
struct DiffOutput {
    from: String,
    to: String,
    unchanged: u64,
    #[serde(flatten)]
    keys: KeyList,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Report for DiffOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "from {} to {}", self.from, self.to)?;
        for change in ["added", "changed", "removed"] {
            self.keys.write(out, change, change)?;
        }
        if self.keys.count("unreadable") > 0 {
            self.keys.write(out, "unreadable", "unreadable")?;
        }
        writeln!(out, "  unchanged: {}", HumanCount(self.unchanged))?;
        self.warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))
    }
}

pub(super) fn diff(flags: &Diff, output: Output) -> anyhow::Result<()> {
    let directory = location::open(&flags.folder, &flags.key_file, output)?;
    let mut keys = KeyList::new(&["added", "changed", "removed", "unreadable"], flags.keys);
    let list = |names: [&[u8]; 3], change| {
        let change = match change {
            KeyChange::Added => "added",
            KeyChange::Changed => "changed",
            KeyChange::Removed => "removed",
            KeyChange::Unreadable => "unreadable",
        };
        keys.add(change, names, None);
    };

    let backups =
        (flags.from.explain("--from", output), flags.to.as_ref().map(|to| to.explain("--to", output)));
    let report =
        rondel_backup::diff(&directory, &flags.selection.read()?, backups, list).map_err(restore_failure)?;
    let rondel_backup::DiffReport { from, to, unchanged, warnings, .. } = report;
    Ok(output.report(&DiffOutput { from, to, unchanged, keys, warnings })?)
}

#[derive(Serialize)]
struct GetOutput {
    backup: String,
    /// The siblings of an object, or the one value of any other key.
    values: Vec<Value>,
    #[serde(skip)]
    contents: Vec<RowContent>,
}

impl Report for GetOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.contents[..] {
            // The data has been written already.
            [RowContent::S3(_)] => Ok(()),
            [RowContent::Values(values)] if values.len() == 1 => out.write_all(&values[0].value),
            _ => self.values.iter().try_for_each(|value| writeln!(out, "{value}")),
        }
    }
}

pub(super) fn get(flags: &Get, output: Output) -> anyhow::Result<()> {
    let directory = location::open(&flags.folder, &flags.key_file, output)?;
    let mut s3_data: Box<dyn Write> =
        if output.is_json() { Box::new(io::sink()) } else { Box::new(io::stdout()) };
    let at = flags.at.as_ref().map(|at| at.explain("--at", output));
    let found = rondel_backup::get(&directory, &flags.selection.read()?, at, &mut s3_data);
    let found = found.map_err(restore_failure)?;
    s3_data.flush()?;

    found.warnings.iter().for_each(|warning| output.warn(warning));
    if flags.at.as_ref().and_then(MomentFlag::unix_ms).is_some() {
        output.note(format!("the backup {}", found.backup));
    }

    let values: Vec<_> = found.contents.iter().flat_map(to_json).collect();
    if values.len() > 1 && !output.is_json() {
        output.warn(format!("the key has {} values, so each is a line of JSON", values.len()));
    }
    Ok(output.report(&GetOutput { backup: found.backup, values, contents: found.contents })?)
}

fn to_json(content: &RowContent) -> Vec<Value> {
    match content {
        RowContent::Values(values) => values.iter().map(sibling_json).collect(),
        RowContent::Item(item) => vec![rondel_backup::item_to_json(item)],
        RowContent::S3(record) => vec![json!(record)],
        RowContent::Opaque(item) => vec![json!({ "item_base64": BASE64_STANDARD.encode(item) })],
        other => other.crdt_json().into_iter().collect(),
    }
}

fn sibling_json(content: &Content) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pairs = |pairs: &[(Vec<u8>, Option<Vec<u8>>)]| {
        pairs.iter().map(|(name, value)| json!([text(name), value.as_deref().map(text)])).collect::<Vec<_>>()
    };

    let mut json = match str::from_utf8(&content.value) {
        Ok(value) => json!({ "value": value }),
        Err(_) => json!({ "value_base64": BASE64_STANDARD.encode(&content.value) }),
    };
    json["content_type"] = json!(content.content_type.as_deref().map(text));
    for (field, pairs) in [("metadata", pairs(&content.user_metadata)), ("indexes", pairs(&content.indexes))]
    {
        if !pairs.is_empty() {
            json[field] = pairs.into();
        }
    }
    json
}
