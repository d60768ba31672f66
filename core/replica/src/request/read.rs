//! Quorum reads: fetch the item from the best replica, and digests from enough others to reach R. More replicas are asked
//! only if one fails, is slow or disagrees. Items that differ are merged before the reply to the client, and read repair
//! follows it.
//!
//! An owner's response reports which writes it may lack ([`consult`]). A fallback can't prove that a key is absent, so
//! the read waits for an owner until it responds or is marked down.
//!
//! A read from healthy owners begins on the [`fast`] path, and needs the rules here only if they do not agree in time.

mod consult;
mod fast;
mod hedge;
mod repair;
mod shortfall;
mod silence;

use super::{
    allowance::ReadAllowance,
    loss::{LOOK_EVERY, is_of_a_lost_node},
    options::RequestError,
};
use crate::{
    dispatch::{Inbox, InboxItem, Outgoing, Reach, Shared},
    quorum::{Absence, Achieved, Answer, Ask, AskId, Quorum, ReadRule, ReadTally, ReadVerdict, Unmet},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{ActiveList, Use},
    store::RowKey,
    topology::Topology,
    vnode::{
        Digest, StalenessReport,
        fence::newer_ver,
        fetch,
        master::core_message,
        oversized,
        row_memory::{RowLimit, needed_bytes},
        schema::former,
    },
};
use bytes::{Buf, Bytes};
use consult::{Consulted, Trust};
use fast::FastRead;
use repair::Repair;
use rondel_proto::{
    boxed,
    frame::{Head, flags},
    id::{NodeId, Ver},
};
use std::{collections::BTreeSet, sync::Arc, time::Instant};

const OWNER_LOST: Unmet = Unmet::Owners { need: 1, have: 0 };

/// The parameters of a quorum read.
#[derive(Clone)]
pub struct ReadSpec {
    pub service: usize,
    pub at: RowKey,
    pub quorum: Quorum,
    pub rule: ReadRule,
    pub deadline: Instant,
}

impl ReadSpec {
    /// Returns the request for the owner of `slots`.
    fn fetch(&self, shared: &Shared, ver: Ver, slots: u16, flags: u8, limit: RowLimit) -> Outgoing {
        let (flags, position) = (flags | flags::HEEDFUL, self.at.position);
        let head = shared.head(self.service, core_message::FETCH);
        let head = Head { flags, slots, stand_in: limit.0, ver, position, ..head };
        Outgoing { head, key: self.at.key.clone(), body: Bytes::new(), deadline: self.deadline }
    }
}

/// What a read returns and repairs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadKind {
    Whole,
    WithoutRepair,
    /// Only the outline of a large item, which the service must have. A large outline is read as a whole item.
    Outline,
}

/// Whether a node is catching up, whether it is slow, and its cost. Reads prefer lower ranks.
type OwnerRank = (bool, bool, u64);

fn rank_of(shared: &Shared, reach: &Reach, service: usize, node: NodeId, now: Instant) -> OwnerRank {
    let cost = if node == shared.me { 0 } else { shared.read_score(node, service).cost(now) + 1 };
    (reach.behind(node) || reach.lacking(node), reach.demoted(node), cost)
}

/// The undecoded result of a read.
#[derive(Debug, Clone)]
pub struct RawFound {
    /// The encoded merged item, or `None` if no counted replica has one.
    pub item: Option<Bytes>,
    /// The digest of the merged item.
    pub(crate) digest: Option<Digest>,
    /// The service of the item. The cluster may have switched schema versions since the read began.
    pub(crate) service: usize,
    /// The quorum that the read achieved.
    pub(crate) achieved: Achieved,
    /// The size of the row, if `item` is only its outline.
    pub(crate) outlined_bytes: Option<usize>,
}

impl RawFound {
    /// Returns whether the visible item can change without a write, as by expiry.
    pub(crate) fn may_end(&self, shared: &Shared) -> bool {
        self.item.is_some() && shared.master.services[self.service].view.is_some()
    }

    /// Returns the item as a reader sees it now, in the current schema version.
    pub(crate) fn shown(self, shared: &Shared) -> Option<Bytes> {
        shared.master.services[self.service].shown(self.item?, shared.env.unix_ms())
    }
}

#[doc(hidden)]
pub async fn read(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: ReadSpec,
) -> Result<RawFound, RequestError> {
    read_as(shared, topology, spec, ReadKind::Whole).await
}

/// Reads an item that may have fewer replicas than `spec` says. Read repair would copy it to slots that later writes and
/// deletes do not reach.
#[doc(hidden)]
pub async fn read_without_repair(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: ReadSpec,
) -> Result<RawFound, RequestError> {
    read_as(shared, topology, spec, ReadKind::WithoutRepair).await
}

#[boxed]
pub(super) async fn read_as(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    mut spec: ReadSpec,
    kind: ReadKind,
) -> Result<RawFound, RequestError> {
    spec.service = former::in_use(&shared.master.services, topology, spec.service);
    shared.overload.read_hedges.earn(1);
    let repair = if kind == ReadKind::WithoutRepair { Repair::Never } else { Repair::draw(shared) };
    let reach = shared.reach(shared.master.services[spec.service].code);
    let fast =
        if repair == Repair::AllOwners { None } else { FastRead::begin(shared, topology, &spec, &reach) };
    if let Some(fast) = &fast
        && let Some(found) = fast.agreement(shared, &spec).await
    {
        shared.metrics.fast_reads.increment(1);
        return Ok(found);
    }
    shared.metrics.full_reads.increment(1);
    // Boxed, so that it does not enlarge the future of every read.
    Box::pin(read_with_tally(shared, topology.clone(), (spec, reach, fast), repair, kind)).await
}

async fn read_with_tally(
    shared: &Arc<Shared>,
    mut topology: Arc<Topology>,
    (spec, reach, fast): (ReadSpec, Reach, Option<FastRead>),
    repair: Repair,
    kind: ReadKind,
) -> Result<RawFound, RequestError> {
    let mut reading = Reading::with_reach(shared, &topology, spec, reach)?;
    if let Some(fast) = fast {
        fast.hand_over(&mut reading);
    }

    let mut may_outline = kind == ReadKind::Outline;
    let mut lost_until = None;
    let found = loop {
        let found = reading.run().await;
        if let Some(row_bytes) = reading.needed_bytes {
            // Waiting for more memory while holding some could deadlock.
            let spec = reading.spec.clone();
            drop(reading);
            let allowance = match may_outline {
                true => ReadAllowance::for_outline(row_bytes)?,
                false => ReadAllowance::for_row(shared, row_bytes, spec.deadline).await?,
            };
            may_outline = false;
            reading = Reading { allowance, ..Reading::new(shared, &topology, spec)? };
            continue;
        }
        if !matches!(found, Err(RequestError::Unmet { .. })) {
            break found;
        }

        let mut service = reading.spec.service;
        if let Some((ver, ahead)) = reading.overtaken {
            // Ownership has changed: retry with the new owners.
            let partition = reading.list.partition();
            let Some(newer) = shared.newer(partition, ver, ahead, reading.spec.deadline).await else {
                break found;
            };
            topology = newer;
            service = former::in_use(&shared.master.services, &topology, service);
        } else if !reading.may_yet_know(&mut lost_until).await {
            break found;
        }

        let again = Reading::new(shared, &topology, ReadSpec { service, ..reading.spec.clone() })?;
        let Reading { merged, known, allowance, spec, .. } = reading;
        reading = match service == spec.service {
            true => Reading { merged, known, allowance, ..again },
            // The item found so far has another schema version, so fetch it again.
            false => Reading { allowance, ..again },
        };
    };

    let has_waited = reading.allowance.has_waited;
    // An outline must never be stored.
    let repair = if reading.allowance.outlined_bytes.is_some() { Repair::Never } else { repair };
    reading.repair_in_background(repair);
    match found {
        // The replicas are not to blame, and a caller must not act as if they were unavailable.
        Err(RequestError::Timeout { .. }) if has_waited => Err(RequestError::Overloaded),
        found => found,
    }
}

struct Reading {
    shared: Arc<Shared>,
    reach: Reach,
    spec: ReadSpec,
    list: ActiveList,
    tally: ReadTally,
    asked: Vec<ReplicaRequest>,
    merged: Option<(Bytes, Digest)>,
    /// The digests of the items that have gone into `merged`.
    known: Vec<Digest>,
    failures: Vec<(NodeId, Failure)>,
    consulted: Consulted,
    /// A newer partition version than that of `list`, and the node that reported it.
    overtaken: Option<(Ver, NodeId)>,
    answers: Inbox<Incoming>,
    /// When the latest request was sent.
    last_sent_at: Option<Instant>,
    /// Stale responses have been counted without one [silent](silence) node.
    has_passed_over: bool,
    allowance: ReadAllowance,
    /// The size of a replica's row that exceeds the allowance.
    needed_bytes: Option<usize>,
}

struct ReplicaRequest {
    /// The id in the tally, or `None` if the request does not count towards the quorum.
    ask: Option<AskId>,
    node: NodeId,
    owned: u16,
    at: Instant,
    /// The earliest time for the next probe of the replica.
    probe_at: Instant,
    /// A response with the full item is pending.
    item_due: bool,
    state: ReplicaState,
    /// The replica was slow, so another one was asked as well.
    hedged: bool,
    /// It is a hedge whose cost the budget gets back if it is answered in time.
    is_refundable: bool,
    /// The replica's item is included in the merged result.
    counted: bool,
    /// The response has been reported to the tally.
    told: bool,
    /// How far the response can be trusted, once it has arrived.
    trust: Option<Trust>,
    /// The key is in a lost range of the replica's store.
    in_gap: bool,
    /// The writes that the replica reports it may have missed.
    lack: StalenessReport,
    /// The hint holders that had responded before this replica was asked.
    heard_after: BTreeSet<NodeId>,
}

/// A decoded response.
struct ReplicaResponse {
    state: ReplicaState,
    /// The response completes the request for the full item.
    was_due: bool,
    in_gap: bool,
    lack: StalenessReport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaState {
    Waiting,
    Absent,
    Holds(Digest),
    Failed,
    /// The replica is disconnected or not ready. It may be down, though the failure detector has not said so yet.
    Lost,
}

enum Incoming {
    /// From a replica on the preference list.
    Answer(usize, Outcome),
    /// From a member that holds hints for an owner.
    Consulted(NodeId, Outcome),
}

impl InboxItem for Incoming {
    fn response(index: usize, outcome: Outcome) -> Self {
        Self::Answer(index, outcome)
    }
}

impl Reading {
    fn new(shared: &Arc<Shared>, topology: &Arc<Topology>, spec: ReadSpec) -> Result<Self, RequestError> {
        let reach = shared.reach(shared.master.services[spec.service].code);
        Self::with_reach(shared, topology, spec, reach)
    }

    fn with_reach(
        shared: &Arc<Shared>,
        topology: &Topology,
        spec: ReadSpec,
        reach: Reach,
    ) -> Result<Self, RequestError> {
        let partition = topology.partition(spec.at.position);
        let preferences = topology.preference_list(partition);
        let n = usize::from(spec.quorum.n);
        let up = |node| reach.up(node);
        let list = if spec.quorum.strict {
            preferences.strict(n, Use::Read, up)
        } else {
            preferences.active(n, Use::Read, up)
        };
        let tally = ReadTally::new(spec.quorum, spec.rule, &list).map_err(|unmet| {
            RequestError::unmet(
                unmet,
                super::causes::owners_down(shared, topology, spec.at.position, spec.quorum.n),
            )
        })?;
        Ok(Self {
            shared: shared.clone(),
            reach,
            allowance: ReadAllowance::initial(shared, spec.service),
            needed_bytes: None,
            spec,
            list,
            tally,
            asked: Vec::new(),
            merged: None,
            known: Vec::new(),
            failures: Vec::new(),
            consulted: Consulted::default(),
            overtaken: None,
            answers: Inbox::default(),
            last_sent_at: None,
            has_passed_over: false,
        })
    }

    async fn run(&mut self) -> Result<RawFound, RequestError> {
        let env = self.shared.env.clone();
        self.ask_enough();
        loop {
            if self.needed_bytes.is_some() {
                return Err(RequestError::Overloaded);
            }
            if self.overtaken.is_some() {
                return Err(self.unmet(OWNER_LOST));
            }
            self.ask_disagreeing_holders();
            self.pass_over_silent_node();
            match self.tally.verdict() {
                // A node that may have a newer item is up, and can be retried shortly.
                ReadVerdict::Found(_)
                    if self.tally.is_settled_for()
                        && !self.has_passed_over
                        && self.has_lost_one_that_is_up() =>
                {
                    return Err(self.unmet(OWNER_LOST));
                }
                ReadVerdict::Found(_) if !self.awaits_item() && self.has_only_a_stale_tombstone() => {
                    return Err(self.unmet(Unmet::Slots { need: self.spec.quorum.need, have: 0 }));
                }
                ReadVerdict::Found(achieved) if !self.awaits_item() => {
                    return Ok(self.found(achieved));
                }
                // "Not found" would be wrong while a replica's item may still arrive.
                ReadVerdict::NotFound if self.uncounted().next().is_none() => {
                    return self
                        .loss_of_sole_replica()
                        .map_or_else(|| Ok(self.found(self.tally.tally().achieved())), Err);
                }
                ReadVerdict::Unmet(unmet) => return Err(self.loss().unwrap_or_else(|| self.unmet(unmet))),
                ReadVerdict::Found(_) | ReadVerdict::NotFound | ReadVerdict::Waiting => {}
            }
            // The local replica usually answers at once, and that answer needs no timer.
            if let Some(answer) = self.answers.pop() {
                self.take(answer);
                continue;
            }
            let wake = self.next_hedge().unwrap_or_else(|| env.now() + LOOK_EVERY).min(self.spec.deadline);
            let wake = self.patience_ends().filter(|end| *end > env.now()).map_or(wake, |end| end.min(wake));
            match env.timeout_at(wake, self.answers.next()).await {
                Ok(answer) => self.take(answer),
                Err(_) if env.now() >= self.spec.deadline => {
                    let (need, have) = (self.spec.quorum.need, self.tally.tally().achieved().copies());
                    return Err(RequestError::Timeout { need, have });
                }
                // The caller retries with a new preference list.
                Err(_) if self.is_down(ReplicaRequest::is_due) => return Err(self.unmet(OWNER_LOST)),
                Err(_) => self.hedge_late(),
            }
        }
    }

    fn found(&self, achieved: Achieved) -> RawFound {
        let (item, digest) = self.merged.clone().unzip();
        RawFound {
            item,
            digest,
            service: self.spec.service,
            achieved,
            outlined_bytes: self.allowance.outlined_bytes,
        }
    }

    /// Asks the fewest replicas that can meet the quorum. Prefers owners, then nodes that are not catching up, then by
    /// score.
    fn ask_enough(&mut self) {
        let rank = Self::rank(&self.shared, &self.reach, self.spec.service);
        let chosen = self.tally.choose(rank);
        for ask in chosen {
            self.ask(ask);
        }
    }

    fn rank<'a>(
        shared: &'a Shared,
        reach: &'a Reach,
        service: usize,
    ) -> impl Fn(&Ask) -> (bool, OwnerRank) + 'a {
        move |ask| (ask.owned == 0, rank_of(shared, reach, service, ask.node, shared.env.now()))
    }

    fn ask(&mut self, ask: AskId) {
        let Ask { node, owned, .. } = *self.tally.tally().ask(ask);
        let item_due =
            self.merged.is_none() && !self.asked.iter().any(|asked| asked.item_due && !asked.hedged);
        let at = self.shared.env.now();
        self.asked.push(ReplicaRequest { item_due, ..ReplicaRequest::new(Some(ask), node, owned, at) });
        self.fetch(self.asked.len() - 1, item_due);
    }

    fn fetch(&mut self, index: usize, item: bool) {
        let ReplicaRequest { node, owned, at, .. } = self.asked[index];
        let reply = self.answers.reply_to(index);
        self.last_sent_at = Some(at);
        self.send_fetch(node, owned, if item { 0 } else { flags::DIGEST }, reply);
    }

    /// Fetches from `node` as the owner of `slots`. With no slots, the node returns whatever it holds.
    fn send_fetch(&self, node: NodeId, slots: u16, flags: u8, reply: ReplyTo) {
        let flags = flags | self.allowance.outlined_bytes.map_or(0, |_| flags::OUTLINE);
        let message = self.spec.fetch(&self.shared, self.list.ver(), slots, flags, self.allowance.limit);
        self.shared.send(node, self.spec.service, message, reply);
    }

    /// Fetches the items that are neither merged nor already requested.
    fn ask_disagreeing_holders(&mut self) {
        while let Some(wanted) = self.disagreeing_holder() {
            self.ask_item(wanted);
        }
    }

    fn disagreeing_holder(&self) -> Option<usize> {
        let on_its_way = |digest| {
            let due = |other: &ReplicaRequest| {
                other.item_due && !other.hedged && other.state == ReplicaState::Holds(digest)
            };
            self.asked.iter().any(due)
        };
        if self.first_item_due() {
            return None;
        }
        let mut uncounted = self.uncounted().filter(|(index, _)| !self.asked[*index].item_due);
        uncounted.find(|(_, digest)| !on_its_way(*digest)).map(|(index, _)| index)
    }

    /// Returns the replicas whose items have not been merged.
    fn uncounted(&self) -> impl Iterator<Item = (usize, Digest)> {
        self.asked.iter().enumerate().filter_map(|(index, asked)| match asked.state {
            ReplicaState::Holds(digest) if !asked.counted => Some((index, digest)),
            _ => None,
        })
    }

    /// Counts the replicas whose digest matches an item that was merged. A replica that has only sent a different
    /// digest does not count yet, since its item may never arrive.
    fn count_holders(&mut self) {
        for asked in &mut self.asked {
            let ReplicaState::Holds(digest) = asked.state else { continue };
            asked.counted |= self.known.contains(&digest);
        }
    }

    /// Reports each response to the tally as soon as its trust is known.
    fn tell(&mut self) {
        for index in 0..self.asked.len() {
            let ReplicaRequest { ask: Some(ask), state, counted, told: false, in_gap, .. } =
                self.asked[index]
            else {
                continue;
            };
            let answer = match state {
                ReplicaState::Waiting => continue,
                ReplicaState::Holds(_) if !counted => continue,
                ReplicaState::Failed | ReplicaState::Lost => Answer::Failed,
                ReplicaState::Absent | ReplicaState::Holds(_) => match (state, self.note_trust(index)) {
                    (_, Trust::NotYet) => continue,
                    (ReplicaState::Absent, _) if in_gap => Answer::NotFound(Absence::InGap),
                    (ReplicaState::Absent, Trust::Full) => Answer::NotFound(Absence::Sure),
                    (ReplicaState::Absent, Trust::Unsure) => Answer::NotFound(Absence::Unsure),
                    (ReplicaState::Absent, Trust::Uncompared) => Answer::NotFound(Absence::Uncompared),
                    (ReplicaState::Absent, Trust::Lacking) => Answer::NotFound(Absence::Lacking),
                    (ReplicaState::Absent, Trust::LackingAlone) => Answer::NotFound(Absence::LackingAlone),
                    _ if in_gap => Answer::FoundInGap,
                    (_, Trust::Full) => Answer::Found,
                    _ => Answer::FoundBehind,
                },
            };
            self.asked[index].told = true;
            self.tally.answered(ask, answer);
        }
    }

    fn note_trust(&mut self, index: usize) -> Trust {
        let trust = self.trust(index, None);
        self.asked[index].trust = Some(trust);
        trust
    }

    /// Returns whether the item is pending from a replica that has not responded yet. It probably matches the others'
    /// digests.
    fn first_item_due(&self) -> bool {
        self.asked.iter().any(|asked| asked.item_due && asked.state == ReplicaState::Waiting && !asked.hedged)
    }

    /// Returns whether a differing item is pending and has not reached its hedge delay.
    fn awaits_item(&self) -> bool {
        self.uncounted().any(|(index, _)| !self.asked[index].hedged)
    }

    /// Asks an owner that the tally does not wait for.
    fn ask_besides(&mut self, node: NodeId, owned: u16) {
        self.asked.push(ReplicaRequest::new(None, node, owned, self.shared.env.now()));
        self.fetch(self.asked.len() - 1, false);
    }

    fn ask_item(&mut self, index: usize) {
        self.asked[index].item_due = true;
        self.asked[index].at = self.shared.env.now();
        self.asked[index].hedged = false;
        self.fetch(index, true);
    }

    fn take(&mut self, incoming: Incoming) {
        let (Incoming::Answer(_, outcome) | Incoming::Consulted(_, outcome)) = &incoming;
        if let Some(row_bytes) = outcome.as_ref().err().and_then(needed_bytes) {
            self.needed_bytes = Some(row_bytes);
            return;
        }

        match incoming {
            Incoming::Answer(index, outcome) => self.take_answer(index, outcome),
            Incoming::Consulted(keeper, outcome) => {
                let newer = outcome.as_ref().err().and_then(newer_ver).filter(|ver| *ver > self.list.ver());
                self.overtaken = self.overtaken.max(newer.map(|ver| (ver, keeper)));
                let said = self.understand(outcome).map(drop);
                self.consulted.said(keeper, said);
            }
        }
        self.count_holders();
        self.tell();
        self.ask_enough();
    }

    fn take_answer(&mut self, index: usize, outcome: Outcome) {
        self.note_response(index, outcome.is_ok());
        let node = self.asked[index].node;
        let said = self.understand(outcome).unwrap_or_else(|failure| {
            let newer = newer_ver(&failure).filter(|ver| *ver > self.list.ver());
            self.overtaken = self.overtaken.max(newer.map(|ver| (ver, node)));
            let state = if is_of_a_lost_node(&failure) { ReplicaState::Lost } else { ReplicaState::Failed };
            self.failures.push((node, failure));
            ReplicaResponse::failed(state)
        });
        let asked = &mut self.asked[index];
        asked.item_due &= !said.was_due;
        asked.in_gap |= said.in_gap;
        (asked.state, asked.lack) = (said.state, said.lack);
    }

    fn understand(&mut self, outcome: Outcome) -> Result<ReplicaResponse, Failure> {
        let explained =
            |failure: Failure| if failure.is_of_long_reply() { oversized::unsendable() } else { failure };
        let mut body = outcome.map_err(explained)?;
        let bad = |what: &str| Failure::because(FailureCode::BadRequest, what);
        let lack = fetch::take_lack(&mut body)?;
        let kind = body.try_get_u8().map_err(|_| bad("an empty answer to a fetch"))?;
        let in_gap = matches!(
            kind,
            fetch::ABSENT_IN_GAP | fetch::ITEM_IN_GAP | fetch::OUTLINE_IN_GAP | fetch::DIGEST_IN_GAP
        );
        let (state, was_due) = match kind {
            fetch::ABSENT | fetch::ABSENT_IN_GAP => (ReplicaState::Absent, true),
            // Release 0.1.6 knows no outlines.
            fetch::ITEM | fetch::ITEM_IN_GAP if self.allowance.outlined_bytes.is_some() => {
                let outline = self.shared.master.services[self.spec.service].outline.and_then(|of| of(&body));
                (ReplicaState::Holds(self.merge(outline.ok_or(Failure::new(FailureCode::Corrupt))?)?), true)
            }
            fetch::ITEM | fetch::ITEM_IN_GAP | fetch::OUTLINE | fetch::OUTLINE_IN_GAP => {
                (ReplicaState::Holds(self.merge(body)?), true)
            }
            fetch::DIGEST | fetch::DIGEST_IN_GAP if body.len() == 8 => {
                (ReplicaState::Holds(Digest(body.get_u64_le())), false)
            }
            _ => return Err(bad("an answer to a fetch that is neither item nor digest")),
        };
        Ok(ReplicaResponse { state, was_due, in_gap, lack })
    }

    fn merge(&mut self, item: Bytes) -> Result<Digest, Failure> {
        let service = &self.shared.master.services[self.spec.service];
        let bad = |bad| Failure::because(FailureCode::Corrupt, bad);
        let digest = (service.digest)(&self.spec.at.key, &item).map_err(bad)?;
        // A merge that fails must leave the items of the other replicas in place.
        let merged = match self.merged.clone() {
            None => (item, digest),
            Some((held, of)) => match (service.merge)(&held, &item).map_err(bad)? {
                crate::vnode::Absorbed::Unchanged => (held, of),
                crate::vnode::Absorbed::Changed(merged) => {
                    let of = (service.digest)(&self.spec.at.key, &merged).map_err(bad)?;
                    (merged, of)
                }
            },
        };
        self.known.push(digest);
        self.merged = Some(merged);
        Ok(digest)
    }
}

impl ReplicaResponse {
    fn failed(state: ReplicaState) -> Self {
        Self { state, was_due: true, in_gap: false, lack: StalenessReport::default() }
    }
}

impl ReplicaRequest {
    fn new(ask: Option<AskId>, node: NodeId, owned: u16, at: Instant) -> Self {
        Self {
            ask,
            node,
            owned,
            at,
            probe_at: at,
            item_due: false,
            state: ReplicaState::Waiting,
            hedged: false,
            is_refundable: false,
            counted: false,
            told: false,
            trust: None,
            in_gap: false,
            lack: StalenessReport::default(),
            heard_after: BTreeSet::new(),
        }
    }

    fn is_due(&self) -> bool {
        self.state == ReplicaState::Waiting || self.item_due
    }

    /// Returns whether the read is waiting for this replica, or for nodes that must be consulted before it counts.
    fn is_awaited(&self) -> bool {
        self.is_due() || (self.ask.is_some() && !self.told && !matches!(self.state, ReplicaState::Holds(_)))
    }
}
