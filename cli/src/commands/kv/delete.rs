//! `rondel kv delete`: deletes what the context has seen, or what is there now.

use super::{
    Address, Connection, context_from, gave_up,
    names::{ObjectNames, ToldNames},
};
use crate::output::{Output, Report, visible};
use clap::Args;
use indicatif::HumanBytes;
use rondel_import::Text;
use rondel_proto::riak::{
    Code, QuorumArg,
    messages::{RpbContent, RpbDelReq, RpbGetReq, RpbGetResp},
};
use serde::Serialize;
use std::io::{self, Write};

/// Arguments of `rondel kv delete`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    address: Address,
    /// Delete what was read with this context; without it, what is there now
    #[arg(long, value_name = "BASE64")]
    context: Option<String>,
    /// Replicas that must acknowledge: a number, one, quorum, all
    #[arg(long)]
    w: Option<QuorumArg>,
    /// Replicas among them that must have it on disk, at least one [default: all of them]
    #[arg(long)]
    dw: Option<QuorumArg>,
    #[command(flatten)]
    connection: Connection,
}

/// Deletes the object; that there is none is no error.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let client = options.connection.client()?;
    let object = options.address.object.names()?;
    let (ObjectNames { bucket, key }, bucket_type) = (object.clone(), options.address.bucket_type());
    // A data type says that it is there, and no more.
    let read = |head| RpbGetReq {
        bucket: bucket.clone(),
        key: key.clone(),
        r#type: bucket_type.clone(),
        head: Some(head),
        timeout: options.connection.timeout_ms(),
        ..RpbGetReq::default()
    };
    let seen: RpbGetResp = match client.call(&read(false)).await {
        Err(error) if error.is_refusal() => client.call(&read(true)).await.map_err(gave_up)?,
        seen => seen.map_err(gave_up)?,
    };
    let was: Vec<Was> =
        seen.content.iter().filter(|content| content.deleted != Some(true)).map(Was::new).collect();
    let vclock = context_from(options.context.as_ref())?.or(seen.vclock);
    let request = RpbDelReq {
        bucket,
        key,
        r#type: bucket_type,
        vclock,
        w: options.w.map(QuorumArg::to_wire),
        dw: options.dw.map(QuorumArg::to_wire),
        timeout: options.connection.timeout_ms(),
        ..RpbDelReq::default()
    };
    client.tell(&request, Code::RpbDelResp).await.map_err(gave_up)?;
    Ok(output.report(&Deleted { names: object.told(), was, shown: object.shown() })?)
}

/// A value that was there.
#[derive(Serialize)]
struct Was {
    bytes: usize,
    content_type: Option<Text>,
    /// Seconds since 1970.
    last_modified: Option<u32>,
}

impl Was {
    fn new(content: &RpbContent) -> Self {
        Self {
            bytes: content.value.len(),
            content_type: content.content_type.clone().map(Text),
            last_modified: content.last_mod,
        }
    }

    fn told(&self) -> String {
        let kind = self.content_type.as_ref().map_or_else(|| "a value".into(), |kind| visible(&kind.0));
        format!("{kind}, {}", HumanBytes(self.bytes as u64))
    }
}

#[derive(Serialize)]
struct Deleted {
    #[serde(flatten)]
    names: ToldNames,
    /// What was there: nothing, one value, or siblings.
    was: Vec<Was>,
    #[serde(skip)]
    shown: String,
}

impl Report for Deleted {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let was: Vec<String> = self.was.iter().map(Was::told).collect();
        match &was[..] {
            [] => writeln!(out, "{} was not there", self.shown),
            [only] => writeln!(out, "deleted {} ({only})", self.shown),
            several => {
                writeln!(out, "deleted {}, {} siblings ({})", self.shown, several.len(), several.join("; "))
            }
        }
    }
}
