//! Status RPC between nodes: a stateless service whose vnodes answer with their node's cached report. So any one
//! reachable admin listener can report on the whole cluster.
//!
//! Reports are the JSON of the admin API, to which releases only add fields.

use super::{
    certificate_status, hooks, jobs,
    last_backup::LastBackup,
    logs::{AskLogLevel, AskSlowRequests, NodeFilter},
    node::NodeAdmin,
    s3, search,
};
use crate::api::{
    backup::CompletedBackup,
    status::{Connection, NodeStatus},
};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    Cluster, message,
    node::MemberState,
    proto::{Message, Msg, id::Position},
    request::Service,
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
};
use rondel_mapreduce::{JobId, Jobs, Scripts};
use rondel_proto::id::NodeId;
use rondel_search::Search;
use rondel_server::Guard;
use serde::de::DeserializeOwned;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// How often a node refreshes its cached report.
const PREPARE_EVERY: Duration = Duration::from_secs(2);
/// A node that takes longer to answer is shown without its own report.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_500);

/// The most connections in a report for a peer. All of them would make the status of a cluster grow quadratically.
const CONNECTIONS_MAX: usize = 16;

/// A node's status and history, serialized for its peers. Clones share the content.
#[derive(Clone, Default)]
pub struct StatusCache(Arc<Mutex<Texts>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for StatusCache {}
impl std::panic::UnwindSafe for StatusCache {}

impl fmt::Debug for StatusCache {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("StatusCache").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Texts {
    status: String,
    past: String,
    /// The node's name and its MapReduce jobs.
    jobs: Option<(String, Jobs)>,
    /// The node's name and its search indexes.
    search: Option<(String, Search)>,
    /// The node's name and its scripts.
    scripts: Option<(String, Scripts)>,
    last_backup: Option<LastBackup>,
    guard: Option<Guard>,
    log_filter: NodeFilter,
    /// Whether a peer has sent [`RepeatSweep`] since the last refresh.
    repeats_sweep: bool,
    /// Whether a peer has sent [`ProbePaths`] since the last refresh.
    probes_paths: bool,
}

/// The stateless service that answers peers' status requests from a [`StatusCache`].
#[derive(Debug)]
pub struct StatusVnode(StatusCache);

/// Asks a node for its part of `GET /v1/status`.
#[message(id = 1, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskStatus {}

/// Asks a node for its load history of the last hour.
#[message(id = 2, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskPast {}

/// Asks a node for the MapReduce jobs that it coordinates.
#[message(id = 3, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskJobs {}

/// Asks a node to stop a job. The reply says whether it had the job.
#[message(id = 4, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskStop {
    pub(crate) id: u64,
}

/// Asks a node for the current state of its search indexes.
#[message(id = 5, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskShards {}

/// Asks a node whose last S3 sweep has stopped to sweep again, because the sender's sweep has succeeded since.
#[message(id = 6, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct RepeatSweep {}

/// Asks a node for the recent failures of its commit hooks.
#[message(id = 7, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskHookFailures {}

/// Sends a node the sender's [`CompletedBackup`], with `finished_ms` 0 if it has none. The reply is the node's own.
#[message(id = 8, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct ShareBackup {
    pub(crate) finished_ms: u64,
    pub(crate) began_ms: u64,
    pub(crate) incremental: bool,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

/// Asks a node which CAs it has applied, and with which certificates its users log in.
#[message(id = 9, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct AskCertificates {}

/// Asks a node to ping its peers. Earlier releases do that at each [`AskStatus`].
#[message(id = 12, reply = String, released = none)]
#[derive(Copy)]
pub(crate) struct ProbePaths {}

impl Stateless for StatusVnode {}

impl Vnode for StatusVnode {
    const NAME: &'static str = "rondel-word";
    type Config = StatusCache;

    fn open(prepared: &StatusCache, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(prepared.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<AskStatus>()
            .on::<AskPast>()
            .on::<AskJobs>()
            .on::<AskSlowRequests>()
            .on::<AskLogLevel>()
            .on::<AskStop>()
            .on::<AskShards>()
            .on::<RepeatSweep>()
            .on::<AskHookFailures>()
            .on::<ShareBackup>()
            .on::<ProbePaths>()
            .on::<AskCertificates>();
    }

    /// The key encodes a ring position, which selects a partition and thus its owners.
    fn position(key: &[u8]) -> Position {
        Position(key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)))
    }
}

impl Handle<AskStatus> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskStatus>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        Ok(self.0.lock().status.clone())
    }
}

impl Handle<ProbePaths> for StatusVnode {
    fn handle(&mut self, _: &Msg<ProbePaths>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        self.0.lock().probes_paths = true;
        Ok(true.to_string())
    }
}

impl Handle<AskPast> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskPast>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        Ok(self.0.lock().past.clone())
    }
}

impl Handle<AskJobs> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskJobs>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let jobs = self.0.lock().jobs.as_ref().map(|(name, jobs)| jobs::of_node(name, jobs));
        Ok(serde_json::json!(jobs.unwrap_or_default()).to_string())
    }
}

impl Handle<AskStop> for StatusVnode {
    fn handle(&mut self, stop: &Msg<AskStop>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let id = JobId(stop.id.to_native());
        Ok(self.0.lock().jobs.as_ref().is_some_and(|(_, jobs)| jobs.stop(id)).to_string())
    }
}

impl Handle<AskShards> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskShards>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let served = self.0.lock().search.clone();
        let shards = served.map(|(name, indexes)| search::shards(&name, &indexes));
        Ok(serde_json::json!(shards.unwrap_or_default()).to_string())
    }
}

impl Handle<RepeatSweep> for StatusVnode {
    fn handle(&mut self, _: &Msg<RepeatSweep>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        self.0.lock().repeats_sweep = true;
        Ok(true.to_string())
    }
}

impl Handle<AskHookFailures> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskHookFailures>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let failures = self.0.lock().scripts.as_ref().map(|(name, scripts)| hooks::of_node(name, scripts));
        Ok(serde_json::json!(failures.unwrap_or_default()).to_string())
    }
}

impl Handle<ShareBackup> for StatusVnode {
    fn handle(&mut self, shared: &Msg<ShareBackup>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let ShareBackup { finished_ms, began_ms, incremental, rows, bytes } = shared.to_owned();
        let known = self.0.lock().last_backup.as_ref().and_then(|last| {
            last.merge(CompletedBackup { finished_ms, began_ms, incremental, rows, bytes });
            last.get()
        });
        Ok(serde_json::json!(known).to_string())
    }
}

impl Handle<AskCertificates> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskCertificates>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let guard = self.0.lock().guard.clone();
        Ok(serde_json::json!(guard.as_ref().map(certificate_status::report)).to_string())
    }
}

impl Handle<AskSlowRequests> for StatusVnode {
    fn handle(&mut self, _: &Msg<AskSlowRequests>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let latest = self.0.lock().guard.as_ref().map(|guard| guard.slow_log().latest());
        Ok(serde_json::json!(latest).to_string())
    }
}

impl Handle<AskLogLevel> for StatusVnode {
    fn handle(&mut self, ask: &Msg<AskLogLevel>, _: &mut Ctx<'_, ()>) -> Result<String, Refusal> {
        let filter = self.0.lock().log_filter.clone();
        Ok(serde_json::json!(filter.answer(&ask.to_owned())).to_string())
    }
}

impl StatusCache {
    /// Lets peers read and change this node's log filter.
    pub(super) fn serve_log_filter(&self, filter: &NodeFilter) {
        self.lock().log_filter = filter.clone();
    }

    /// Lets peers ask for this node's certificates.
    pub(super) fn serve_certificates(&self, guard: &Guard) {
        self.lock().guard = Some(guard.clone());
    }

    /// Lets peers exchange the record of the last backup with this node.
    pub(super) fn serve_last_backup(&self, last_backup: &LastBackup) {
        self.lock().last_backup = Some(last_backup.clone());
    }

    /// Lets peers ask for the hook failures of the node with this name.
    pub(crate) fn serve_hook_failures(&self, name: &str, scripts: &Scripts) {
        self.lock().scripts = Some((name.to_owned(), scripts.clone()));
    }

    /// Lets peers ask for the search indexes of the node with this name.
    pub(crate) fn serve_search(&self, name: &str, search: &Search) {
        self.lock().search = Some((name.to_owned(), search.clone()));
    }

    /// Lets peers list and stop the jobs of the node with this name.
    pub(crate) fn serve_jobs(&self, name: &str, jobs: &Jobs) {
        self.lock().jobs = Some((name.to_owned(), jobs.clone()));
    }

    /// Refreshes the cache for as long as the node runs.
    pub(crate) async fn keep(self, node: Arc<NodeAdmin>, cluster: Cluster) {
        loop {
            // Serializing these types can't fail.
            let status = serde_json::to_string(&for_peers(node.told(&cluster).node)).unwrap_or_default();
            let past = serde_json::to_string(&node.past()).unwrap_or_default();
            self.store(status, past);
            if std::mem::take(&mut self.lock().probes_paths) {
                node.network.probe(&cluster);
            }
            let repeats_sweep = std::mem::take(&mut self.lock().repeats_sweep);
            if let Some(store) = node.s3().filter(|_| repeats_sweep) {
                cluster.env().spawn("s3-sweep", s3::repeat_stopped_sweep(store.clone()));
            }
            cluster.env().sleep_to_tick(PREPARE_EVERY).await;
        }
    }

    fn store(&self, status: String, past: String) {
        let mut texts = self.lock();
        (texts.status, texts.past) = (status, past);
    }

    fn lock(&self) -> MutexGuard<'_, Texts> {
        self.0.lock()
    }
}

/// Drops the workers without a finding from a report, and the connections beyond [`CONNECTIONS_MAX`], healthy ones first.
fn for_peers(mut report: NodeStatus) -> NodeStatus {
    keep_notable(&mut report.connections);
    report.workers.retain(|worker| !worker.is_healthy() || worker.waits());
    report
}

fn keep_notable(connections: &mut Vec<Connection>) {
    if connections.len() > CONNECTIONS_MAX {
        let has_finding = |to: &Connection| to.estranged || to.other_lineage || to.no_transfers_at.is_some();
        connections.sort_by_key(|to| {
            let paths = || to.cluster.iter().chain(&to.bulk);
            let is_impaired = paths().any(|path| path.relay.is_some() || path.error.is_some());
            let lost_packets = paths().map(|path| path.lost_packets).max();
            (!has_finding(to), !is_impaired, Reverse(lost_packets), to.connected)
        });
        connections.truncate(CONNECTIONS_MAX);
    }
}

/// Asks the other members that are up. Those that time out or run an older release are missing from the result.
pub(super) async fn of_others<T, M>(cluster: &Cluster, ask: M) -> BTreeMap<NodeId, T>
where
    T: DeserializeOwned,
    M: Message<Reply = String> + Clone + Send + 'static,
    StatusVnode: Handle<M>,
{
    of_some_others(cluster, ask, usize::MAX).await
}

/// As [`of_others`], for at most `count` members, from a random one on.
pub(super) async fn of_some_others<T, M>(cluster: &Cluster, ask: M, count: usize) -> BTreeMap<NodeId, T>
where
    T: DeserializeOwned,
    M: Message<Reply = String> + Clone + Send + 'static,
    StatusVnode: Handle<M>,
{
    let service = cluster.service::<StatusVnode>();
    let status = cluster.status();
    let up = status.members.iter().filter(|member| member.state != MemberState::Down);
    let up: BTreeSet<NodeId> = up.map(|member| member.node).collect();

    let mut places = Vec::from_iter(places(cluster));
    places.retain(|(node, _)| *node != cluster.node() && up.contains(node));
    if places.len() > count {
        let first = cluster.env().random_u64() % places.len() as u64;
        places.rotate_left(usize::try_from(first).unwrap_or_default());
        places.truncate(count);
    }

    let answers =
        join_all(places.into_iter().map(|(node, place)| word_of(&service, node, place, ask.clone()))).await;
    let read = |(node, text): (NodeId, String)| Some((node, serde_json::from_str(&text).ok()?));
    answers.into_iter().flatten().filter_map(read).collect()
}

/// Returns a route to each owner: a position, and the number of slots to ask. It prefers a partition in which the owner
/// is first.
fn places(cluster: &Cluster) -> BTreeMap<NodeId, (Position, u8)> {
    let partitions = cluster.ring().map(|ring| ring.partitions).unwrap_or_default();
    let width_bits = u64::BITS - partitions.len().trailing_zeros();
    let mut places = BTreeMap::new();
    for (partition, slots) in (0_u64..).zip(&partitions) {
        let position = Position(partition.checked_shl(width_bits).unwrap_or(0));
        for (before, slot) in (0..).zip(slots) {
            let place = places.entry(slot.owner).or_insert((position, before + 1));
            if before + 1 < place.1 {
                *place = (position, before + 1);
            }
        }
    }
    places
}

async fn word_of<M>(
    service: &Service<StatusVnode>,
    node: NodeId,
    (position, slots): (Position, u8),
    ask: M,
) -> Option<(NodeId, String)>
where
    M: Message<Reply = String> + Send + 'static,
    StatusVnode: Handle<M>,
{
    let asked = service.all(position.0.to_be_bytes(), ask).n(slots).strict().deadline(ANSWERED_WITHIN);
    let answers = asked.await.ok()?;
    let own = answers.into_iter().find(|answer| answer.node == node)?;
    Some((node, own.reply.ok()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::schemas_of;

    #[test]
    fn a_report_for_peers_keeps_the_connections_with_problems() {
        let to = |number: usize| Connection {
            member: number.to_string(),
            connected: number != 50,
            rtt_us: None,
            in_flight: 0,
            sent_bytes: 0,
            received_bytes: 0,
            failures: 0,
            estranged: false,
            other_lineage: false,
            no_transfers_at: (number == 99).then(String::new),
            cluster: None,
            bulk: None,
        };
        let mut connections = (0..100).map(to).collect();
        keep_notable(&mut connections);
        assert_eq!(connections.len(), CONNECTIONS_MAX);
        assert_eq!([&connections[0].member, &connections[1].member], ["99", "50"]);
    }

    /// Nodes of other releases exchange these messages, so a changed message needs a new id.
    #[test]
    fn released_messages_stay_what_they_are() {
        let known = schemas_of::<StatusVnode>(StatusCache::default());
        for released in
            ["1 AskStatus 515b110d8828eb47 515b110d8828eb47", "2 AskPast 515b110d8828eb47 515b110d8828eb47"]
        {
            assert!(known.contains(&format!("rondel-word {released}\n")), "{known}");
        }
    }
}
