//! `rondel search schema`: lists, prints, stores and deletes schemas.

use super::{Confirmation, cluster, with_parameters};
use crate::{
    failure::{Kind, failure_of},
    output::{Output, Report, visible_lines},
    targets::AdminHosts,
};
use anyhow::Context as _;
use clap::Args;
use rondel_admin::api::search::{Schema, SchemaNames};
use serde_json::{Value, json};
use std::{
    io::{self, IsTerminal as _, Read as _, Write},
    path::{Path, PathBuf},
};

/// A larger file is refused without being read. No node would accept it.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Arguments of `rondel search schema`.
#[derive(Args, Debug)]
pub(super) struct Options {
    /// The name of the schema [default: list the stored schemas]
    name: Option<String>,
    /// Store this file, in Solr's XML format, as the schema; indexes that use the schema are rebuilt
    #[arg(long, value_name = "FILE", requires = "name")]
    file: Option<PathBuf>,
    /// Delete the schema, which no index may use
    #[arg(long, requires = "name", conflicts_with = "file")]
    delete: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

pub(super) async fn run(
    Options { name, file, delete, hosts }: Options,
    output: Output,
) -> anyhow::Result<()> {
    let Some(name) = name else {
        return Ok(output.report(&cluster::get::<SchemaNames>(&hosts, "/v1/search/schemas").await?)?);
    };
    if delete {
        cluster::change::<Value>(&hosts, "/v1/search/schema/delete", &json!({ "name": name })).await?;
        return Ok(output.report(&Confirmation { name, done: "deleted" })?);
    }

    let Some(file) = file else {
        let schema: Schema =
            cluster::get(&hosts, &with_parameters("/v1/search/schema", [("name", name)])).await?;
        return Ok(output.report(&schema)?);
    };
    cluster::change::<Value>(&hosts, "/v1/search/schema", &Schema::new(&name, read(&file)?)).await?;
    Ok(output.report(&Confirmation { name, done: "stored" })?)
}

fn read(path: &Path) -> anyhow::Result<String> {
    let (mut xml, shown) = (Vec::new(), path.display());
    let read = crate::input::open(path)
        .and_then(rondel_import::decode_text)
        .and_then(|text| text.take(FILE_BYTES_MAX + 1).read_to_end(&mut xml));
    if read.with_context(|| format!("cannot read {shown}"))? as u64 > FILE_BYTES_MAX {
        let message = format!("{shown} has more than {} MiB", FILE_BYTES_MAX >> 20);
        return Err(failure_of(Kind::Usage, message, "give a schema in Solr's XML format"));
    }
    String::from_utf8(xml).map_err(|_| {
        failure_of(Kind::Usage, format!("{shown} is neither UTF-8 nor UTF-16"), "save it as UTF-8")
    })
}

impl Report for SchemaNames {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.schemas.iter().try_for_each(|name| writeln!(out, "{name}"))
    }
}

impl Report for Schema {
    const IS_VERBATIM: bool = true;

    /// A file or a pipe gets the schema as it was stored.
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match io::stdout().is_terminal() {
            true => writeln!(out, "{}", visible_lines(self.xml.replace("\r\n", "\n").trim_end().as_bytes())),
            false => out.write_all(self.xml.as_bytes()),
        }
    }
}
