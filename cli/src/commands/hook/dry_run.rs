//! `rondel hook test`: calls a script in this process, with the limits and checks of a node.

use crate::{
    failure::{Kind, failure, failure_of},
    output::{Output, Report},
    rt,
};
use anyhow::Context as _;
use clap::{ArgGroup, Args};
use rondel_kv::{Bucket, Content};
use rondel_mapreduce::{HookStage, dry_run_hook};
use serde::Serialize;
use serde_json::Value;
use std::{
    io::{self, Write},
    path::PathBuf,
};

/// Arguments of `rondel hook test`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("write").required(true).args(["value", "file", "delete"])))]
pub(crate) struct Options {
    /// A JavaScript file, or a WebAssembly module
    script: PathBuf,
    /// The value of the write
    value: Option<String>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Test a delete instead of a put
    #[arg(long)]
    delete: bool,
    /// Run the script as a post-commit hook [default: as a pre-commit hook]
    #[arg(long)]
    post_commit: bool,
    /// The bucket type that the script sees
    #[arg(long = "type", value_name = "TYPE", default_value = "default")]
    bucket_type: String,
    /// The bucket that the script sees
    #[arg(long, default_value = "test")]
    bucket: String,
    /// The key that the script sees
    #[arg(long, default_value = "test")]
    key: String,
    /// The value's media type
    #[arg(long, value_name = "TYPE", default_value = "application/json")]
    content_type: String,
}

#[derive(Serialize)]
struct HookResult {
    result: Value,
}

impl Report for HookResult {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{:#}", self.result)
    }
}

pub(super) fn run(options: Options, output: Output) -> anyhow::Result<()> {
    let code = super::compiled(&options.script)?;
    let bucket = Bucket::typed(options.bucket_type, options.bucket)
        .map_err(|error| failure_of(Kind::Usage, error, "choose another name"))?;
    let value = match &options.file {
        Some(path) => crate::input::read(path).with_context(|| format!("cannot read {}", path.display()))?,
        None => options.value.unwrap_or_default().into(),
    };
    let content = match options.delete {
        true => Content::tombstone(),
        false => Content { value, content_type: Some(options.content_type.into()), ..Content::default() },
    };

    let stage = if options.post_commit { HookStage::PostCommit } else { HookStage::PreCommit };
    let advice = match stage {
        HookStage::PreCommit => "correct the script, or add --post-commit if it is a post-commit hook",
        HookStage::PostCommit => "correct the script",
    };
    let result = dry_run_hook(stage, code, &bucket, options.key.as_bytes(), &content, rt::unix_ms())
        .map_err(|why| failure(format!("the {stage} hook has failed: {why}"), advice))?
        .map_err(|why| failure(format!("the {stage} hook refuses the write: {why}"), "try another value"))?;
    Ok(output.report(&HookResult { result })?)
}
