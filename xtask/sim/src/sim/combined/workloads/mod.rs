//! The workloads: how each service stores, reads and lists versions.
//!
//! A service joins the combined runs with a [`Workload`] in [`all`], and its vnodes and client in [`Node`]. The clients,
//! the ledger and all episodes then cover it.

mod crdts;
pub(super) mod entities;
pub(super) mod groups;
mod objects;
pub(super) mod s3;
mod search;

pub(super) use crdts::MAPS;
pub(super) use objects::{Objects, VERSION_INDEX};

use super::{
    Scenario,
    backup::Backup,
    feeds::FeedSource,
    ledger::{Key, Semantics, Version, Versions},
    node::Node,
    site::{CheckResult, Site},
    swarm::{DataKind, Knob},
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use rondel_backup::RowContent;
use rondel_core::{
    proto::id::RequestId,
    request::{Need, RequestError},
};
use rondel_kv::Bucket;
use std::{sync::Arc, time::Duration};

/// Keys of each workload. Few, so that overwrites, deletes and restores meet on the same key.
pub(super) const KEYS: u32 = 6;
/// The bucket of ordinary objects, which has no properties of its own at first.
pub(super) const PLAIN: &str = "plain";
/// The bucket of consistent keys.
pub(super) const CONSISTENT: &str = "consistent";
/// The bucket with a search index.
pub(super) const DOCUMENTS: &str = "documents";
/// The bucket of the bank's accounts.
pub(super) const BANK: &str = "bank";

/// One service's part in a run. Requests run as tasks of `node`, and die with it.
#[async_trait]
pub(super) trait Workload: Send + Sync {
    fn profile(&self) -> Profile;

    /// Creates the bucket, and what it depends on, in an empty cluster.
    async fn create(&self, node: &Node) -> CheckResult;

    /// Reads a key. Must verify that each value is exactly that of its version.
    async fn read(&self, node: &Node, key: Key, quorum: Quorum) -> Result<Reading, Failure>;

    /// Performs a put or a delete.
    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure>;

    /// Whether the value of a version has over a mebibyte.
    fn is_large(&self, _version: Version) -> bool {
        false
    }

    /// Whether clients may [touch](Workload::touch) a key.
    fn allows_touches(&self, _key: Key) -> bool {
        false
    }

    /// Gives a key's newest value a distant expiry time, and returns whether it has one.
    async fn touch(&self, _node: &Node, _key: Key, _quorum: Quorum) -> Result<bool, Failure> {
        Err(Failure::wrong("the service has no touches"))
    }

    /// Whether `update` is one request that a client may send again with its id.
    fn is_repeatable(&self, _update: &Update) -> bool {
        true
    }

    /// Returns the keys that have a version in this [group](group_of), or any version.
    async fn list(&self, node: &Node, group: Option<u32>) -> Result<Vec<Key>, Failure>;

    /// Returns the versions of a key in a backup.
    fn backed_up(&self, backup: &Backup, key: Key) -> Result<Versions, Failure>;

    /// Returns the versions in what `rondel backup get` shows of a key. `data` is that of an S3 object.
    fn saved(&self, content: &RowContent, data: &[u8]) -> Result<Versions, Failure>;

    /// Returns how a change feed shows the keys, if the service offers feeds.
    fn feed_source(&self) -> Option<&dyn FeedSource> {
        None
    }

    /// Runs maintenance that an operator may start at any time.
    async fn maintain(&self, _node: &Node) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks the service's own invariants at the end of a run. It may destroy the workload's data.
    fn audit<'a>(&'a self, _site: &'a Site) -> LocalBoxFuture<'a, CheckResult> {
        Box::pin(async { Ok(()) })
    }
}

/// What clients and the ledger need to know of a workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Profile {
    /// The name of the workload and of its bucket.
    pub(super) name: &'static str,
    /// The bucket's type, or `None` for a service without buckets.
    pub(super) bucket_type: Option<&'static str>,
    pub(super) data: DataKind,
    pub(super) semantics: Semantics,
    /// The replication factor, unless an action has changed it.
    pub(super) n_val: u8,
    /// Whether a put needs no preceding read.
    pub(super) has_blind_puts: bool,
    /// Whether a listing can select a group.
    pub(super) has_queries: bool,
}

impl Profile {
    pub(super) fn bucket(&self) -> Option<Bucket> {
        Bucket::typed(self.bucket_type?, self.name).ok()
    }

    /// Whether the keys are objects in a bucket that is not consistent.
    pub(super) fn has_ordinary_objects(&self) -> bool {
        DataKind::ORDINARY_OBJECTS.contains(&self.data)
    }
}

/// The result of a read.
#[derive(Debug, Clone, Default)]
pub(super) struct Reading {
    pub(super) versions: Versions,
    /// What a write needs to replace these versions: a causal context or an ETag.
    pub(super) context: Option<Bytes>,
    /// The version of the sibling with the latest timestamp, unless that is a tombstone.
    pub(super) newest: Option<Version>,
    /// Whether that sibling has the expiry time of a touch.
    pub(super) is_touched: bool,
    /// What a counter has beyond the sum of these versions.
    pub(super) remainder: i128,
    /// When the read was sent. The client sets it.
    pub(super) began: Duration,
}

/// The response to a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Receipt {
    /// A put has stored its version, with this fencing token if the service has them.
    Stored(Option<u64>),
    Deleted,
    /// A delete has found no value.
    Absent,
    /// The response to a delete does not say whether the key had a value.
    DeletedOrAbsent,
    /// A delete has succeeded on a replica that lacked some of the versions to delete.
    DeletedInPart,
}

/// A put or a delete.
#[derive(Debug, Clone)]
pub(super) struct Update {
    pub(super) key: Key,
    /// The version to put; `None` for a delete.
    pub(super) version: Option<Version>,
    /// The preceding read; `None` for a blind put.
    pub(super) read: Option<Reading>,
    /// Whether a put of an ordinary object requires that the key is still as it was read. Without a read, it must be absent.
    pub(super) is_conditional: bool,
    /// The id that the attempts of a call share.
    pub(super) request_id: Option<RequestId>,
}

/// The replicas that a request for an eventually consistent key waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quorum {
    Default,
    /// A read of one replica.
    One,
    /// A sloppy quorum whose writes reach two nodes, and so survive the loss of one.
    TwoNodes,
    /// A majority of the owners, so that reads and writes overlap.
    Owners,
    AllOwners,
}

/// Why a request has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// A concurrent write has made the request's condition false.
    Conflict,
    /// The put exceeds a limit that the seed has lowered. It has had no effect.
    OverLimit,
    /// The request has failed without an effect.
    Refused(String),
    /// The request has failed, and may have had an effect.
    Unknown(String),
    /// The service reports that the value's data is lost.
    Damaged(String),
    /// No state of the cluster justifies the response.
    Wrong(String),
}

/// Returns the workloads of a run. S3 is last, since its audit advances the clocks.
pub(super) fn all(scenario: &Scenario) -> Vec<Arc<dyn Workload>> {
    let knobs = &scenario.swarm.knobs;
    let all: [Arc<dyn Workload>; 11] = [
        Arc::new(Objects::new(PLAIN, DataKind::Objects, 3).with_knobs(knobs)),
        Arc::new(Objects::new("lww", DataKind::Lww, 3).with_knobs(knobs)),
        Arc::new(Objects::typed(knobs.get(Knob::TypeRule)).with_knobs(knobs)),
        Arc::new(Objects::new("two", DataKind::FewReplicas, 2)),
        Arc::new(Objects::new("one", DataKind::FewReplicas, 1)),
        Arc::new(crdts::Crdts::maps()),
        Arc::new(crdts::Crdts::sets()),
        Arc::new(groups::GroupWorkload),
        Arc::new(search::Documents::new()),
        Arc::new(Objects::new(CONSISTENT, DataKind::Consistent, 3).with_knobs(knobs)),
        Arc::new(s3::S3Objects::default()),
    ];
    all.into_iter().filter(|workload| scenario.has(workload.profile().data)).collect()
}

/// Returns the group under which indexes list a version: 0 or 1.
pub(super) fn group_of(version: Version) -> u32 {
    version % 2
}

pub(super) fn parse_key(name: &[u8]) -> Result<Key, Failure> {
    let key = str::from_utf8(name).ok().and_then(|name| name.parse().ok()).filter(|key| *key < KEYS);
    key.ok_or_else(|| Failure::Wrong(format!("no client has written the key `{}`", name.escape_ascii())))
}

impl Update {
    pub(super) fn is_delete_without_context(&self) -> bool {
        self.version.is_none() && self.read.as_ref().is_some_and(|read| read.context.is_none())
    }
}

impl Quorum {
    /// Returns R or W.
    fn replicas(self) -> Option<Need> {
        if self == Self::One { Some(Need::Count(1)) } else { self.owners() }
    }

    /// Returns PR or PW.
    fn owners(self) -> Option<Need> {
        match self {
            Self::Default | Self::One | Self::TwoNodes => None,
            Self::Owners => Some(Need::Quorum),
            Self::AllOwners => Some(Need::All),
        }
    }

    /// Returns the `node_confirms` of a write.
    fn nodes(self) -> Option<u8> {
        (self == Self::TwoNodes).then_some(2)
    }
}

impl Failure {
    pub(super) fn refused(error: impl ToString) -> Self {
        Self::Refused(error.to_string())
    }

    pub(super) fn wrong(error: impl ToString) -> Self {
        Self::Wrong(error.to_string())
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        use RequestError::*;
        match error {
            // No fault explains these, since the clients' requests are valid.
            Unsatisfiable { .. }
            | TooFewReplicas { .. }
            | BadAnswer(_)
            | KeyTooLong { .. }
            | TooLarge { .. } => Self::wrong(error),
            _ if error.nothing_was_done() => Self::refused(error),
            _ => Self::Unknown(error.to_string()),
        }
    }
}
