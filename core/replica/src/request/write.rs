//! Quorum writes: the coordinator's vnode runs the message, and the resulting item goes to all other replicas in
//! parallel with the local commit. Only durable acknowledgements count, unless DW is less than W. Then each replica
//! acknowledges twice: in memory, and on disk.
//!
//! If a slot's owner is down, refuses, disconnects or is slow, a fallback takes the write and stores a hint. This continues
//! after the reply to the client, until every slot has the write or a hint on disk, whatever durability the client asked for.
//! Otherwise an owner that hangs unnoticed while the others meet the quorum would never be sent the write. A strict write
//! leaves no hints, and relies on read repair and anti-entropy instead.
//!
//! A [`QuorumWrite`] holds all state of one write, and takes it through three steps:
//!
//! 1. `execute`: this node's vnode runs the message.
//! 2. `until_met`: the item has gone to the other replicas, and their responses count towards the quorum.
//! 3. `finish`: the client has its reply, and late replicas get the item or a hint.

mod background;
mod bulk;
mod deltas;
mod hedge;

use super::{
    allowance::wait_for_charge,
    loss::{BUSY_MAX, LOOK_EVERY, LOST_MAX, is_of_a_lost_node},
    meter,
    options::RequestError,
};
use crate::{
    arrival::Arrival,
    dispatch::{
        Admitted, Inbox, Outgoing, Reach, Shared, SizeClass, Without, WriteTrace, request_trace::CallTarget,
    },
    origin::Sender,
    overload::{OverdueCopy, weight_of},
    quorum::{Achieved, Ask, AskId, Quorum, Tally, Unmet, Verdict},
    reply::{Accepted, Failure, Outcome, ReplyTo},
    ring::{ActiveList, Use},
    store::RowKey,
    topology::Topology,
    vnode::{
        fence::{Fence, newer_ver},
        lane::job::{Early, Executed, ExecutionResult, Job, Op, Run},
        load::hot_keys::Access,
        master::core_message,
        row_memory::{JobMemory, needed_bytes},
        schema::former,
    },
};
use bytes::Bytes;
use rondel_proto::{
    frame::{Head, flags},
    id::{Hlc, NodeId, RequestId, Ver},
};
use rondel_spool::{RowCharge, RowRole};
use smallvec::SmallVec;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// The delay of a client's write while the store's backlog is near its limit.
const SLOW_DOWN: Duration = Duration::from_millis(5);

/// The parameters of a quorum write.
#[derive(Clone)]
pub struct WriteSpec {
    #[doc(hidden)]
    pub service: usize,
    #[doc(hidden)]
    pub at: RowKey,
    #[doc(hidden)]
    pub quorum: Quorum,
    #[doc(hidden)]
    pub deadline: Instant,
    #[doc(hidden)]
    pub request_id: RequestId,
    /// The coordinator may have run the request already. It reports that outcome instead of running it.
    pub retry: bool,
    /// The write frees more space than it uses.
    pub frees_room: bool,
    /// The first owner that is up coordinates. See [`Request::by_first_owner`](super::Request::by_first_owner).
    pub by_first_owner: bool,
    /// The item may be replicated in a batch. See [`Request::bulk`](super::Request::bulk).
    pub bulk: bool,
    /// The write does not start once this sender may have given up.
    pub sender: Sender,
    /// Set for a write that may run twice.
    pub arrival: Option<Arrival>,
    /// When this node has received such a write, if it is the first node.
    pub received: Option<Instant>,
}

impl WriteSpec {
    pub(super) fn needs_more_than_majority(&self) -> bool {
        let Quorum { n, need, durable, owners, nodes, .. } = self.quorum;
        need.max(durable).max(owners).max(nodes) > n / 2 + 1
    }

    /// Whether this is a new write whose latency would cause no load shedding: it waits for no other node, or is exempt
    /// because it waits for all.
    pub(super) fn yields_to_backlogs(&self) -> bool {
        let Quorum { need, durable, .. } = self.quorum;
        let is_unchecked = need.max(durable) <= 1 || self.needs_more_than_majority();
        is_unchecked && !self.retry && !self.bulk
    }
}

/// The result of a coordinated write.
#[derive(Debug, Clone)]
pub struct Written {
    /// The encoded reply. Empty if the request is a duplicate whose reply is no longer known.
    pub(crate) reply: Bytes,
    /// The quorum that the write achieved.
    pub achieved: Achieved,
    /// How many of the achieved replicas are durable.
    pub(crate) durable: u8,
    /// See [`Executed::later_write`].
    pub(crate) later_write: Option<Hlc>,
    /// The size of the item. A remote coordinator reports only a large one.
    pub(crate) row_bytes: usize,
}

impl Written {
    /// Returns the result of a message that has put no item.
    pub(super) fn nothing(reply: Bytes, later_write: Option<Hlc>) -> Self {
        Self { reply, achieved: Achieved::default(), durable: 0, later_write, row_bytes: 0 }
    }
}

/// The result of one attempt.
enum Ran {
    Written(Written),
    /// The message did not run because ownership has changed. Holds the new partition version.
    Overtaken(Ver),
    /// The message did not run because this node lacks the memory for it and its row, which have this many bytes.
    LacksMemory(usize),
}

impl Ran {
    /// Returns the result for a refusal by the lane, or the error if another attempt would not help.
    fn refused(failure: Failure) -> Result<Self, RequestError> {
        let again =
            newer_ver(&failure).map(Self::Overtaken).or(needed_bytes(&failure).map(Self::LacksMemory));
        again.ok_or_else(|| RequestError::of_update(failure))
    }
}

/// Runs a message on this node's vnode and replicates the resulting item.
pub(crate) async fn coordinate(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    mut spec: WriteSpec,
    message: u16,
    body: Bytes,
) -> Result<Written, RequestError> {
    match shared.admits_writes(spec.service, spec.frees_room) {
        Ok(Admitted::Now) => {}
        Ok(Admitted::Later) => shared.env.sleep(SLOW_DOWN + shared.durable.write_delay()).await,
        Err(code) => return Err(RequestError::of(Failure::new(code))),
    }
    shared.overload.write_hedges.earn(weight_of(body.len()));
    let mut topology = topology.clone();
    let mut charge = None;
    loop {
        let ran = match spec.bulk && charge.is_none() {
            true => bulk::run(shared, &topology, &spec, message, body.clone()).await?,
            false => run(shared, &topology, spec.clone(), message, body.clone(), charge.take()).await?,
        };
        match ran {
            Ran::LacksMemory(bytes) => {
                let granted = wait_for_charge(shared, RowRole::Coordinator, bytes, spec.deadline);
                charge = Some(Box::pin(granted).await?);

                // The writes that went first may have filled the store's backlog.
                let admitted = shared.admits_writes(spec.service, spec.frees_room);
                admitted.map_err(|code| RequestError::of(Failure::new(code)))?;
            }
            Ran::Written(_) if shared.has_withdrawn() => return Err(RequestError::Unknown),
            Ran::Written(written) => return Ok(written),
            Ran::Overtaken(ver) => {
                let partition = topology.partition(spec.at.position);
                let newer = Box::pin(shared.newer(partition, ver, shared.me, spec.deadline)).await;
                let late = RequestError::Timeout { need: spec.quorum.need, have: 0 };
                topology = newer.ok_or(late)?;
                spec.service = former::in_use(&shared.master.services, &topology, spec.service);
            }
        }
    }
}

/// Makes one attempt, with the owners of `topology`.
async fn run(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
    charge: Option<RowCharge>,
) -> Result<Ran, RequestError> {
    // Boxed, like the rare steps of a write, because every future that holds it is copied several times.
    let mut write = Box::new(QuorumWrite::new(shared, topology, spec)?);
    if write.would_add_to_backlogs(SizeClass::of(&body)) {
        shared.metrics.overload.shed_requests.increment(1);
        return Err(RequestError::Overloaded);
    }

    // A lane that drops a job has stopped, and may have run it before.
    let executed = write.execute(message, body, charge).await.map_err(|_| RequestError::Unknown)?;
    let Executed { reply, item, deltas, later_write, charge } = match executed {
        Ok(executed) => executed,
        Err(failure) => return Ran::refused(failure),
    };
    let Some(item) = item else {
        return Ok(Ran::Written(Written::nothing(reply, later_write)));
    };

    // A repeated request is replicated like a new one, since its first attempt may not have reached a quorum.
    write.deltas = deltas;
    write.send_to_others(item, charge);
    write.complete(reply).await
}

/// Queues a message on this node's vnode, which passes the result to `early` before it is durable.
fn submit(
    shared: &Shared,
    topology: &Topology,
    spec: &WriteSpec,
    (message, body): (u16, Bytes),
    OwnPart { owned, stand_in, reply }: OwnPart,
    early: Early,
    charge: Option<RowCharge>,
) {
    let access = Access {
        service: shared.master.services[spec.service].name,
        position: spec.at.position,
        key: &spec.at.key,
        is_write: true,
        bytes: body.len(),
    };
    let reply = shared.master.traffic.count(&shared.env, &access, reply);
    let reply = shared.trace_local(|| CallTarget::write(spec.service, &spec.at), reply);

    let partition = topology.partition(spec.at.position);
    let lazy = !spec.quorum.waits_for_a_disk();
    let sender = spec.sender.clone();
    let run = Run { message, body, stand_in, retry: spec.retry, sender, arrival: spec.arrival };
    shared.master.submit(Job {
        service: spec.service,
        partition,
        at: spec.at.clone(),
        op: Op::Coordinate { run, early, lazy },
        fence: Fence { ver: topology.ver(partition), slots: owned },
        request_id: spec.request_id,
        n: spec.quorum.n,
        deadline: spec.deadline,
        reply,
        memory: JobMemory { charge, client: meter::client(), ..JobMemory::default() },
    });
}

/// Queues a written item for real-time replication to other clusters, if any is linked.
fn offer_to_links(shared: &Shared, spec: &WriteSpec, item: &Bytes) {
    if shared.replication.recent_writes.is_wanted() && shared.master.services[spec.service].is_durable() {
        let row = (spec.service, spec.at.key.clone(), item.clone());
        shared.replication.recent_writes.push(shared.env.now(), &row);
    }
}

/// The coordinator's own part of a write: the slots it owns, those it is a fallback for, and its responder.
struct OwnPart {
    owned: u16,
    stand_in: u16,
    reply: ReplyTo,
}

/// The coordinator's state for one write.
struct QuorumWrite {
    shared: Arc<Shared>,
    topology: Arc<Topology>,
    reach: Reach,
    spec: WriteSpec,
    list: ActiveList,
    tally: Tally,
    sent: SmallVec<Sent, 4>,
    item: Bytes,
    /// Whether the message has run, and `item` is its result.
    has_item: bool,
    /// The memory for a large item, until the client has its reply and this node its hints.
    charge: Option<RowCharge>,
    /// The deltas that are offered to each replica before `item`.
    deltas: Option<Bytes>,
    failures: Vec<(NodeId, Failure)>,
    /// A newer partition version than that of `list`, and the node that reported it.
    overtaken: Option<(Ver, NodeId)>,
    /// Indexes into `sent` of the requests that were refused for a stale partition version.
    refused: Vec<usize>,
    /// The requests that count against their peers' backlogs, with their indexes into `sent`.
    overdue: Vec<(usize, OverdueCopy)>,
    /// The owners that this write skips because they were down when it began or was rerouted.
    without: Without,
    /// Set if the write is sampled for staleness prediction.
    trace: Option<Arc<WriteTrace>>,
    answers: Inbox<Answer>,
}

/// A write sent to one replica.
#[derive(Debug, Clone, Copy)]
struct Sent {
    ask: AskId,
    at: Instant,
    /// The replica has responded, with success or failure.
    answered: bool,
    /// Its slots have also been sent to fallbacks.
    hedged: bool,
    /// When to look again at a request for which the budget has denied a hedge.
    postponed_until: Option<Instant>,
    /// It is a hedge whose cost the budget gets back if it is answered in time.
    is_refundable: bool,
}

/// An index into `sent`, and the response. `None` is an in-memory acknowledgement.
type Answer = (usize, Option<Outcome>);

impl QuorumWrite {
    fn new(shared: &Arc<Shared>, topology: &Arc<Topology>, spec: WriteSpec) -> Result<Self, RequestError> {
        let reach = shared.reach(shared.master.services[spec.service].code);
        let list = list_of(topology, &spec, &reach);
        let without = Without::new(shared, absent(&list, &reach));
        let mut tally =
            Tally::new(spec.quorum, &list).map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;
        tally.limit_nodes(shared.nodes_to_reach(spec.service, spec.quorum, &reach));
        // The disk acknowledges a lazy write late, so its times say nothing about other quorums.
        let trace = spec.quorum.waits_for_a_disk().then(|| {
            let service = shared.master.services[spec.service].home;
            shared.requests.write_samples.begin(&shared.env, service, spec.quorum.n, &spec.at.key)
        });
        Ok(Self {
            shared: shared.clone(),
            topology: topology.clone(),
            reach,
            spec,
            list,
            tally,
            sent: SmallVec::new(),
            item: Bytes::new(),
            has_item: false,
            charge: None,
            deltas: None,
            failures: Vec::new(),
            overtaken: None,
            refused: Vec::new(),
            overdue: Vec::new(),
            without,
            trace: trace.flatten(),
            answers: Inbox::default(),
        })
    }

    /// Queues the message on this node's vnode, and returns the receiver of its result.
    fn execute(
        &mut self,
        message: u16,
        body: Bytes,
        charge: Option<RowCharge>,
    ) -> oneshot::Receiver<ExecutionResult> {
        let own = self.tally.unsent().find(|(_, ask)| ask.node == self.shared.me).map(|(id, ask)| (id, *ask));
        let own_part = match own {
            Some((id, Ask { owned, stand_in, .. })) => {
                OwnPart { owned, stand_in, reply: self.reply_to(id, self.shared.env.now()) }
            }
            // This node is not on the preference list, so its row does not count towards the quorum.
            None => OwnPart { owned: 0, stand_in: 0, reply: ReplyTo::new(drop) },
        };

        let (early, executed) = oneshot::channel();
        submit(
            &self.shared,
            &self.topology,
            &self.spec,
            (message, body),
            own_part,
            Early::Channel(early),
            charge,
        );
        executed
    }

    fn reply_to(&mut self, ask: AskId, now: Instant) -> ReplyTo {
        self.tally.sent(ask);
        let index = self.sent.len();
        self.sent.push(Sent {
            ask,
            at: now,
            answered: false,
            hedged: false,
            postponed_until: None,
            is_refundable: false,
        });
        let accepted = self.spec.quorum.counts_memory().then(|| {
            let answers = self.answers.clone();
            Box::new(move || answers.push((index, None))) as Accepted
        });
        let reply = self.answers.reply_to(index).or_accepted(accepted);
        match &self.trace {
            Some(trace) => trace.observe(self.tally.ask(ask), reply),
            None => reply,
        }
    }

    fn send_to_others(&mut self, item: Bytes, charge: Option<RowCharge>) {
        if let Some(trace) = &self.trace {
            trace.replicated();
        }
        self.item = item;
        self.has_item = true;
        self.charge = charge;

        offer_to_links(&self.shared, &self.spec, &self.item);
        let unsent: SmallVec<AskId, 4> = self.tally.unsent().map(|(id, _)| id).collect();
        self.send_unless_backlogged(&unsent);
    }

    fn send(&mut self, id: AskId) {
        let reply = self.reply_to(id, self.shared.env.now());
        self.send_with(id, reply);
    }

    fn send_with(&self, id: AskId, reply: ReplyTo) {
        let Ask { node, owned, stand_in, .. } = *self.tally.ask(id);
        let head = Head {
            flags: flags_of(&self.spec) | if self.trace.is_some() { flags::ACCEPT | flags::TIMED } else { 0 },
            slots: owned,
            stand_in,
            ver: self.list.ver(),
            position: self.spec.at.position,
            request_id: self.spec.request_id,
            ..self.shared.head(self.spec.service, core_message::ABSORB)
        };
        let WriteSpec { service, quorum: Quorum { n, .. }, deadline, .. } = self.spec;
        let item = Outgoing { head, key: self.spec.at.key.clone(), body: self.item.clone(), deadline };
        match self.deltas.clone() {
            Some(interval) => deltas::send(&self.shared, node, service, interval, (n, item), reply),
            None => self.shared.send_item(node, service, n, item, reply),
        }
    }

    /// Waits for the quorum, and leaves the remaining replicas to the background.
    async fn complete(mut self: Box<Self>, reply: Bytes) -> Result<Ran, RequestError> {
        let met = self.until_met().await;
        let met = met.map(|achieved| Written {
            reply,
            achieved,
            durable: self.durable_copies(achieved),
            later_write: None,
            row_bytes: self.item.len(),
        });

        self.release_charge();
        self.finish_in_background();
        met.map(Ran::Written)
    }

    /// Collects responses until the quorum is met or can no longer be met. A node that is out of service reports an
    /// unknown outcome, since it may have counted only itself.
    async fn until_met(&mut self) -> Result<Achieved, RequestError> {
        let env = self.shared.env.clone();
        let mut lost_until = None;
        loop {
            match self.tally.verdict() {
                Verdict::Satisfied(_) if self.shared.has_withdrawn() => return Err(RequestError::Unknown),
                Verdict::Satisfied(achieved) => return Ok(achieved),
                Verdict::Impossible(unmet)
                    if !self.may_find_others(unmet, &mut lost_until) && !self.may_ask_again(unmet) =>
                {
                    return Err(RequestError::unmet(unmet, std::mem::take(&mut self.failures)));
                }
                Verdict::Impossible(_) | Verdict::Waiting => {}
            }
            let answer = match self.answers.pop() {
                Some(answer) => Ok(answer),
                None => {
                    let wake = self.next_hedge(true).unwrap_or_else(|| env.now() + LOOK_EVERY);
                    let next = self.answers.next_of(self.acks_worth_waking());
                    env.timeout_at(wake.min(self.spec.deadline), next).await
                }
            };
            match answer {
                Ok(answer) => {
                    self.take(answer);
                    self.catch_up().await?;
                }
                Err(_) if env.now() >= self.spec.deadline => return Err(self.out_of_time()),
                Err(_) => {
                    self.hedge_late(true);
                    self.follow()?;
                }
            }
        }
    }

    /// Returns how many acknowledgements may wait for each other, because fewer can't meet the quorum. A timer sees those
    /// that have arrived before it acts. Samples and hedges need the time of each response.
    fn acks_worth_waking(&self) -> usize {
        let is_ordinary = |sent: &Sent| {
            let ask = self.tally.ask(sent.ask);
            !sent.hedged && sent.postponed_until.is_none() && (ask.owned | ask.stand_in).is_power_of_two()
        };
        if self.trace.is_some() || !self.sent.iter().all(is_ordinary) {
            return 1;
        }
        self.spec.quorum.need.saturating_sub(self.tally.achieved().slots).into()
    }

    /// Returns whether a fallback may still replace a disconnected replica. Fallbacks can't satisfy PW or
    /// `node_confirms`.
    fn may_find_others(&self, unmet: Unmet, until: &mut Option<Instant>) -> bool {
        let now = self.shared.env.now();
        matches!(unmet, Unmet::Slots { .. } | Unmet::Durable { .. })
            && self.failures.iter().any(|(_, failure)| is_of_a_lost_node(failure))
            && now < *until.get_or_insert(now + LOST_MAX)
    }

    /// Recomputes the preference list if a replica has been marked down, or if too few are left: one that refused while
    /// it was starting may accept by now.
    fn follow(&mut self) -> Result<(), RequestError> {
        let reach = self.shared.reach(self.shared.master.services[self.spec.service].code);
        // A disk may have been found to hang since this write began.
        self.tally.limit_nodes(self.shared.nodes_to_reach(self.spec.service, self.spec.quorum, &reach));

        let are_enough = !matches!(self.tally.verdict(), Verdict::Impossible(_));
        if are_enough && self.list.entries().iter().all(|entry| reach.up(entry.node)) {
            return Ok(());
        }
        // Keep the list, so that the remaining replicas still get hints.
        if self.shared.has_withdrawn() {
            return Err(RequestError::Unknown);
        }
        self.go_on_with(reach)
    }

    /// Switches to the newer topology that a replica has reported. Existing acknowledgements still count.
    async fn catch_up(&mut self) -> Result<(), RequestError> {
        let Some((ver, ahead)) = self.overtaken else { return Ok(()) };
        let newer = Box::pin(self.shared.newer(self.list.partition(), ver, ahead, self.spec.deadline)).await;
        self.topology = newer.ok_or_else(|| self.out_of_time())?;
        self.follow_layout();
        self.overtaken = None;
        self.refused.clear();
        self.go_on_with(self.shared.reach(self.shared.master.services[self.spec.service].code))
    }

    /// Converts the item if the cluster has switched schema versions since it was written.
    fn follow_layout(&mut self) {
        let services = &self.shared.master.services;
        let now = former::in_use(services, &self.topology, self.spec.service);
        if now == self.spec.service || !self.has_item {
            return;
        }
        if let Some(item) = services[self.spec.service].today(&self.item) {
            self.spec.service = now;
            self.item = item;
        }
    }

    fn go_on_with(&mut self, reach: Reach) -> Result<(), RequestError> {
        (self.list, self.reach) = (list_of(&self.topology, &self.spec, &reach), reach);
        self.without.add(absent(&self.list, &self.reach));
        self.tally.limit_nodes(self.shared.nodes_to_reach(self.spec.service, self.spec.quorum, &self.reach));
        let followed = self.tally.follow(&self.list);
        // Send to every replica on the list, even if they are too few for the quorum.
        let unsent: Vec<AskId> = self.tally.unsent().map(|(id, _)| id).collect();
        unsent.into_iter().for_each(|ask| self.send(ask));
        followed.map_err(|unmet| RequestError::unmet(unmet, std::mem::take(&mut self.failures)))
    }

    /// Returns how many of the achieved replicas are durable.
    fn durable_copies(&self, achieved: Achieved) -> u8 {
        if self.spec.quorum.counts_memory() { self.tally.durable().copies() } else { achieved.copies() }
    }

    fn out_of_time(&self) -> RequestError {
        let Quorum { need, durable, .. } = self.spec.quorum;
        match self.tally.shortfall() {
            Some(Unmet::Durable { need, have }) => RequestError::Timeout { need, have },
            _ => RequestError::Timeout { need: need.max(durable), have: self.tally.achieved().copies() },
        }
    }

    fn take(&mut self, (index, outcome): Answer) {
        let ask = self.sent[index].ask;
        if let Some(outcome) = &outcome {
            self.sent[index].answered = true;
            self.note_response(index, outcome.is_ok());
        }

        match outcome {
            None => self.tally.accepted(ask),
            Some(Ok(body)) => {
                self.tally.acked(ask);
                if let Some(trace) = &self.trace {
                    trace.counted(&self.shared, index, &body);
                }
            }
            // Not a failure: the write goes to the new owners.
            Some(Err(failure)) if newer_ver(&failure).is_some() => {
                let (ver, node) = (newer_ver(&failure).unwrap_or_default(), self.tally.ask(ask).node);
                self.overtaken = self.overtaken.max(Some((ver, node)));
                self.sent[index].hedged = true;
                self.refused.push(index);
                self.tally.failed(ask);
            }
            Some(Err(failure)) => {
                self.tally.failed(ask);
                if !self.sent[index].hedged {
                    self.replace_failed(index, failure.code);
                }
                self.failures.push((self.tally.ask(ask).node, failure));
            }
        }
    }
}

/// Returns the active preference list of a write.
pub(super) fn list_of(topology: &Topology, spec: &WriteSpec, reach: &Reach) -> ActiveList {
    let preferences = topology.preference_list(topology.partition(spec.at.position));
    let (n, up) = (usize::from(spec.quorum.n), |node| reach.up(node));
    match spec.quorum.strict {
        true => preferences.strict(n, Use::Write, up),
        false => preferences.active(n, Use::Write, up),
    }
}

/// Returns the owners that are down.
fn absent(list: &ActiveList, reach: &Reach) -> Vec<NodeId> {
    list.seats().iter().map(|seat| seat.member.node).filter(|owner| !reach.up(*owner)).collect()
}

/// Returns the flags that tell replicas which acknowledgements the coordinator needs.
fn flags_of(spec: &WriteSpec) -> u8 {
    let quorum = spec.quorum;
    let frees = if spec.frees_room { flags::FREES_ROOM } else { 0 };
    let accept = if quorum.counts_memory() { flags::ACCEPT } else { 0 };
    let lazy = if quorum.waits_for_a_disk() { 0 } else { flags::LAZY };
    accept | lazy | frees
}
