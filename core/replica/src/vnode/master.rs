//! The vnode master, as in Riak: it checks that a request is for this node, and routes it to the mailbox of its lane.
//! It never blocks and holds no rows.

pub mod core_message;
mod phases;

use super::{
    acceptors::Acceptors,
    delta::interval::Interval,
    fence::Fence,
    fetch::{self, FetchOptions, ImmediateAnswer},
    garbage::{expiry::ExpiryTallies, histories::Histories},
    lane::{
        Lane,
        context::LaneContext,
        host::LaneHost,
        job::{Job, Op},
        mailbox::Mailbox,
    },
    load::hot_keys::{Access, TrafficCounter},
    marks::Marks,
    notify::{audience::WatchRegistry, followers::Followers},
    oversized::OversizedRows,
    row_memory::{JobMemory, RowLimit},
    schema::former,
    service::{ErasedService, items_table},
    state::Digest,
    stateful::{LaneJob, LaneOp, SlotRequest, StatefulService},
    time::stamp::StampClock,
    work::register::{self, RegisterOp},
};
use crate::{
    caspaxos::{self, Action},
    env::TaskHandle,
    reply::{Failure, FailureCode, ReplyTo},
    ring::Partition,
    store::RowKey,
    topology::Topology,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_env::Demand;
use rondel_proto::{
    Msg, Wire,
    frame::{Head, flags},
    id::{Dot, Position, Ver},
};
use rondel_spool::RowBudget;
use rustc_hash::FxHashMap;
use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

pub struct VnodeMaster {
    pub services: Arc<Vec<ErasedService>>,
    by_code: FxHashMap<u32, usize>,
    by_wire: FxHashMap<u32, usize>,
    /// The lanes on threads, then as many lanes in tasks if any service has short handlers.
    lanes: Vec<Mailbox>,
    /// The services whose vnodes own their state.
    pub stateful: Vec<StatefulService>,
    threads: Vec<TaskHandle>,
    pub(crate) demand: Demand,
    pub traffic: TrafficCounter,
    pub clock: StampClock,
    context: Arc<LaneContext>,
}

impl VnodeMaster {
    /// Starts the lanes.
    ///
    /// # Panics
    /// If two services of the application have the same name or code.
    pub fn start(context: LaneContext, data_dir: &Path) -> Self {
        let numbered = |number: fn(&ErasedService) -> u32, is_meant: fn(&ErasedService) -> bool| {
            let mut numbered = FxHashMap::default();
            for (index, service) in context.services.iter().enumerate().filter(|(_, of)| is_meant(of)) {
                if let Some(other) = numbered.insert(number(service), index) {
                    let other: &ErasedService = &context.services[other];
                    assert!(
                        service.name != other.name,
                        "two types have the name `{}`: rename one",
                        service.name
                    );
                    panic!("services `{}` and `{}` have the same code: rename one", service.name, other.name);
                }
            }
            numbered
        };
        let by_code = numbered(|service| service.code, |service| !service.is_former());
        let by_wire = numbered(|service| service.wire, |_| true);
        let context = Arc::new(context);
        let has_tasks = context.services.iter().any(|service| service.has_short_handlers);
        let (lanes, mut threads): (_, Vec<_>) = std::iter::once(LaneHost::Thread)
            .chain(has_tasks.then_some(LaneHost::Task))
            .flat_map(|host| std::iter::repeat_n(host, context.lanes))
            .enumerate()
            .map(|(index, host)| {
                let (mailbox, receiver) = Mailbox::new(&context.env, context.metrics.clone());
                let lane = Lane::new(context.clone(), receiver, mailbox.waits.clone(), (host, index));
                (mailbox, host.spawn(&context.env, index, lane.run()))
            })
            .unzip();

        let kinds =
            context.services.iter().enumerate().filter_map(|(index, of)| Some((index, of.stateful.clone()?)));
        let stateful =
            kinds.map(|kind| StatefulService::start(&context, kind, data_dir, &mut threads)).collect();
        Self {
            services: context.services.clone(),
            by_code,
            by_wire,
            lanes,
            stateful,
            threads,
            demand: Demand::default(),
            traffic: TrafficCounter::default(),
            clock: StampClock::new(&context.env),
            context,
        }
    }

    /// Returns the index of the service with this code, regardless of schema version.
    pub fn service(&self, code: u32) -> Option<usize> {
        self.by_code.get(&code).copied()
    }

    /// Returns the service that a peer's message addresses, in the message's schema version.
    pub fn service_of(&self, head: &Head) -> Option<usize> {
        self.by_wire.get(&head.service).copied()
    }

    /// Returns each service that may have rows, in the schema version that `topology` uses.
    pub fn in_use(&self, topology: &Topology) -> Vec<usize> {
        let known = self.services.iter().enumerate().filter(|(_, service)| !service.is_former());
        let known = known.filter(|(_, service)| !service.is_stateless && !service.is_dormant(topology));
        known.map(|(service, _)| former::in_use(&self.services, topology, service)).collect()
    }

    /// As [`VnodeMaster::in_use`], without the services of registers.
    pub fn mergeable(&self, topology: &Topology) -> Vec<usize> {
        let mut services = self.in_use(topology);
        services.retain(|service| !self.services[*service].holds_registers());
        services
    }

    pub fn register_services(&self) -> impl Iterator<Item = usize> {
        (0..self.services.len()).filter(|service| self.services[*service].holds_registers())
    }

    pub(crate) fn stateful_service(&self, service: usize) -> Option<&StatefulService> {
        self.stateful.iter().find(|stateful| stateful.index == service)
    }

    pub fn marks(&self) -> &Marks {
        &self.context.marks
    }

    pub fn oversized(&self) -> &OversizedRows {
        &self.context.oversized
    }

    pub fn row_budget(&self) -> &RowBudget {
        &self.context.row_budget
    }

    pub(super) fn now(&self) -> Instant {
        self.context.env.now()
    }

    pub fn acceptors(&self) -> &Acceptors {
        &self.context.acceptors
    }

    /// Returns the service in the schema version that `topology` uses, if the message is valid for that version.
    ///
    /// # Errors
    /// See [`former::fence`].
    pub fn admit(&self, topology: &Topology, service: usize, head: &Head) -> Result<usize, Failure> {
        if core_message::concerns_items(head.message) {
            let partition = topology.partition(head.position);
            // An answer in the previous schema version could lack fields of an acknowledged write.
            return former::fence(&self.services, topology, service, partition).map(|()| service);
        }
        Ok(former::in_use(&self.services, topology, service))
    }

    /// The row of a key of a service.
    pub fn row(&self, service: usize, position: Position, key: Bytes) -> RowKey {
        RowKey { table: items_table(self.services[service].code), position, key }
    }

    /// Puts a job into its lane's mailbox, or answers `Overloaded` at once.
    pub fn submit(&self, job: Job) {
        self.mailbox(job.service, job.partition, job.position()).post(job);
    }

    /// Returns the mailbox of the lane that serves a position in `partition`.
    pub fn mailbox(&self, service: usize, partition: Partition, position: Position) -> &Mailbox {
        &self.lanes[self.context.lane_of(service, partition, position)]
    }

    /// Handles another node's request for a row. Scans and forwarded updates are handled elsewhere.
    pub fn request(&self, topology: &Topology, service: usize, request: RowRequest) {
        let of = &self.services[service];
        let message = request.head.message;
        let is_keyless = || {
            matches!(message, core_message::STATE | core_message::STATE_SYNC)
                || of.messages.get(&message).is_some_and(|it| it.is_for_partition)
        };
        if (of.position)(&request.key) != request.head.position && !is_keyless() {
            let why = "the key does not hash to the requested position";
            return request.reply.send(Err(Failure::because(FailureCode::BadRequest, why)));
        }
        if let Some(found) = self.start_request(topology, service, request) {
            found.answer();
        }
    }

    /// Handles a request whose position is known to be right. If a fetch finds its item at once, the caller must respond.
    pub(crate) fn start_request(
        &self,
        topology: &Topology,
        service: usize,
        request: RowRequest,
    ) -> Option<FoundItem> {
        let (service, request) = self.accept(topology, service, request)?;
        if request.head.message == core_message::FETCH {
            return self.fetch(topology, service, request);
        }
        self.queue(topology, service, request);
        None
    }

    /// Checks and counts a request. Returns it with the service in use, unless it has failed or belongs to a vnode with its
    /// own state or to a register.
    fn accept(
        &self,
        topology: &Topology,
        service: usize,
        request: RowRequest,
    ) -> Option<(usize, RowRequest)> {
        let RowRequest { head, key, body, deadline, reply } = request;
        if head.flags & (flags::REPAIR | flags::LAZY) == 0 {
            self.demand.note();
        }
        let partition = topology.partition(head.position);
        // A sender with an old `ver` may not know the slot's next owner, which would then miss the write.
        let admitted = self.admit(topology, service, &head);
        let service = match admitted.and_then(|service| fence(topology, partition, &head).map(|()| service)) {
            Ok(service) => service,
            Err(failure) => {
                reply.send(Err(failure));
                return None;
            }
        };
        if let Some(stateful) = self.stateful_service(service) {
            let op = LaneOp::Request(SlotRequest { head, key, body, deadline });
            stateful.post(partition, LaneJob { op, reply });
            return None;
        }
        let reply = match head.flags & flags::REPAIR {
            0 => {
                let is_write = core_message::is_replica_write(head.message)
                    || caspaxos::message::is_accept(head.message);
                let (service, position) = (self.services[service].name, head.position);
                let access = Access { service, position, key: &key, is_write, bytes: body.len() };
                self.traffic.count(&self.context.env, &access, reply)
            }
            _ => reply,
        };

        let request = RowRequest { head, key, body, deadline, reply };
        if self.services[service].holds_registers() {
            self.register_request(topology, service, request);
            return None;
        }
        Some((service, request))
    }

    /// Answers or queues an accepted fetch, unless it returns the item.
    fn fetch(&self, topology: &Topology, service: usize, request: RowRequest) -> Option<FoundItem> {
        let RowRequest { head, key, deadline, reply, .. } = request;
        let partition = topology.partition(head.position);
        let at = self.row(service, head.position, key);
        let wanted = FetchOptions::of(&head);
        let memory = JobMemory { limit: RowLimit(head.stand_in), ..memory_of(&head) };
        let is_arriving = head.slots != 0 && topology.is_arriving(partition);

        let row = (&self.services[service], &at);
        match fetch::answer_at_once(&self.context, row, wanted, is_arriving, &memory) {
            Some(ImmediateAnswer::Item(item, digest)) => return Some(FoundItem { item, digest, reply }),
            Some(ImmediateAnswer::Encoded(outcome)) => reply.send(outcome),
            None => {
                let op = Op::Fetch(wanted);
                let fence = Fence::of(&head);
                let request_id = head.request_id;
                self.submit(Job {
                    service,
                    partition,
                    at,
                    op,
                    fence,
                    request_id,
                    n: 0,
                    deadline,
                    reply,
                    memory,
                });
            }
        }
        None
    }

    /// Queues any other accepted request.
    fn queue(&self, topology: &Topology, service: usize, request: RowRequest) {
        let RowRequest { head, key, mut body, deadline, reply } = request;
        let is_timed = core_message::is_replica_write(head.message) && head.flags & flags::TIMED != 0;
        let reply = if is_timed { self.clock.stamp(reply) } else { reply };
        let (op, n) = match head.message {
            core_message::ABSORB => {
                if body.is_empty() {
                    reply.fail(FailureCode::BadRequest);
                    return;
                }
                let n = body.get_u8();
                let (stand_in, lazy) = (head.stand_in, head.flags & flags::LAZY != 0);
                (Op::Absorb { item: body, stand_in, lazy, is_repair: head.flags & flags::REPAIR != 0 }, n)
            }
            core_message::DELTAS => {
                let Ok(interval) = Msg::<Interval>::from_bytes(body) else {
                    return reply.fail(FailureCode::BadRequest);
                };
                let n = interval.n;
                (Op::Deltas { interval, stand_in: head.stand_in, lazy: head.flags & flags::LAZY != 0 }, n)
            }
            core_message::LOWER => match (body.try_get_u8(), body.try_get_u64_le()) {
                (Ok(n), Ok(digest)) if n > 0 => (Op::Lower { digest: Digest(digest) }, n),
                _ => return reply.fail(FailureCode::BadRequest),
            },
            message => {
                let stated =
                    u8::try_from(head.stand_in).ok().filter(|n| *n > 0 && head.flags & flags::WITH_N != 0);
                (Op::Message { message, body }, stated.unwrap_or(topology.replicas()))
            }
        };
        let at = self.row(service, head.position, key);
        let partition = topology.partition(head.position);
        let memory = memory_of(&head);
        let (fence, request_id) = (Fence::of(&head), head.request_id);
        self.submit(Job { service, partition, at, op, fence, request_id, n, deadline, reply, memory });
    }

    /// Handles a coordinator's request to a register's acceptor. It has passed the fence.
    fn register_request(&self, topology: &Topology, service: usize, request: RowRequest) {
        let RowRequest { head, key, body, deadline, reply } = request;
        if head.message == caspaxos::message::ACCEPT_DELTA && head.slots != 0 {
            let Ok(caspaxos::DeltaAccept { n, base, item }) = caspaxos::decode(&body) else {
                return reply.fail(FailureCode::BadRequest);
            };
            let at = self.row(service, head.position, key);
            let op = RegisterOp::AcceptDelta { base, item };
            return self.register_job(topology, (service, at, n), op, deadline, reply, memory_of(&head));
        }

        let is_known =
            matches!(head.message, caspaxos::message::ASK | caspaxos::message::ACCEPT) && head.slots != 0;
        let Some(request) = Msg::<caspaxos::Request>::from_bytes(body).ok().filter(|_| is_known) else {
            return reply.fail(FailureCode::BadRequest);
        };
        let (caspaxos::Request { n, action }, at) =
            (request.to_owned(), self.row(service, head.position, key));
        let row = (&self.services[service], topology.partition(at.position), &at);
        if let Action::Read { with_item } = action
            && let Some(answer) = register::read_at_once(&self.context, topology, row, n, with_item)
        {
            return reply.send(Ok(answer.encode()));
        }
        let memory = JobMemory { limit: RowLimit(head.stand_in), ..memory_of(&head) };
        let op = match action {
            Action::Read { with_item: true } if head.flags & flags::OUTLINE != 0 => RegisterOp::ReadOutline,
            action => RegisterOp::Vote(action),
        };
        self.register_job(topology, (service, at, n), op, deadline, reply, memory);
    }

    /// Queues an operation on a register. It runs only at the partition version of `topology`.
    pub(crate) fn register_job(
        &self,
        topology: &Topology,
        (service, at, n): (usize, RowKey, u8),
        op: RegisterOp,
        deadline: Instant,
        reply: ReplyTo,
        memory: JobMemory,
    ) {
        let marks = match op {
            RegisterOp::Vote(Action::Collect(_)) => self.marks().keys_of(&at),
            _ => Vec::new(),
        };
        let op = Op::Register { op: Box::new(op), marks };

        let partition = topology.partition(at.position);
        let fence = Fence { ver: topology.ver(partition), slots: topology.my_slots(partition) };
        self.submit(Job { fence, n, memory, ..Job::local((service, partition, at), op, deadline, reply) });
    }

    /// Rewrites a readable row, whatever its state on disk. A partial row is rewritten, as complete, only if
    /// `asked_all`.
    pub(crate) fn rewrite(
        &self,
        service: usize,
        partition: Partition,
        at: RowKey,
        asked_all: bool,
        deadline: Instant,
        reply: ReplyTo,
    ) {
        self.submit(Job::local((service, partition, at), Op::Rewrite { asked_all }, deadline, reply));
    }

    /// Adds the digest to a row that lacks it. See [`Op::Sum`].
    pub fn sum(&self, service: usize, partition: Partition, at: RowKey, deadline: Instant, reply: ReplyTo) {
        self.submit(Job::local((service, partition, at), Op::Sum, deadline, reply));
    }

    /// Raises a row's N. See [`Op::Sum`].
    pub(crate) fn raise_n(&self, row: (usize, Partition, RowKey), n: u8, deadline: Instant, reply: ReplyTo) {
        self.submit(Job { n, ..Job::local(row, Op::Sum, deadline, reply) });
    }

    /// Rewrites a row's index entries, and removes a stale one. See [`Op::Index`].
    pub(crate) fn index(
        &self,
        service: usize,
        partition: Partition,
        at: RowKey,
        stray: Option<Bytes>,
        deadline: Instant,
        reply: ReplyTo,
    ) {
        self.submit(Job::local((service, partition, at), Op::Index { stray }, deadline, reply));
    }

    /// Completes once all jobs admitted earlier for `partition` are durable or refused.
    pub async fn pass(&self, partition: Partition, deadline: Instant) -> Result<(), Failure> {
        // A partition of an earlier ring may span several lanes.
        let parts = || partition.overlapping(self.context.lane_bits(partition)).take(self.context.lanes);
        let passed: Vec<_> = (0..self.services.len())
            .filter(|service| !self.services[*service].is_former())
            .flat_map(|service| parts().map(move |part| (service, part)))
            .map(|(service, part)| {
                let (reply, answer) = ReplyTo::channel();
                let at = self.row(service, part.first(), Bytes::new());
                self.submit(Job::local((service, partition, at), Op::Pass, deadline, reply));
                answer
            })
            .collect();
        for answer in passed {
            answer.await?;
        }
        Ok(())
    }

    /// Removes a hint if it is still the one that was delivered.
    pub fn remove_hint(&self, removal: HintRemoval) {
        let HintRemoval { service, partition, at, expected, deadline, reply } = removal;
        let op = Op::RemoveHint { expected };
        self.submit(Job::local((service, partition, at), op, deadline, reply));
    }

    /// Removes a stray replica, under the conditions that `handoff::hinted::strays` states.
    pub(crate) fn remove_stray(&self, removal: StrayRemoval) {
        let StrayRemoval { service, partition, at, digest, n, ver, replicas, deadline, reply } = removal;
        let hints = super::lane::job::hint_rows(&self.services[service], &at, replicas);
        let op = Op::RemoveStray { digest, hints };
        let fence = Fence { ver, slots: 0 };
        self.submit(Job { fence, n, ..Job::local((service, partition, at), op, deadline, reply) });
    }

    /// Removes an item, and quarantines it if `keep` is set.
    pub fn set_aside(
        &self,
        service: usize,
        partition: Partition,
        at: RowKey,
        keep: bool,
        deadline: Instant,
        reply: ReplyTo,
    ) {
        self.submit(Job::local((service, partition, at), Op::SetAside { keep }, deadline, reply));
    }

    /// Garbage-collects an item. See [`Op::Settle`].
    pub fn settle(&self, settling: Settling) {
        let Settling { service, partition, at, digest, age, fence, replicas, deadline, reply } = settling;
        let mut blockers = super::lane::job::hint_rows(&self.services[service], &at, replicas);
        blockers.extend(self.marks().keys_of(&at));

        let op = Op::Settle { digest, age, blockers };
        self.submit(Job { fence, ..Job::local((service, partition, at), op, deadline, reply) });
    }

    /// Prunes an item's version vector up to these dots. See [`Op::Forget`].
    pub fn forget(
        &self,
        (service, partition, fence): (usize, Partition, Fence),
        at: RowKey,
        history: Vec<Dot>,
        deadline: Instant,
        reply: ReplyTo,
    ) {
        let op = Op::Forget { history };
        self.submit(Job { fence, ..Job::local((service, partition, at), op, deadline, reply) });
    }

    /// Returns the candidates for version vector pruning.
    pub fn histories(&self) -> &Histories {
        &self.context.histories
    }

    pub fn expiry(&self) -> &ExpiryTallies {
        &self.context.expiry
    }

    /// Returns the watch subscriptions.
    pub fn audience(&self) -> &WatchRegistry {
        &self.context.audience
    }

    pub(crate) fn followers(&self) -> &Arc<Followers> {
        &self.context.followers
    }

    /// Returns the number of jobs in the lanes' mailboxes.
    pub fn queued(&self) -> usize {
        self.lanes.iter().map(Mailbox::queued).sum()
    }
}

/// Returns the memory of a request's job. Repairs have a share of their own, so that clients can't starve them.
fn memory_of(head: &Head) -> JobMemory {
    match head.flags & flags::REPAIR {
        0 => JobMemory { client: JobMemory::REQUESTS, ..JobMemory::default() },
        _ => JobMemory::default(),
    }
}

/// Encodes the body of [`core_message::ABSORB`]: the key's N and the item.
pub fn absorb_body(n: u8, item: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(1 + item.len());
    body.put_u8(n);
    body.put_slice(item);
    body.freeze()
}

/// Encodes the body of [`core_message::LOWER`]: the new N and the item's digest.
pub(crate) fn lower_body(n: u8, digest: Digest) -> Bytes {
    Bytes::from([&[n][..], &digest.0.to_le_bytes()].concat())
}

/// An incoming request for one row.
pub struct RowRequest {
    pub head: Head,
    pub key: Bytes,
    pub body: Bytes,
    pub deadline: Instant,
    pub reply: ReplyTo,
}

/// The item that a fetch has found at once, and the responder that still awaits it.
pub(crate) struct FoundItem {
    pub(crate) item: Bytes,
    /// The digest that the item's row stores.
    pub(crate) digest: Digest,
    pub(crate) reply: ReplyTo,
}

impl FoundItem {
    pub(crate) fn answer(self) {
        self.reply.send(Ok(fetch::item_answer(&self.item)));
    }
}

pub struct HintRemoval {
    pub service: usize,
    pub partition: Partition,
    pub at: RowKey,
    pub expected: Bytes,
    pub deadline: Instant,
    pub reply: ReplyTo,
}

pub struct Settling {
    pub service: usize,
    pub partition: Partition,
    pub at: RowKey,
    /// The digest that all owners have reported holding for `age`.
    pub digest: Digest,
    pub age: Duration,
    pub fence: Fence,
    pub replicas: u8,
    pub deadline: Instant,
    pub reply: ReplyTo,
}

pub(crate) struct StrayRemoval {
    pub(crate) service: usize,
    pub(crate) partition: Partition,
    pub(crate) at: RowKey,
    pub(crate) digest: Digest,
    /// The item's replication factor.
    pub(crate) n: u8,
    /// The partition version at which all owners have confirmed that they hold the item.
    pub(crate) ver: Ver,
    pub(crate) replicas: u8,
    pub(crate) deadline: Instant,
    pub(crate) reply: ReplyTo,
}

/// Checks that this node owns the slots that a request addresses, at the request's partition version.
pub(crate) fn fence(topology: &Topology, partition: Partition, head: &Head) -> Result<(), Failure> {
    Fence::of(head).check(topology, partition)
}
