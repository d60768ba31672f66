//! `rondel hook`: stores, tests and lists commit hooks.

mod dry_run;
mod list;

use super::kv::gave_up;
use crate::{
    credentials,
    failure::{Kind, failure_of},
    output::{Output, Report},
    rt,
    targets::{AdminHosts, PbHosts},
};
use anyhow::Context as _;
use clap::Subcommand;
use rondel_client::{
    Client,
    messages::{RpbContent, RpbPutReq, RpbPutResp},
};
use rondel_mapreduce::{SCRIPT_BUCKET, ScriptName};
use rondel_script::{CODE_BYTES_MAX, Engine, Function, Request};
use serde::Serialize;
use std::{
    io::{self, BufRead as _, BufReader, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// The subcommands of `rondel hook`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Store a script, and print the name by which the properties precommit and postcommit refer to it
    Upload {
        /// A JavaScript file, or a WebAssembly module
        file: PathBuf,
        #[command(flatten)]
        hosts: PbHosts,
    },
    /// Run a script on a sample value, without a cluster, and print what it would write
    Test(dry_run::Options),
    /// List the hooks of bucket types and buckets, and their recent failures
    List {
        #[command(flatten)]
        hosts: AdminHosts,
    },
}

#[derive(Serialize)]
struct Uploaded {
    name: String,
}

impl Report for Uploaded {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.name)
    }
}

pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Upload { file, hosts } => upload(&file, &hosts, output),
        Command::Test(options) => dry_run::run(options, output),
        Command::List { hosts } => rt::single_threaded()?.block_on(list::run(&hosts, output)),
    }
}

fn upload(file: &Path, hosts: &PbHosts, output: Output) -> anyhow::Result<()> {
    let code = compiled(file)?;
    let name = ScriptName::new(&file.file_name().unwrap_or_default().to_string_lossy(), &code);
    let client = Client::with_login(
        hosts.resolve()?,
        rondel_client::Options::default(),
        credentials::login()?.as_ref(),
    );
    let media_type = if code.starts_with(WASM_MAGIC) { "application/wasm" } else { "text/javascript" };
    let put = RpbPutReq {
        bucket: SCRIPT_BUCKET.into(),
        key: Some(name.key().into()),
        content: RpbContent {
            value: code.into(),
            content_type: Some(media_type.into()),
            ..RpbContent::default()
        },
        // With an id, an equal value is replaced, and does not become a sibling.
        request_id: Some(client.new_request_id()),
        ..RpbPutReq::default()
    };
    rt::single_threaded()?.block_on(client.call::<RpbPutResp>(&put)).map_err(gave_up)?;
    Ok(output.report_outcome(&Uploaded { name: name.to_string() })?)
}

/// Reads a script, and checks that it compiles.
fn compiled(path: &Path) -> anyhow::Result<Vec<u8>> {
    let shown = path.display();
    let code = read_code(path).with_context(|| format!("cannot read {shown}"))?;
    if code.len() > CODE_BYTES_MAX {
        return Err(failure_of(
            Kind::Usage,
            format!("{shown} has more than {CODE_BYTES_MAX} bytes"),
            "make it smaller",
        ));
    }
    let function = Some(Function { code: code.clone(), arg: "null".into() });
    let request =
        Request { function, now_ms: rt::unix_ms(), budget: Duration::from_secs(1), calls: Vec::new() };
    match Engine::default().answer(request).error {
        None => Ok(code),
        Some(why) => {
            let advice = "give a JavaScript file with a function, or a WebAssembly module";
            Err(failure_of(Kind::Usage, format!("{shown} does not compile: {why}"), advice))
        }
    }
}

/// Reads a WebAssembly module as it is, and JavaScript as UTF-8. It stops one byte beyond the size limit.
fn read_code(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = BufReader::new(crate::input::open(path)?);
    let reader: Box<dyn Read> = match file.fill_buf()?.starts_with(WASM_MAGIC) {
        true => Box::new(file),
        false => Box::new(rondel_import::decode_text(file)?),
    };

    let mut code = Vec::new();
    reader.take(CODE_BYTES_MAX as u64 + 1).read_to_end(&mut code)?;
    Ok(code)
}

const WASM_MAGIC: &[u8] = b"\0asm";
