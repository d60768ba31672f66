//! `rondel search attach` and `detach`: set a bucket's index, and wait for the nodes to build it.

use super::{cluster, one_line, source_name, with_parameters};
use crate::{
    commands::{progress::Progress, wait::Wait},
    failure::{Kind, failure, kind},
    output::{Output, Report, counted, message},
    rt,
    targets::AdminHosts,
};
use anyhow::Context as _;
use clap::Args;
use rondel_admin::api::search::{Attached, AttachmentChange, IndexList, Results, Shard, Source};
use serde::Serialize;
use serde_json::Value;
use std::{
    io::{self, Write},
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The wait ends if searches fail for this long although no node is building the index.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);

/// Arguments that name an index, and a bucket or a bucket type.
#[derive(Args, Debug)]
pub(super) struct Attachment {
    /// The name of the index
    index: String,
    /// The bucket; leave it out for all buckets of the type that --type names
    #[arg(required_unless_present = "bucket_type")]
    bucket: Option<String>,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The result of attaching or detaching.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    change: AttachmentChange,
    attached: bool,
    /// The documents of the whole index, once it is built.
    #[serde(skip_serializing_if = "Option::is_none")]
    documents: Option<u64>,
}

pub(super) async fn attach(attachment: Attachment, wait: Option<Wait>, output: Output) -> anyhow::Result<()> {
    let (change, hosts) = attachment.into_parts();
    let Attached { replaced, .. } = cluster::change(&hosts, "/v1/search/attach", &change).await?;
    if let Some(replaced) = replaced {
        output.note(format!("{} is no longer indexed by {replaced}", source_name(&change.source)));
    }
    let mut documents = None;
    if let Some(mut wait) = wait {
        let progress = Progress::new("replicas", None, output.is_json());
        let built = wait_until_built(&hosts, &change.index, &progress, &mut wait).await;
        progress.finish();
        match built.context("the index is attached, but cannot be searched yet")? {
            Ok(count) => {
                documents = Some(count);
                if has_no_documents(&hosts, &change).await {
                    let source = source_name(&change.source);
                    output
                        .warn(format!("{source} has no objects yet; check its name if it should have some"));
                }
            }
            Err(refusal) => output.note(format!("cannot count the documents: {}", message(&refusal))),
        }
    }
    Ok(output.report(&Outcome { change, attached: true, documents })?)
}

pub(super) async fn detach(attachment: Attachment, output: Output) -> anyhow::Result<()> {
    let (change, hosts) = attachment.into_parts();
    cluster::change::<Value>(&hosts, "/v1/search/detach", &change).await?;
    Ok(output.report(&Outcome { change, attached: false, documents: None })?)
}

impl Attachment {
    fn into_parts(self) -> (AttachmentChange, AdminHosts) {
        (AttachmentChange::new(self.index, Source::new(self.bucket_type, self.bucket)), self.hosts)
    }
}

/// Waits until no node that answers is building the index, and searches succeed. Returns the number of documents, or
/// the refusal for a user who may attach the index but not search it.
async fn wait_until_built(
    hosts: &AdminHosts,
    index: &str,
    progress: &Progress,
    wait: &mut Wait,
) -> anyhow::Result<anyhow::Result<u64>> {
    let parameters =
        [("index", index), ("q", "*:*"), ("rows", "0")].map(|(name, value)| (name, value.to_owned()));
    let count = with_parameters("/v1/search/query", parameters);
    let mut idle_since = rt::now();
    loop {
        let nodes = building_nodes(hosts, index, progress).await?;
        let awaited = if nodes.is_empty() {
            match cluster::get::<Results>(hosts, &count).await {
                // A node may have learned of the attachment only after the first look.
                Ok(_) if !building_nodes(hosts, index, progress).await?.is_empty() => {}
                Ok(results) => return Ok(Ok(results.found)),
                Err(error) if kind(&error) == Kind::Failed => return Ok(Err(error)),
                Err(error) if rt::now().saturating_duration_since(idle_since) > UNAVAILABLE_MAX => {
                    return Err(error);
                }
                Err(_) => {}
            }
            "a search to succeed".to_owned()
        } else {
            idle_since = rt::now();
            format!("{} to build the index", nodes.join(", "))
        };

        wait.check_timeout(&awaited)?;
        if !progress.is_shown() {
            wait.note_if_long(&awaited);
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the index is known to have nothing from the attached bucket or type. A bucket exists only through its objects.
async fn has_no_documents(hosts: &AdminHosts, change: &AttachmentChange) -> bool {
    let clause =
        |field: &str, name: &str| format!("{field}:\"{}\"", name.replace('\\', r"\\").replace('"', "\\\""));
    let parameters = [
        ("index", change.index.clone()),
        ("q", clause("_yz_rt", &change.source.bucket_type)),
        ("rows", "0".into()),
    ];
    let bucket = change.source.bucket.as_ref().map(|bucket| ("filter", clause("_yz_rb", bucket)));

    let path = with_parameters("/v1/search/query", parameters.into_iter().chain(bucket));
    cluster::get::<Results>(hosts, &path).await.is_ok_and(|results| results.found == 0 && !results.stale)
}

/// Returns the nodes that are building the index. Shows the progress, and fails if a node has stopped indexing.
async fn building_nodes(hosts: &AdminHosts, index: &str, progress: &Progress) -> anyhow::Result<Vec<String>> {
    let list: IndexList = cluster::get(hosts, "/v1/search").await?;
    let shards: Vec<Shard> =
        list.indexes.into_iter().filter(|other| other.name == index).flat_map(|index| index.nodes).collect();
    if let Some(Shard { node, error: Some(error), .. }) = shards.iter().find(|shard| shard.error.is_some()) {
        let advice =
            "remove the cause; the node then continues, and `rondel search status` shows its progress";
        return Err(failure(format!("{node} has stopped indexing: {error}"), advice));
    }
    let unverified: u64 = shards.iter().map(|shard| u64::from(shard.unverified_cells)).sum();
    if unverified > 0 {
        // Empty cells are verified from the start, and are no part of the work.
        let cells = progress.total().unwrap_or(0).max(unverified);
        progress.know(cells);
        progress.show(shards.iter().map(|shard| shard.documents).sum(), cells - unverified);
    }
    Ok(shards.into_iter().filter(|shard| shard.unverified_cells > 0).map(|shard| shard.node).collect())
}

impl Report for Outcome {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let (source, index) = (source_name(&self.change.source), one_line(&self.change.index));
        match (self.attached, self.documents) {
            (true, Some(count)) => {
                writeln!(out, "{source} is indexed by {index}: {}", counted(count, "document"))
            }
            (true, None) => {
                writeln!(out, "{source} is indexed by {index}; `rondel search status` shows the progress")
            }
            (false, _) => writeln!(out, "{source} is no longer indexed by {index}"),
        }
    }
}
