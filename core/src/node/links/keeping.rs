//! Cross-cluster replication, pulling side: for each link, a node periodically compares its part of the ring with the
//! remote cluster and fetches what it lacks.

use super::{LinkStatus, LinkWay};
use crate::{
    consensus::PropertySet,
    env::Backoff,
    node::{ChangeError, Cluster, Node, Operator},
    replication::{
        client::{LinkClient, unexpected_reply},
        live,
        message::{LinkAnswer, LinkEndpoint, LinkMap, LinkQuestion, hash_of},
        record::{LinkRecord, LinkSettings, LinkedCluster},
        scope::Scope,
        sink::{LinkSink, Tally, is_ring},
    },
    reply::{Failure, FailureCode},
    ring::REPLICAS_MAX,
    topology::{LINK_TERMS, Topology},
};
use futures_util::future::{BoxFuture, join, join5, select};
use parking_lot::Mutex;
use rondel_proto::{message, wire};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// The shortest pause between rounds. The pause doubles after each round that finds no difference.
const EVERY_MIN: Duration = Duration::from_secs(2);
const EVERY_MAX: Duration = Duration::from_secs(10);
/// The most settings differences that are reported per link.
const REMARKS_MAX: usize = 20;

/// Asks a member for its replication progress. A member that does not answer can't take part in links.
#[message(id = 43, reply = LinkReports, crate = rondel_proto, released = none)]
pub(in crate::node) struct AskLinks {}

/// A member's replication progress, by link name.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(in crate::node) struct LinkReports {
    links: BTreeMap<String, LinkReport>,
}

/// A member's replication progress on one link.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
struct LinkReport {
    lag_ms: Option<u64>,
    rows: u64,
    bytes: u64,
    is_copying: bool,
    error: Option<String>,
}

impl LinkReports {
    pub(super) fn is_copying(&self, link: &str) -> bool {
        self.links.get(link).is_some_and(|report| report.is_copying)
    }
}

/// Asks a member for its retained tombstones and warnings.
#[message(id = 44, reply = LinkNotes, crate = rondel_proto, released = none)]
pub(in crate::node) struct AskLinkNotes {}

/// A member's retained tombstones and warnings, by link name.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(in crate::node) struct LinkNotes {
    /// The number of tombstones and expired items that the member retains because of the remote cluster.
    kept: BTreeMap<String, u64>,
    /// Warnings for operators.
    remarks: BTreeMap<String, Vec<String>>,
}

impl Operator<'_> {
    /// Returns this node's [remarks](LinkStatus::remarks) as pairs of link name and text. Unlike [`Operator::links`],
    /// this contacts no other node.
    #[must_use]
    pub fn link_remarks(self) -> Vec<(String, String)> {
        let remarks = self.0.links.remarks.lock();
        remarks
            .iter()
            .flat_map(|(link, remarks)| remarks.iter().map(|it| (link.clone(), it.clone())))
            .collect()
    }
}

impl Node {
    /// Spawns a task for each link, until the node stops.
    pub(super) async fn run_links(self: Arc<Self>) {
        let mut records = self.link_records();
        let mut running = BTreeMap::new();
        loop {
            for (name, link) in self.links() {
                let id = link.secret.hash();
                if link.with.is_none() || running.get(&name).is_some_and(|(known, _)| *known == id) {
                    continue;
                }

                let worker = self.shared.env.worker("cross-cluster-replication");
                let task =
                    worker.spawn((self.clone(), name.clone()), move |(node, name)| node.run_link(name, id));
                running.insert(name, (id, task.abort_on_drop()));
            }
            if !records.changed().await {
                return;
            }
        }
    }

    /// Replicates over one link, until it is removed or replaced by another of the same name.
    async fn run_link(self: Arc<Self>, name: String, id: [u8; 32]) {
        let tally = Arc::new(Mutex::new(Tally::new(self.shared.env.now())));
        self.links.tallies.lock().insert(name.clone(), tally.clone());
        self.links.remarks.lock().remove(&name);
        // Stop as soon as the link ends, even in mid-round: garbage collection no longer waits for the remote cluster.
        let (ends, takes) = (self.link_ends(&name, id), self.take_again_and_again(&name, &tally));
        select(ends, takes).await;
        let mut tallies = self.links.tallies.lock();
        if tallies.get(&name).is_some_and(|known| Arc::ptr_eq(known, &tally)) {
            tallies.remove(&name);
            self.links.remarks.lock().remove(&name);
            self.links.sinks.lock().remove(&name);
        }
    }

    fn link_ends<'a>(self: &'a Arc<Self>, name: &'a str, id: [u8; 32]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut records = self.link_records();
            while self.links().get(name).is_some_and(|link| link.secret.hash() == id)
                && records.changed().await
            {}
        })
    }

    fn take_again_and_again<'a>(
        self: &'a Arc<Self>,
        name: &'a str,
        tally: &'a Arc<Mutex<Tally>>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (Some(link), Some(carries)) = (self.links().remove(name), self.links.carries.get()) else {
                return;
            };
            let scope = Scope::new(carries, &self.link_terms(name).only);
            let taker = LinkSink::new(LinkClient::new(&self.shared, &link.secret), scope, tally.clone());
            let taker = Arc::new(taker);
            self.links.sinks.lock().insert(name.to_owned(), Arc::downgrade(&taker));

            let mut known = RemoteCluster::default();
            let rounds = async {
                let mut backoff = Backoff::new(EVERY_MIN, EVERY_MAX);
                let mut all_terms = Cluster(self.clone()).properties_of(LINK_TERMS);
                loop {
                    let with = self.links().remove(name).and_then(|link| link.with);
                    let with = with.filter(|_| !self.link_terms(name).is_paused);
                    let mut is_alike = false;
                    if let (Some(topology), Some(with)) =
                        (self.shared.topology().filter(|_| self.answers_members()), with)
                    {
                        match self.take(name, &topology, with, &taker, &mut known).await {
                            Ok(alike) => is_alike = alike,
                            Err(why) => tally.lock().error = Some(why.to_string()),
                        }
                    }
                    if !is_alike {
                        backoff.reset();
                    }

                    // Changed link settings take effect at once.
                    match self.shared.env.timeout(backoff.next_pause(), all_terms.changed()).await {
                        Ok(true) => backoff.reset(),
                        Ok(false) => return,
                        Err(_) => {}
                    }
                }
            };
            let settings = self.follow_link_settings(name, &taker);
            let addresses = self.announce_addresses(name, &taker.other);
            join5(settings, rounds, taker.transfer_large_leaves(), live::take(&taker), addresses).await;
        })
    }

    /// Runs one round, and returns whether nothing differed. One node also syncs settings and addresses for the
    /// cluster.
    async fn take(
        self: &Arc<Self>,
        name: &str,
        topology: &Topology,
        with: LinkedCluster,
        taker: &LinkSink,
        known: &mut RemoteCluster,
    ) -> Result<bool, Failure> {
        let mut doors = with.doors.clone();
        let turn = self.shared.random_below(doors.len().max(1) as u64);
        doors.rotate_left(usize::try_from(turn).unwrap_or(0));
        // Try the node that answered last first, since a node that is down costs a timeout.
        let doors: Vec<LinkEndpoint> = known.best.take().into_iter().chain(doors).collect();
        let (door, map) = map_of(taker, &doors, known.map.take()).await?;
        if self.speaks_for_links(topology) {
            if map.doors != with.doors || map.cluster != with.cluster {
                let learnt = self.learn_doors(name, with.lineage, &map.cluster, &map.doors).await;
                learnt.map_err(|error| Failure::because(FailureCode::NotReady, error))?;
            }
            // The settings may have changed on either side.
            let settings = blake3::hash(&[map.settings, self.settings_hash()].concat()).into();
            if taker.is_open() && settings != known.adopted {
                let (remarks, is_complete) = self.adopt(topology, taker, &door).await?;
                self.links.remarks.lock().insert(name.to_owned(), remarks);
                if is_complete {
                    known.adopted = settings;
                }
            }
        }
        known.best = Some(door);
        let is_alike = match taker.is_open() {
            true => taker.round(topology, &map).await,
            // A pause that has begun since the start of this round leaves the lag growing.
            false if self.link_terms(name).takes => false,
            false => {
                taker.report_no_inbound();
                false
            }
        };
        known.map = Some(map);
        Ok(is_alike)
    }

    /// Whether this is the one node that exchanges settings and addresses with linked clusters.
    pub(super) fn speaks_for_links(&self, topology: &Topology) -> bool {
        let first = topology.placement().iter().next().map(|(_, slots)| slots);
        let (peers, me) = (self.shared.peers(), self.shared.me);
        let mut owners = first.iter().flat_map(|slots| slots.owners(REPLICAS_MAX)).map(|owner| owner.node);
        self.answers_members()
            && owners.find(|node| *node == me || peers.get(node).is_some_and(|it| it.up)) == Some(me)
    }

    /// Creates the remote property sets that are missing here, such as bucket types. Existing sets are kept unless they
    /// are drafts. Returns warnings about sets that should not differ, and whether this cluster was ready for all sets.
    async fn adopt(
        self: &Arc<Self>,
        topology: &Topology,
        taker: &LinkSink,
        door: &LinkEndpoint,
    ) -> Result<(Vec<String>, bool), Failure> {
        let (mut remarks, mut is_complete) = (Vec::new(), true);
        let LinkAnswer::Settings(sets) = taker.other.ask(door, LinkQuestion::Settings).await? else {
            return Err(unexpected_reply());
        };
        let Some(carries) = self.links.carries.get() else { return Ok((remarks, true)) };
        for set in sets {
            let Some((service, name)) = set.name.split_once('/') else { continue };
            let Some(service) = carries.settings().iter().find(|carried| **carried == service) else {
                continue;
            };
            if !taker.has_set(service, name) {
                continue;
            }
            let properties = Cluster(self.clone()).properties_of(service);
            let stays = |ours: &&PropertySet| !carries.replaces(service, name, [*ours, &set]);
            let ours = properties.current().get(name).filter(stays).cloned();
            if let Some(ours) = &ours {
                remarks.extend(carries.differs(service, name, [ours, &set]));
            } else if !carries.makes(service, name) || !carries.carries_set(service, name, &set) {
                continue;
            }
            // An earlier release may have created the set without this preparation.
            if let Err(remark) = carries.prepare_for_set(service, name, ours.as_ref().unwrap_or(&set)).await {
                remarks.push(remark.to_string());
                is_complete = false;
                continue;
            }
            if ours.is_some() {
                continue;
            }
            // This cluster may have fewer slots per partition, and replication must not raise that number.
            let set = PropertySet { n_val: set.n_val.clamp(1, topology.replicas()), ..set.clone() };
            let to = |held: Option<&PropertySet>| {
                let stays = |ours: &&PropertySet| !carries.replaces(service, name, [*ours, &set]);
                Ok::<_, ChangeError>(Some(held.filter(stays).unwrap_or(&set).clone()))
            };
            let made = properties.change(name, to).await;
            made.map_err(|error| Failure::because(FailureCode::NotReady, error))?;
            tracing::info!(set = set.name, "created to match the linked cluster");
        }
        remarks.truncate(REMARKS_MAX);
        Ok((remarks, is_complete))
    }

    pub(in crate::node) fn link_reports(&self) -> LinkReports {
        let now = self.shared.env.now();
        let report = |tally: &Arc<Mutex<Tally>>| {
            let Tally { whole_at, rows, bytes, is_copying, error, transfer_error, .. } = tally.lock().clone();
            let lag_ms = whole_at.map(|at| millis_since(at, now));
            LinkReport { lag_ms, rows, bytes, is_copying, error: error.or(transfer_error) }
        };
        LinkReports {
            links: self
                .links
                .tallies
                .lock()
                .iter()
                .map(|(name, tally)| (name.clone(), report(tally)))
                .collect(),
        }
    }

    pub(in crate::node) fn link_notes(&self) -> LinkNotes {
        let remarks = self.links.remarks.lock().clone();
        LinkNotes { kept: self.shared.gc.progress.kept(), remarks }
    }

    /// Returns the status of each link, aggregated over all members.
    pub(super) async fn link_status(self: &Arc<Self>) -> Vec<LinkStatus> {
        let Some(topology) = self.shared.topology() else { return Vec::new() };
        let (mut reports, mut kept) = (Vec::new(), BTreeMap::<String, u64>::new());
        let mut remarks = BTreeMap::<String, BTreeSet<String>>::new();
        for (node, member) in &topology.members {
            let (report, notes) = match *node == self.shared.me {
                true => (Ok(self.link_reports()), Ok(self.link_notes())),
                false => join(self.ask(*node, &AskLinks {}), self.ask(*node, &AskLinkNotes {})).await,
            };
            reports.push((member.name.clone(), report));
            let notes = notes.unwrap_or_default();
            for (link, deletes) in notes.kept {
                *kept.entry(link).or_default() += deletes;
            }
            for (link, said) in notes.remarks {
                remarks.entry(link).or_default().extend(said);
            }
        }
        let status = |(name, link): (String, LinkRecord)| {
            let LinkSettings { gives, takes, is_paused, bytes_per_s, only } = self.link_terms(&name);
            let way = LinkWay::of(gives, takes);
            let lag = Some(Duration::ZERO);
            let mut status =
                LinkStatus { name, way, is_paused, bytes_per_s, only, lag, ..LinkStatus::default() };
            let Some(with) = link.with else { return status };
            status.cluster = Some(with.cluster);
            status.remarks = remarks.get(&status.name).into_iter().flatten().cloned().collect();
            status.kept_deletes = kept.get(&status.name).copied().unwrap_or_default();
            for (member, report) in &reports {
                let report = match report.as_ref().map(|reports| reports.links.get(&status.name)) {
                    Ok(Some(report)) => report,
                    Ok(None) => {
                        status.lag = None;
                        continue;
                    }
                    Err(_) => {
                        status.silent.push(member.clone());
                        continue;
                    }
                };
                let lag = report.lag_ms.map(Duration::from_millis);
                status.lag = status.lag.zip(lag).map(|(one, other)| one.max(other));
                status.rows += report.rows;
                status.bytes += report.bytes;
                status.is_copying |= report.is_copying;
                status.errors.extend(report.error.iter().map(|error| (member.clone(), error.clone())));
            }
            status
        };
        self.links().into_iter().map(status).collect()
    }

    /// Returns this node's largest replication lag over all links.
    pub(in crate::node) fn link_lag(&self) -> Duration {
        let now = self.shared.env.now();
        let lag = |tally: &Arc<Mutex<Tally>>| {
            let tally = tally.lock();
            now.saturating_duration_since(tally.whole_at.unwrap_or(tally.since))
        };
        self.links.tallies.lock().values().map(lag).max().unwrap_or_default()
    }
}

/// What earlier rounds have learnt about the remote cluster.
#[derive(Default)]
struct RemoteCluster {
    /// The hash of the settings that were last synced.
    adopted: [u8; 32],
    /// The remote node that answered last.
    best: Option<LinkEndpoint>,
    map: Option<LinkMap>,
}

/// Fetches the remote cluster's map from the first of `doors` that answers, and returns both.
async fn map_of(
    taker: &LinkSink,
    doors: &[LinkEndpoint],
    mut known: Option<LinkMap>,
) -> Result<(LinkEndpoint, LinkMap), Failure> {
    let (mut last, hash) = (unexpected_reply(), known.as_ref().map_or(0, hash_of));
    for door in doors {
        match taker.other.ask(door, LinkQuestion::Map { known: hash }).await {
            Ok(LinkAnswer::Map(map)) if is_ring(&map) => return Ok((door.clone(), map)),
            Ok(LinkAnswer::Done) if known.is_some() => {
                return known.take().map(|map| (door.clone(), map)).ok_or_else(unexpected_reply);
            }
            Ok(_) => last = unexpected_reply(),
            Err(failure) if failure.code == FailureCode::Refused => return Err(failure),
            Err(failure) => last = failure,
        }
    }
    Err(last)
}

fn millis_since(at: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX)
}
