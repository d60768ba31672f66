//! Reading an item: the full item from the best replica, digests from as many others as must agree; more replicas
//! only when one fails, is slow, or disagrees (docs/protocols.md §2). What disagrees is repaired after the client has
//! its answer.
//!
//! An owner says with its answer what it may lack ([`consult`]). Stand-ins can't say of a key that it is not
//! there: while an owner is up, it is waited for until it answers or is seen to be down.

mod consult;
mod repair;

use super::{
    loss::{LOOK_EVERY, LOST_MAX, is_of_a_lost_node},
    options::RequestError,
};
use crate::{
    dispatch::{Outgoing, Reach, Shared},
    mutant::Mutant,
    quorum::{Absence, Achieved, Answer, Ask, AskId, Quorum, ReadRule, ReadTally, ReadVerdict, Unmet},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{ActiveList, Use},
    store::RowKey,
    topology::Topology,
    vnode::{Digest, Lack, Settled, fence::newer_ver, fetch, former, master::core_message},
};
use bytes::{Buf, Bytes};
use consult::{Consulted, Trust};
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, Ver},
};
use std::{collections::BTreeSet, sync::Arc, time::Instant};
use tokio::sync::mpsc;

const OWNER_LOST: Unmet = Unmet::Owners { need: 1, have: 0 };

/// A read, before anybody has been asked.
#[derive(Clone)]
pub(crate) struct ReadSpec {
    pub(crate) service: usize,
    pub(crate) at: RowKey,
    pub(crate) quorum: Quorum,
    pub(crate) rule: ReadRule,
    pub(crate) deadline: Instant,
}

/// What a read found.
#[derive(Debug, Clone)]
pub(crate) struct RawFound {
    /// The archive of the merged item; none if no replica that counts has one.
    pub(crate) item: Option<Bytes>,
    /// The digest of the merged item.
    pub(crate) digest: Option<Digest>,
    /// The service whose item it is: the cluster may have decided for another layout since the read began.
    pub(crate) service: usize,
    /// The quorum that the read achieved.
    pub(crate) achieved: Achieved,
}

impl RawFound {
    /// Whether it may show something else later without having been written.
    pub(crate) fn may_end(&self, shared: &Shared) -> bool {
        self.item.is_some() && shared.master.services[self.service].view.is_some()
    }

    /// What a reader is shown of it now, in today's layout.
    pub(crate) fn shown(self, shared: &Shared) -> Option<Bytes> {
        shared.master.services[self.service].shown(self.item?, shared.env.unix_ms())
    }
}

pub(crate) async fn read(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: ReadSpec,
) -> Result<RawFound, RequestError> {
    read_then(shared, topology, spec, Reading::repair_in_background).await
}

/// Reads an item that may have fewer replicas than `spec` says. Read repair would copy it to slots that later writes and
/// deletes do not reach.
pub(crate) async fn read_without_repair(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: ReadSpec,
) -> Result<RawFound, RequestError> {
    read_then(shared, topology, spec, drop).await
}

async fn read_then(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    mut spec: ReadSpec,
    finish: fn(Reading),
) -> Result<RawFound, RequestError> {
    let (mut topology, partition) = (topology.clone(), topology.partition(spec.at.position));
    spec.service = former::in_use(&shared.master.services, &topology, spec.service);
    let mut reading = Reading::new(shared, &topology, spec)?;
    let (mut found, mut lost_until) = (reading.run().await, None);
    while let Err(RequestError::Unmet { .. }) = found {
        if let Some((ver, ahead)) = reading.overtaken {
            // Slots have changed hands: others answer for them now.
            let Some(newer) = shared.newer(partition, ver, ahead, reading.spec.deadline).await else { break };
            topology = newer;
            let before = reading.spec.service;
            let service = former::in_use(&shared.master.services, &topology, before);
            let again = Reading::new(shared, &topology, ReadSpec { service, ..reading.spec.clone() })?;
            let Reading { merged, known, .. } = reading;
            reading = match service == before {
                true => Reading { merged, known, ..again },
                // What was found has another layout; it is found again.
                false => again,
            };
            found = reading.run().await;
            continue;
        }
        if !reading.may_yet_know(&mut lost_until).await {
            break;
        }
        let again = Reading::new(shared, &topology, reading.spec.clone())?;
        let Reading { merged, known, .. } = reading;
        reading = Reading { merged, known, ..again };
        found = reading.run().await;
    }
    finish(reading);
    found
}

struct Reading {
    shared: Arc<Shared>,
    reach: Reach,
    spec: ReadSpec,
    list: ActiveList,
    tally: ReadTally,
    asked: Vec<Asked>,
    merged: Option<(Bytes, Digest)>,
    /// The digests of the items that have gone into `merged`.
    known: Vec<Digest>,
    failures: Vec<(NodeId, Failure)>,
    consulted: Consulted,
    /// Somebody knows the partition at a newer `ver` than that of the list.
    overtaken: Option<(Ver, NodeId)>,
    sender: mpsc::UnboundedSender<Incoming>,
    answers: mpsc::UnboundedReceiver<Incoming>,
}

struct Asked {
    /// Its number in the tally; none if it was asked only to complete the picture.
    ask: Option<AskId>,
    node: NodeId,
    owned: u16,
    at: Instant,
    /// An answer with the item is on its way.
    item_due: bool,
    state: ReplicaState,
    /// It has had its time, and another was asked as well.
    hedged: bool,
    /// What it holds has gone into the answer.
    counted: bool,
    /// The tally knows of its answer.
    told: bool,
    /// How much its answer says, once it has given one.
    trust: Option<Trust>,
    /// Its store has lost rows there that have not all come back.
    in_gap: bool,
    /// What else it may lack.
    lack: Lack,
    /// Those that keep something for it and had said what before it was asked.
    heard_after: BTreeSet<NodeId>,
}

/// What an answer says.
struct Said {
    state: ReplicaState,
    /// It is the one with the item.
    was_due: bool,
    in_gap: bool,
    lack: Lack,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaState {
    Waiting,
    Absent,
    Holds(Digest),
    Failed,
    /// Its connection was lost, or it does not serve: it may be down, though nobody has seen it yet.
    Lost,
}

enum Incoming {
    /// Of one that was asked as the list says.
    Answer(usize, Outcome),
    /// Of a member that keeps hints for an owner.
    Consulted(NodeId, Outcome),
}

impl Reading {
    fn new(shared: &Arc<Shared>, topology: &Arc<Topology>, spec: ReadSpec) -> Result<Self, RequestError> {
        let reach = shared.reach(shared.master.services[spec.service].code);
        let partition = topology.partition(spec.at.position);
        let preferences = topology.preference_list(partition);
        let n = usize::from(spec.quorum.n);
        let up = |node| reach.up(node);
        let list = if spec.quorum.strict {
            preferences.strict(n, Use::Read, up)
        } else {
            preferences.active(n, Use::Read, up)
        };
        let tally = ReadTally::new(spec.quorum, spec.rule, &list)
            .map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;
        let (sender, answers) = mpsc::unbounded_channel();
        Ok(Self {
            shared: shared.clone(),
            reach,
            spec,
            list,
            tally,
            asked: Vec::new(),
            merged: None,
            known: Vec::new(),
            failures: Vec::new(),
            consulted: Consulted::default(),
            overtaken: None,
            sender,
            answers,
        })
    }

    async fn run(&mut self) -> Result<RawFound, RequestError> {
        let env = self.shared.env.clone();
        self.ask_enough();
        loop {
            if self.overtaken.is_some() {
                return Err(self.unmet(OWNER_LOST));
            }
            self.ask_disagreeing_holders();
            match self.tally.verdict() {
                // Whoever may have a later one is up, and can be asked in a moment.
                ReadVerdict::Found(_) if self.tally.is_settled_for() && self.has_lost_one_that_is_up() => {
                    return Err(self.unmet(OWNER_LOST));
                }
                ReadVerdict::Found(_) if !self.awaits_item() && self.has_only_a_stale_tombstone() => {
                    return Err(self.unmet(Unmet::Slots { need: self.spec.quorum.need, have: 0 }));
                }
                ReadVerdict::Found(achieved) if !self.awaits_item() => {
                    return Ok(self.found(achieved));
                }
                // Somebody holds something: "nothing" would be a lie as long as it may still come.
                ReadVerdict::NotFound if self.uncounted().next().is_none() => {
                    return Ok(self.found(self.tally.tally().achieved()));
                }
                ReadVerdict::Unmet(unmet) => return Err(self.unmet(unmet)),
                ReadVerdict::Found(_) | ReadVerdict::NotFound | ReadVerdict::Waiting => {}
            }
            let wake = self.next_hedge().unwrap_or_else(|| env.now() + LOOK_EVERY).min(self.spec.deadline);
            match env.timeout_at(wake, self.answers.recv()).await {
                Ok(Some(answer)) => self.take(answer),
                Ok(None) => unreachable!("this struct keeps a sender"),
                Err(_) if env.now() >= self.spec.deadline => {
                    let (need, have) = (self.spec.quorum.need, self.tally.tally().achieved().copies());
                    return Err(RequestError::Timeout { need, have });
                }
                // Whoever reads goes on with another list.
                Err(_) if self.is_down(Asked::is_due) => return Err(self.unmet(OWNER_LOST)),
                Err(_) => self.hedge_late(),
            }
        }
    }

    /// Whether the merged item is deleted or expired, and only members that are down can tell whether it was written again.
    /// Like "nothing" from such owners, that is no answer.
    fn has_only_a_stale_tombstone(&self) -> bool {
        let trusts = || self.asked.iter().filter(|asked| asked.owned != 0).filter_map(|asked| asked.trust);
        let is_deleted = |(item, _): &(Bytes, Digest)| {
            let settled = &self.shared.master.services[self.spec.service].settled;
            matches!(settled(item, self.shared.env.unix_ms()), Settled::Nothing)
        };
        self.tally.is_settled_for()
            && trusts().any(|trust| trust == Trust::Lacking)
            && !trusts().any(|trust| matches!(trust, Trust::Full | Trust::Uncompared))
            && self.merged.as_ref().is_some_and(is_deleted)
    }

    /// Whether one of these owners has been seen to be down since it was asked.
    fn is_down(&self, of: impl Fn(&Asked) -> bool) -> bool {
        let mut asked = self.asked.iter().filter(|asked| asked.owned != 0 && of(asked)).peekable();
        let reach = asked.peek().is_some().then(|| self.shared.reach(self.reach.service()));
        reach.is_some_and(|reach| asked.any(|asked| !reach.up(asked.node)))
    }

    /// Whether the connection to an owner, or to a member that keeps something for one, was lost though it is up.
    fn has_lost_one_that_is_up(&self) -> bool {
        let owners = self.asked.iter().filter(|asked| asked.state == ReplicaState::Lost && asked.owned != 0);
        let mut lost = owners.map(|asked| asked.node).chain(self.consulted.lost()).peekable();
        let reach = lost.peek().is_some().then(|| self.shared.reach(self.reach.service()));
        reach.is_some_and(|reach| lost.any(|node| reach.up(node)))
    }

    /// Whether another try may serve. Where an owner was lost on the way, it has a stand-in once it is seen to
    /// be down; until then it may come back. And an owner that does not know yet what it lacks soon does. Both
    /// are waited for a moment at a time.
    async fn may_yet_know(&self, until: &mut Option<Instant>) -> bool {
        if self.is_down(|asked| asked.state == ReplicaState::Lost || asked.is_due()) {
            return true;
        }
        let is_unsure = self.asked.iter().any(|asked| asked.lack.is_unsure);
        // Owners that were asked for by number are not stood in for.
        if !is_unsure
            && matches!(self.tally.tally().shortfall(), Some(Unmet::Owners { .. } | Unmet::Nodes { .. }))
        {
            return false;
        }
        let env = &self.shared.env;
        let lost = self.asked.iter().any(|asked| asked.state == ReplicaState::Lost && asked.owned != 0)
            || self.has_lost_one_that_is_up();
        let until = *until.get_or_insert_with(|| self.spec.deadline.min(env.now() + LOST_MAX));
        if !(lost || is_unsure) || env.now() >= until {
            return false;
        }
        env.sleep(LOOK_EVERY).await;
        true
    }

    /// The error of a read that can't be answered; it names the owners if none of them is up.
    fn unmet(&mut self, unmet: Unmet) -> RequestError {
        let mut failures = std::mem::take(&mut self.failures);
        let mut owners: Vec<NodeId> = self.list.seats().iter().map(|seat| seat.member.node).collect();
        owners.sort_unstable();
        owners.dedup();
        failures.extend(self.consulted.failures());
        if !owners.iter().any(|owner| self.reach.up(*owner)) {
            let down =
                |owner| (owner, Failure::because(FailureCode::Unreachable, "it owns the key, and is down"));
            failures.extend(owners.into_iter().map(down));
        }
        RequestError::unmet(unmet, failures)
    }

    fn found(&self, achieved: Achieved) -> RawFound {
        let (item, digest) = self.merged.clone().unzip();
        RawFound { item, digest, service: self.spec.service, achieved }
    }

    /// Asks the smallest number of replicas that can meet the quorum: owners first, none of them behind, by score.
    fn ask_enough(&mut self) {
        let rank = Self::rank(&self.shared, &self.reach);
        let chosen = self.tally.choose(rank);
        for ask in chosen {
            self.ask(ask);
        }
    }

    fn rank<'a>(shared: &'a Shared, reach: &'a Reach) -> impl Fn(&Ask) -> (bool, bool, bool, u64) + 'a {
        move |ask| {
            let node = ask.node;
            let cost = if node == shared.me { 0 } else { shared.score(node).cost() + 1 };
            (ask.owned == 0, reach.behind(node) || reach.lacking(node), reach.demoted(node), cost)
        }
    }

    fn ask(&mut self, ask: AskId) {
        let Ask { node, owned, .. } = *self.tally.tally().ask(ask);
        let item_due =
            self.merged.is_none() && !self.asked.iter().any(|asked| asked.item_due && !asked.hedged);
        let at = self.shared.env.now();
        self.asked.push(Asked { item_due, ..Asked::new(Some(ask), node, owned, at) });
        self.fetch(self.asked.len() - 1, item_due);
    }

    fn fetch(&self, index: usize, item: bool) {
        let Asked { node, owned, .. } = self.asked[index];
        let sender = self.sender.clone();
        let reply = ReplyTo::new(move |outcome| drop(sender.send(Incoming::Answer(index, outcome))));
        self.send_fetch(node, owned, if item { 0 } else { flags::DIGEST }, reply);
    }

    /// `slots` are those that the node is asked as the owner of; with none, it is asked for whatever it holds.
    fn send_fetch(&self, node: NodeId, slots: u16, flags: u8, reply: ReplyTo) {
        let flags = flags | flags::HEEDFUL;
        let head = Head {
            flags,
            slots,
            ver: self.list.ver(),
            position: self.spec.at.position,
            ..self.shared.head(self.spec.service, core_message::FETCH)
        };
        let key = self.spec.at.key.clone();
        let message = Outgoing { head, key, body: Bytes::new(), deadline: self.spec.deadline };
        self.shared.send(node, self.spec.service, message, reply);
    }

    /// Fetches what replicas hold that has not gone into the answer and is not on its way.
    fn ask_disagreeing_holders(&mut self) {
        while let Some(wanted) = self.disagreeing_holder() {
            self.ask_item(wanted);
        }
    }

    fn disagreeing_holder(&self) -> Option<usize> {
        let on_its_way = |digest| {
            let due =
                |other: &Asked| other.item_due && !other.hedged && other.state == ReplicaState::Holds(digest);
            self.asked.iter().any(due)
        };
        if self.first_item_due() {
            return None;
        }
        let mut uncounted = self.uncounted().filter(|(index, _)| !self.asked[*index].item_due);
        uncounted.find(|(_, digest)| !on_its_way(*digest)).map(|(index, _)| index)
    }

    /// The replicas that hold something which has not gone into the answer.
    fn uncounted(&self) -> impl Iterator<Item = (usize, Digest)> {
        self.asked.iter().enumerate().filter_map(|(index, asked)| match asked.state {
            ReplicaState::Holds(digest) if !asked.counted => Some((index, digest)),
            _ => None,
        })
    }

    /// Counts the replicas whose item, or one with the same digest, has gone into the answer. A replica that
    /// only said that it holds something else has not answered yet: it may have to be done without.
    fn count_holders(&mut self) {
        let blind = self.merged.is_some() && self.shared.mutants.has(Mutant::IgnoreDigests);
        for asked in &mut self.asked {
            let ReplicaState::Holds(digest) = asked.state else { continue };
            asked.counted |= blind || self.known.contains(&digest);
        }
    }

    /// Tells the tally of each answer as soon as it is known how much it says.
    fn tell(&mut self) {
        for index in 0..self.asked.len() {
            let Asked { ask: Some(ask), state, counted, told: false, in_gap, .. } = self.asked[index] else {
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
        let trust = self.trust(index);
        self.asked[index].trust = Some(trust);
        trust
    }

    /// The item of a replica that has not said anything yet: probably what the others hold.
    fn first_item_due(&self) -> bool {
        self.asked.iter().any(|asked| asked.item_due && asked.state == ReplicaState::Waiting && !asked.hedged)
    }

    /// An item that disagrees is on its way, and has not had its time yet.
    fn awaits_item(&self) -> bool {
        self.uncounted().any(|(index, _)| !self.asked[index].hedged)
    }

    /// Asks an owner that the tally does not wait for.
    fn ask_besides(&mut self, node: NodeId, owned: u16) {
        self.asked.push(Asked::new(None, node, owned, self.shared.env.now()));
        self.fetch(self.asked.len() - 1, false);
    }

    fn ask_item(&mut self, index: usize) {
        self.asked[index].item_due = true;
        self.asked[index].at = self.shared.env.now();
        self.asked[index].hedged = false;
        self.fetch(index, true);
    }

    fn take(&mut self, incoming: Incoming) {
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
        let node = self.asked[index].node;
        let said = self.understand(outcome).unwrap_or_else(|failure| {
            let newer = newer_ver(&failure).filter(|ver| *ver > self.list.ver());
            self.overtaken = self.overtaken.max(newer.map(|ver| (ver, node)));
            let state = if is_of_a_lost_node(&failure) { ReplicaState::Lost } else { ReplicaState::Failed };
            self.failures.push((node, failure));
            Said::failed(state)
        });
        let asked = &mut self.asked[index];
        asked.item_due &= !said.was_due;
        asked.in_gap |= said.in_gap;
        (asked.state, asked.lack) = (said.state, said.lack);
    }

    fn understand(&mut self, outcome: Outcome) -> Result<Said, Failure> {
        let mut body = outcome?;
        let bad = |what: &str| Failure::because(FailureCode::BadRequest, what);
        let lack = fetch::take_lack(&mut body)?;
        let kind = body.try_get_u8().map_err(|_| bad("an empty answer to a fetch"))?;
        let in_gap = matches!(kind, fetch::ABSENT_IN_GAP | fetch::ITEM_IN_GAP | fetch::DIGEST_IN_GAP);
        let (state, was_due) = match kind {
            fetch::ABSENT | fetch::ABSENT_IN_GAP => (ReplicaState::Absent, true),
            fetch::ITEM | fetch::ITEM_IN_GAP => (ReplicaState::Holds(self.merge(body)?), true),
            fetch::DIGEST | fetch::DIGEST_IN_GAP if body.len() == 8 => {
                (ReplicaState::Holds(Digest(body.get_u64_le())), false)
            }
            _ => return Err(bad("an answer to a fetch that is neither item nor digest")),
        };
        Ok(Said { state, was_due, in_gap, lack })
    }

    fn merge(&mut self, item: Bytes) -> Result<Digest, Failure> {
        let service = &self.shared.master.services[self.spec.service];
        let bad = |bad| Failure::because(FailureCode::Corrupt, bad);
        let digest = (service.digest)(&self.spec.at.key, &item).map_err(bad)?;
        let merged = match self.merged.take() {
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

    fn next_hedge(&self) -> Option<Instant> {
        let slow = self.asked.iter().filter(|asked| asked.is_awaited() && !asked.hedged);
        slow.map(|asked| asked.at + self.shared.score(asked.node).hedge_delay()).min()
    }

    /// Asks one more replica for each that has had its time.
    fn hedge_late(&mut self) {
        let now = self.shared.env.now();
        for index in 0..self.asked.len() {
            let asked = &self.asked[index];
            let late = asked.at + self.shared.score(asked.node).hedge_delay() <= now;
            if !asked.is_awaited() || asked.hedged || !late {
                continue;
            }
            self.asked[index].hedged = true;
            let rank = Self::rank(&self.shared, &self.reach);
            if let Some(ask) = self.tally.choose_one(rank) {
                self.ask(ask);
            }
        }
    }
}

impl Said {
    fn failed(state: ReplicaState) -> Self {
        Self { state, was_due: true, in_gap: false, lack: Lack::default() }
    }
}

impl Asked {
    fn new(ask: Option<AskId>, node: NodeId, owned: u16, at: Instant) -> Self {
        Self {
            ask,
            node,
            owned,
            at,
            item_due: false,
            state: ReplicaState::Waiting,
            hedged: false,
            counted: false,
            told: false,
            trust: None,
            in_gap: false,
            lack: Lack::default(),
            heard_after: BTreeSet::new(),
        }
    }

    fn is_due(&self) -> bool {
        self.state == ReplicaState::Waiting || self.item_due
    }

    /// Whether it holds up the answer: it has not answered, or others must be asked first.
    fn is_awaited(&self) -> bool {
        self.is_due() || (self.ask.is_some() && !self.told && !matches!(self.state, ReplicaState::Holds(_)))
    }
}
