//! Hint discovery: while this node may have missed writes, it asks the members which hints they hold for it. See
//! [`MissedWrites`].

use super::{
    ask,
    holders::{Holders, check_versions},
    loss::is_of_a_lost_node,
};
use crate::{
    dispatch::{PeerStatus, Shared},
    env::Priority,
    overload::fan_out,
    reply::{Failure, FailureCode, Outcome},
    ring::{Arcs, Partition},
    topology::Topology,
    vnode::{
        master::core_message,
        missed::{DownMember, HintReport, Round},
    },
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{Msg, Wire, boxed, id::NodeId, wire};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

#[cfg(doc)]
use crate::vnode::MissedWrites;

/// How long a member may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The pause before asking again a member that has not reported, and between attempts to afford a round.
const AGAIN: Duration = Duration::from_millis(50);
/// What a round costs the budget of hint discovery. Asking again those who have not reported costs 1.
const ROUND_WEIGHT: u32 = 4;
/// The pause between rounds while hinted handoff is in progress.
const HANDED_OVER: Duration = Duration::from_secs(1);
/// The maximum age of gossip about hints, which is the only source for releases that can't be asked.
const FACTS_AGE_MAX: Duration = Duration::from_secs(2);

/// A member's report of the hints that it holds and the writes that it has missed.
#[wire(crate = rondel_proto, released = none)]
struct KeptForOthers {
    /// The ring ranges of its hints, by target node.
    hints: BTreeMap<NodeId, Arcs>,
    /// It has writes in flight that began while it considered the requester down.
    is_writing: bool,
    /// Milliseconds since it saw the requester come back up, if it had considered it down.
    up_ms: Option<u64>,
    /// The ranges in which one write may be hinted for several owners.
    shared: Arcs,
    /// It is possibly stale itself.
    is_unsure: bool,
    /// The ranges in which it lacks writes, by the hint holder that is down.
    lacks: BTreeMap<NodeId, Arcs>,
    /// The parts of `lacks` in which other owners may lack the same writes without knowing.
    others_lack: Arcs,
    /// The ranges that anti-entropy has not compared since its last absence.
    uncompared: Arcs,
}

impl KeptForOthers {
    /// Returns a report without hints or missed writes.
    fn none() -> Self {
        Self {
            hints: BTreeMap::new(),
            is_writing: false,
            up_ms: None,
            shared: Arcs::NONE,
            is_unsure: false,
            lacks: BTreeMap::new(),
            others_lack: Arcs::NONE,
            uncompared: Arcs::NONE,
        }
    }

    fn keepers_away(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let is_there = move |lacked: &Arcs| lacked.overlaps(Arcs::of(partition));
        self.lacks.iter().filter(move |(_, lacked)| is_there(lacked)).map(|(keeper, _)| *keeper)
    }
}

/// The reports of the members that were asked, including this node.
pub struct HintReports(BTreeMap<NodeId, KeptForOthers>);

impl HintReports {
    /// Returns the members that hold hints in `partition`.
    pub(crate) fn keepers(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let keeps =
            move |kept: &KeptForOthers| kept.hints.values().any(|arcs| arcs.overlaps(Arcs::of(partition)));
        self.0.iter().filter(move |(_, kept)| keeps(kept)).map(|(keeper, _)| *keeper)
    }

    /// Returns whether `owner` may lack writes in `partition`, ignoring the hints on the nodes in `but`.
    pub(crate) fn is_owed(&self, owner: NodeId, partition: Partition, but: &[NodeId]) -> bool {
        self.lacks(owner, partition) || self.is_owed_here(owner, partition, but)
    }

    /// Returns whether `owner` may lack writes in `partition` whose hint holder is down.
    pub(crate) fn lacks(&self, owner: NodeId, partition: Partition) -> bool {
        self.0.get(&owner).is_none_or(|kept| kept.is_unsure || kept.keepers_away(partition).next().is_some())
    }

    /// Returns the hint holders of `owner` that are down, or `None` if the owner does not know them yet.
    pub(crate) fn keepers_away(
        &self,
        owner: NodeId,
        partition: Partition,
    ) -> Option<impl Iterator<Item = NodeId>> {
        let kept = self.0.get(&owner).filter(|kept| !kept.is_unsure)?;
        Some(kept.keepers_away(partition))
    }

    /// Returns whether some of the undeliverable hints for `owner` were also for other owners.
    pub(crate) fn others_lack(&self, owner: NodeId, partition: Partition) -> bool {
        self.0.get(&owner).is_some_and(|kept| kept.others_lack.overlaps(Arcs::of(partition)))
    }

    /// Returns whether anti-entropy has yet to compare `owner` in `partition` after an absence.
    pub(crate) fn is_uncompared(&self, owner: NodeId, partition: Partition) -> bool {
        self.0.get(&owner).is_none_or(|kept| kept.uncompared.overlaps(Arcs::of(partition)))
    }

    /// Returns the ranges that a member has reported as not compared since its last absence.
    pub fn uncompared(&self, member: NodeId) -> Arcs {
        self.0.get(&member).map_or(Arcs::NONE, |kept| kept.uncompared)
    }

    /// Returns whether a member that is up, and not in `but`, holds hints for `owner` in `partition`.
    pub fn is_owed_here(&self, owner: NodeId, partition: Partition, but: &[NodeId]) -> bool {
        let at = Arcs::of(partition);
        let owes = |kept: &KeptForOthers| kept.hints.get(&owner).is_some_and(|arcs| arcs.overlaps(at));
        self.0.iter().any(|(keeper, kept)| !but.contains(keeper) && owes(kept))
    }
}

/// Reports this node's hints, but only to a member that it considers up, and therefore includes in all later writes.
pub fn serve(shared: &Shared, topology: &Topology, from: NodeId, versions: Bytes) -> Outcome {
    check_versions(topology, versions)?;
    let peers = shared.peers();
    let Some(peer) = peers.get(&from).filter(|peer| peer.up) else {
        return Err(Failure::because(FailureCode::NotReady, "this node considers the requester down"));
    };
    let up_for = peer.came_back.map(|since| shared.env.now().saturating_duration_since(since));
    let up_ms = up_for.map(|up_for| u64::try_from(up_for.as_millis()).unwrap_or(u64::MAX));
    Ok(KeptForOthers {
        is_writing: shared.requests.fallback_writes.has(from),
        up_ms,
        ..kept_here(shared, topology)
    }
    .encode())
}

fn kept_here(shared: &Shared, topology: &Topology) -> KeptForOthers {
    let peers = shared.peers();
    // With an owner down, a coverage query needs all the others, and waits until their hints have arrived.
    if peers.values().any(|peer| !peer.up) {
        shared.expedite_hints(topology);
    } else if !shared.handoff.hints.is_empty() {
        // It also waits if hedged writes have left hints for most owners of a partition.
        shared.handoff.hints_awaited.notify_one();
    }

    let lacks = shared.handoff.missed_writes.lacks_of(|node| !peers.get(&node).is_some_and(|peer| peer.up));
    let mut others_lack = Arcs::NONE;
    for owed in lacks.iter().flat_map(BTreeMap::values) {
        others_lack.add(owed.arcs.and(owed.shared));
    }
    let uncompared = shared.handoff.missed_writes.uncompared();
    let hints = shared.handoff.hints.arcs_by_node(topology);
    let several = shared.handoff.hints.shared(topology);
    KeptForOthers {
        hints,
        shared: several,
        is_writing: false,
        up_ms: None,
        is_unsure: lacks.is_none(),
        lacks: lacks.into_iter().flatten().map(|(keeper, owed)| (keeper, owed.arcs)).collect(),
        others_lack,
        uncompared,
    }
}

/// Runs hint discovery for the lifetime of the node.
pub async fn run(shared: Arc<Shared>) {
    // A round in which some members have not reported, with the reports of the others.
    let mut unfinished: Option<(Round, BTreeMap<NodeId, Option<HintReport>>)> = None;
    loop {
        let Some((mut round, topology)) = shared.handoff.missed_writes.round().zip(shared.topology()) else {
            // Without a topology there are no members to ask. The node stays possibly stale until it has one.
            let doubted = shared.handoff.missed_writes.doubted.notified();
            let _ = shared.env.timeout_at(shared.env.tick_after(HANDED_OVER), doubted).await;
            continue;
        };
        let is_resumed = unfinished.as_ref().is_some_and(|(earlier, _)| round.continues(*earlier));
        let weight = if is_resumed || round.scope.is_empty() { 1 } else { ROUND_WEIGHT };
        if !shared.affords(&shared.overload.hint_discovery, weight, Priority::High) {
            shared.env.sleep(AGAIN).await;
            continue;
        }

        let peers = shared.peers();
        round.is_partial =
            round.scope.is_empty() || round.scope != Arcs::ALL && topology.fallback_count().is_some();
        let Holders { mut nodes, versions } = holders_in(&shared, &topology, round);
        nodes.retain(|node| peers.get(node).is_some_and(|peer| peer.up));
        let mut answers =
            unfinished.take().filter(|_| is_resumed).map(|(_, answers)| answers).unwrap_or_default();
        answers.retain(|node, report| report.is_some() && nodes.contains(node));

        // Each node begins with its successor, or all would ask the same members at once.
        let in_turn = nodes.range(shared.me..).chain(nodes.range(..shared.me));
        let unheard = in_turn.filter(|node| !answers.contains_key(node));
        let asked =
            unheard.map(async |node| (*node, keeps(&shared, *node, &peers[node], round, &versions).await));
        let reports = fan_out(asked).await;
        answers.extend(reports);
        let all_said = answers.values().all(Option::is_some);

        let was_in_doubt = shared.handoff.missed_writes.to_compare().is_none();
        let down = peers.iter().filter(|(_, peer)| !peer.up).map(|(node, peer)| DownMember {
            node: *node,
            since: peer.down_since,
            may_keep_hints: peer.services.is_none() || peer.hinted_nodes().any(|owner| owner == shared.me),
        });
        shared.handoff.missed_writes.heard(round, &answers, &down.collect::<Vec<_>>(), shared.env.now());
        if was_in_doubt && shared.handoff.missed_writes.to_compare().is_some() {
            shared.anti_entropy.comparisons.ask(None);
        }
        let pause = match shared.handoff.missed_writes.is_unsure() {
            true if all_said => continue,
            true => {
                unfinished = Some((round, answers));
                AGAIN
            }
            false => HANDED_OVER,
        };
        if shared.handoff.missed_writes.round().is_some() {
            let _ = shared.env.timeout(pause, shared.handoff.missed_writes.doubted.notified()).await;
        }
    }
}

/// Returns the members that a round asks. A partial round asks the holders of this node's partitions in its scope, and
/// the members that are known or presumed to hold hints for this node.
fn holders_in(shared: &Shared, topology: &Topology, round: Round) -> Holders {
    if !round.is_partial {
        return Holders::all(topology);
    }
    if round.scope.is_empty() {
        return Holders {
            nodes: shared.handoff.missed_writes.hint_holders().into_iter().collect(),
            versions: Bytes::new(),
        };
    }

    let mine = topology.placement().written_by(topology.me()).map(|(partition, _)| partition);
    let doubted: Vec<Partition> =
        mine.filter(|partition| round.scope.overlaps(Arcs::of(*partition))).collect();
    let mut holders = Holders::of(topology, &doubted);
    holders.nodes.extend(shared.handoff.missed_writes.hint_holders());
    holders
}

async fn keeps(
    shared: &Arc<Shared>,
    node: NodeId,
    peer: &PeerStatus,
    round: Round,
    versions: &Bytes,
) -> Option<HintReport> {
    match ask_for(shared, node, versions).await {
        Ok(kept) => {
            let arcs = kept.hints.get(&shared.me).copied().unwrap_or_default();
            let up_for = kept.up_ms.map(Duration::from_millis);
            Some(HintReport { arcs, shared: kept.shared, is_writing: kept.is_writing, up_for })
        }
        Err(failure) if is_of_another_release(&failure) => {
            let is_any = peer.hints.get(&shared.me).is_some_and(|hints| *hints > 0);
            let said = peer.heard.is_some_and(|heard| heard > round.since + FACTS_AGE_MAX);
            let arcs = if is_any { Arcs::ALL } else { Arcs::NONE };
            let up_for = peer.came_back.map(|since| shared.env.now().saturating_duration_since(since));
            said.then_some(HintReport { arcs, shared: arcs, is_writing: false, up_for })
        }
        Err(_) => None,
    }
}

/// Asks all members that are up.
///
/// # Errors
/// The failure of a member that did not report.
pub async fn ask_all(shared: &Arc<Shared>, topology: &Topology) -> Result<HintReports, Failure> {
    ask_holders(shared, topology, Holders::all(topology)).await
}

/// Like [`ask_all`], for a result that is valid only in these partitions.
pub async fn ask_about(
    shared: &Arc<Shared>,
    topology: &Topology,
    partitions: &[Partition],
) -> Result<HintReports, Failure> {
    ask_holders(shared, topology, Holders::of(topology, partitions)).await
}

/// As [`ask_about`], but does without the report of one member that is silent or lost, if no other is down. Returns that
/// member too.
#[boxed]
pub(super) async fn ask_all_but_one(
    shared: &Arc<Shared>,
    topology: &Topology,
    partitions: &[Partition],
) -> Result<(HintReports, Option<NodeId>), Failure> {
    let peers = shared.peers();
    if peers.values().any(|peer| !peer.up) {
        return Ok((ask_about(shared, topology, partitions).await?, None));
    }

    let holders = Holders::of(topology, partitions);
    let asked =
        holders.nodes.iter().filter_map(|node| peers.get_key_value(node)).map(async |(node, peer)| {
            let report =
                shared.unless_silent(*node, 0, report_of(shared, *node, peer, &holders.versions)).await;
            (
                *node,
                report.unwrap_or_else(|| {
                    Err(Failure::because(FailureCode::Unreachable, "a member does not answer"))
                }),
            )
        });

    let mut all = BTreeMap::new();
    let mut silent = None;
    for (node, report) in join_all(asked).await {
        match report {
            Err(failure) if silent.is_none() && is_of_a_lost_node(&failure) => silent = Some(node),
            // Two members seldom fail together. More likely this node or its link is slow.
            Err(failure) if is_of_a_lost_node(&failure) => {
                return Ok((ask_about(shared, topology, partitions).await?, None));
            }
            report => _ = all.insert(node, report?),
        }
    }
    all.insert(shared.me, kept_here(shared, topology));
    Ok((HintReports(all), silent))
}

#[boxed]
async fn ask_holders(
    shared: &Arc<Shared>,
    topology: &Topology,
    holders: Holders,
) -> Result<HintReports, Failure> {
    let peers = shared.peers();
    let up = holders.nodes.iter().filter_map(|node| Some((*node, peers.get(node).filter(|it| it.up)?)));
    let asked =
        up.map(async |(node, peer)| Ok((node, report_of(shared, node, peer, &holders.versions).await?)));
    let mut all = join_all(asked).await.into_iter().collect::<Result<BTreeMap<_, _>, Failure>>()?;
    all.insert(shared.me, kept_here(shared, topology));
    Ok(HintReports(all))
}

/// Asks a member for its report, and falls back to gossip if it runs another release.
async fn report_of(
    shared: &Arc<Shared>,
    node: NodeId,
    peer: &PeerStatus,
    versions: &Bytes,
) -> Result<KeptForOthers, Failure> {
    match ask_for(shared, node, versions).await {
        Err(failure) if is_of_another_release(&failure) => {
            let hints = peer.hinted_nodes().map(|owner| (owner, Arcs::ALL)).collect();
            Ok(KeptForOthers { hints, shared: Arcs::ALL, ..KeptForOthers::none() })
        }
        kept => kept,
    }
}

/// Returns whether a member does not support the request, or replies in another format.
fn is_of_another_release(failure: &Failure) -> bool {
    matches!(failure.code, FailureCode::Unsupported | FailureCode::BadRequest)
}

async fn ask_for(shared: &Arc<Shared>, node: NodeId, versions: &Bytes) -> Result<KeptForOthers, Failure> {
    if shared.master.services.is_empty() {
        // A node without services can't miss writes.
        return Ok(KeptForOthers::none());
    }
    let until = shared.env.now() + ANSWER_MAX * shared.env.lag().slowdown();
    let answer = ask(shared, 0, node, core_message::KEPT, versions.clone(), until).await?;
    let answer = Msg::<KeptForOthers>::from_bytes(answer);
    answer.map(|answer| answer.to_owned()).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))
}
