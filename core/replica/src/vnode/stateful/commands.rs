//! Runs requests and events on a slot's vnode, and tells its copies which keys they have written.

use super::{
    audit::Audit,
    hash_tree::HashTree,
    lane::{REVIEW_AFTER, StateLane, Timer},
    message::{ReplicatedReply, ScanPage, StateEntry, StateRequest, SyncRequest, decode},
    role::{Role, SlotId},
    slots::Slot,
    sync::TickedKeys,
    vnode::SlotVnode,
};
use crate::{
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::Partition,
    store::Admission,
    vnode::{
        ctx::{Call, Content, RowCell},
        effects::Effects,
        fence::Fence,
        handle::MessageKind,
        lifecycle::{StateOrigin, VnodeEvent},
        master::core_message,
    },
};
use bytes::Bytes;
use rondel_proto::{
    Wire as _,
    frame::{Head, flags},
};
use std::time::{Duration, Instant};

/// The most requests that a lane holds. Further ones are refused as `Overloaded`.
const HELD_MAX: usize = 8_192;
/// Replicas that lose their state together finish their refills within this time.
const RECENT_LOSS: Duration = Duration::from_secs(60);
/// How soon a tick that can't run now is tried again.
const TICK_RETRY: Duration = Duration::from_millis(100);
/// The delay of the tick after an event that has panicked, if the vnode has never asked for one.
const TICK_AFTER_PANIC: Duration = Duration::from_secs(1);

/// A request for one slot, whose bit is set in its header.
pub(crate) struct SlotRequest {
    pub(crate) head: Head,
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
    pub(crate) deadline: Instant,
}

/// A reply that waits for its vnode's flush.
pub(super) struct Answer {
    slot: SlotId,
    message: u16,
    deadline: Instant,
    outcome: Outcome,
    effects: Option<Box<Effects>>,
    reply: ReplyTo,
}

/// What a request asks of a vnode.
enum Operation {
    Command(MessageKind),
    State(StateRequest),
    /// A comparison of this partition.
    Sync(Partition, SyncRequest),
}

impl Operation {
    fn is_write(&self) -> bool {
        match self {
            Self::Command(kind) => kind.is_write,
            Self::State(request) => matches!(request, StateRequest::Merge { .. }),
            Self::Sync(_, request) => {
                matches!(request, SyncRequest::Repair { .. } | SyncRequest::Holds { removes: true, .. })
            }
        }
    }
}

impl Slot {
    /// Tells the slot's copies and its hash tree of a write. One that names no keys may have changed any.
    pub(super) fn touch(&mut self, keys: Option<&[Bytes]>) {
        if let Some(vnode) = &mut self.vnode {
            match keys {
                Some(keys) => keys.iter().for_each(|key| vnode.tree.invalidate(key)),
                None => vnode.tree = HashTree::default(),
            }
        }

        let Some(keys) = keys else {
            self.holds_unkeyed_writes |= self.outgoing.take().is_some();
            self.split = None;
            return;
        };

        let outgoing = self.outgoing.as_mut().map(|outgoing| &mut outgoing.copy);
        for copy in outgoing.into_iter().chain(self.split.as_mut().map(|split| &mut split.copy)) {
            keys.iter().for_each(|key| copy.touch(key));
        }
    }

    pub(super) fn merge(&mut self, StateEntry { key, value, .. }: StateEntry) -> Result<(), Failure> {
        let Some(value) = value else { return Ok(()) };
        let key = Bytes::from(key);
        self.touch(Some(std::slice::from_ref(&key)));
        self.opened()?.merge(&key, &value)
    }

    pub(super) fn opened(&mut self) -> Result<&mut SlotVnode, Failure> {
        let failure = || self.failure.clone().unwrap_or_else(|| Failure::new(FailureCode::NotReady));
        self.vnode.as_mut().ok_or_else(failure)
    }
}

impl StateLane {
    pub(super) async fn request(&mut self, request: SlotRequest, reply: ReplyTo) {
        let (wanted, operation) = match self.admit(&request) {
            Ok(admitted) => admitted,
            Err(failure) => return reply.send(Err(failure)),
        };

        match operation {
            Operation::State(StateRequest::Merge { entries }) if request.head.slots == 0 => {
                self.keep_hints(wanted.slot, entries, reply).await;
            }
            Operation::Sync(partition, SyncRequest::Strays) => {
                reply.send(Ok(self.has_strays(partition, request.head.ver).encode()));
            }
            Operation::State(StateRequest::Pull { at, may_seal }) => {
                reply.send(self.pull(wanted, at, may_seal).await);
                self.is_release_due = true;
            }
            operation => match self.slot_for(wanted, &operation, &request.key) {
                Ok(Some(id)) => self.perform(id, operation, request, reply),
                Ok(None) if self.held.len() < HELD_MAX => {
                    self.held.push((request, reply));
                    self.review_soon();
                }
                Ok(None) => reply.fail(FailureCode::Overloaded),
                Err(failure) => reply.send(Err(failure)),
            },
        }
    }

    /// Tries the held requests again. The fence refuses those of an earlier version, and their senders follow the slot.
    pub(super) async fn release_held(&mut self) {
        if !self.unrecorded.is_empty() || !std::mem::take(&mut self.is_release_due) {
            return;
        }
        for (request, reply) in std::mem::take(&mut self.held) {
            self.request(request, reply).await;
        }
    }

    fn admit(&self, request: &SlotRequest) -> Result<(SlotId, Operation), Failure> {
        let SlotRequest { head, body, deadline, .. } = request;
        let topology = self.topology.as_ref().ok_or_else(|| Failure::new(FailureCode::NotReady))?;
        if *deadline <= self.host.env().now() {
            return Err(Failure::new(FailureCode::Expired));
        }
        let partition = topology.partition(head.position);
        Fence::of(head).check(topology, partition)?;

        let slots = if head.slots == 0 { head.stand_in } else { head.slots };
        let slot = (0..self.host.kind.n).find(|slot| slots == 1 << slot);
        let slot =
            slot.ok_or_else(|| Failure::because(FailureCode::BadRequest, "it names no single slot"))?;

        let operation = match (head.message, self.host.of().messages.get(&head.message)) {
            (core_message::STATE, _) => Operation::State(decode(body.clone())?),
            (core_message::STATE_SYNC, _) => Operation::Sync(partition, decode(body.clone())?),
            (_, Some(kind)) => Operation::Command(*kind),
            (_, None) => return Err(Failure::new(FailureCode::Unsupported)),
        };
        let is_for_any_member = matches!(
            operation,
            Operation::State(StateRequest::Merge { .. }) | Operation::Sync(_, SyncRequest::Strays)
        );
        if head.slots == 0 && !is_for_any_member {
            return Err(Failure::because(FailureCode::BadRequest, "only owners run commands"));
        }

        if operation.is_write()
            && head.flags & flags::FREES_STATE == 0
            && (head.slots == 0 || self.host.kind.is_durable())
        {
            self.check_room()?;
        }
        Ok((SlotId { partition, slot }, operation))
    }

    pub(super) fn check_room(&self) -> Result<(), Failure> {
        match self.host.context.durable.admission() {
            Admission::DiskFull => Err(Failure::new(FailureCode::NoRoom)),
            _ => Ok(()),
        }
    }

    /// Returns the slot that runs an operation, or `None` if the operation must wait.
    fn slot_for(
        &mut self,
        wanted: SlotId,
        operation: &Operation,
        key: &[u8],
    ) -> Result<Option<SlotId>, Failure> {
        let not_ready = |why| Failure::because(FailureCode::NotReady, why);
        let id = self.covering(wanted).ok_or_else(|| not_ready("the vnode waits for a move to end"))?;
        let now = self.host.env().now();
        let slot = self.slots.get_mut(&id).expect("it covers the slot");
        slot.opened()?;

        let is_whole = match operation {
            Operation::Command(kind) => kind.is_for_partition,
            Operation::State(request) => matches!(request, StateRequest::Scan { .. }),
            Operation::Sync(..) => false,
        };
        let is_refill =
            matches!(operation, Operation::State(StateRequest::Scan { .. } | StateRequest::Merge { .. }));
        match slot.record.role {
            // The target may be serving already, so even a read could be stale.
            Role::Sealed(_) => return Ok(None),
            _ if is_whole && id != wanted => return Err(not_ready("the partition is being split")),
            Role::Live if slot.is_started && !slot.is_stranded => {}
            Role::Refilling if is_refill => {}
            _ => return Err(not_ready("the vnode does not have its state yet")),
        }

        if !operation.is_write() {
            return Ok(Some(id));
        }
        if slot.split.as_ref().is_some_and(|split| split.copy.holds_back(key)) {
            return Ok(None);
        }
        let Some(outgoing) = &mut slot.outgoing else { return Ok(Some(id)) };
        if now >= outgoing.pulled_at + REVIEW_AFTER {
            outgoing.copy.stop_throttling();
        }
        let must_wait = is_whole && slot.holds_unkeyed_writes || outgoing.copy.holds_back(key);
        Ok((!must_wait).then_some(id))
    }

    fn perform(&mut self, id: SlotId, operation: Operation, request: SlotRequest, mut reply: ReplyTo) {
        let message = request.head.message;
        let deadline = request.deadline;
        let mut effects = None;
        let outcome = match operation {
            Operation::Command(kind) => {
                self.command(id, kind, request, &mut effects).and_then(|(ran, entries)| {
                    if let Some(entries) = entries {
                        reply = with_entries(std::mem::replace(&mut reply, ReplyTo::new(drop)), entries);
                    }
                    ran
                })
            }
            Operation::State(wanted) => self.state_request(id, wanted, &request.key),
            Operation::Sync(partition, wanted) => self.sync_request(id, partition, wanted),
        };
        if effects.as_ref().is_some_and(|effects| effects.has_lost_writes) {
            self.heed_loss(id);
        }
        self.answers.push(Answer { slot: id, message, deadline, outcome, effects, reply });
    }

    /// Runs a handler. Returns its result, and the entries that the other replicas must merge.
    fn command(
        &mut self,
        id: SlotId,
        kind: MessageKind,
        SlotRequest { head, key, body, .. }: SlotRequest,
        effects: &mut Option<Box<Effects>>,
    ) -> Result<(Outcome, Option<Vec<StateEntry>>), Failure> {
        let host = self.host.clone();
        let context = &host.context;
        if kind.is_deferred && context.deferred.is_full((host.service, Some(head.message))) {
            return Err(Failure::new(FailureCode::Overloaded));
        }
        let slot = self.slots.get_mut(&id).expect("the slot was chosen");
        let vnode = slot.opened()?;
        let audit = (kind.is_write && context.audits_vnodes).then(|| Audit::begin(vnode)).flatten();

        let call = Call {
            key: &key,
            position: head.position,
            partition: id.partition,
            node: context.node,
            request_id: head.request_id,
            time: context.env.read_clock(),
            n: host.kind.n,
            write: false,
            all_upgraded: true,
            stamping: None,
        };
        let mut cell = RowCell { actor: Some(vnode.actor), ..RowCell::of(Content::Absent) };
        let ran = host.of().call(head.message, || {
            vnode.handlers().run(head.message, body, call, &mut cell, &context.dots, true)
        });
        *effects = cell.effects;
        if let Some(effects) = effects.as_mut().filter(|_| !kind.is_deferred) {
            effects.reply = None;
        }
        if !kind.is_write {
            return Ok((ran?, None));
        }

        vnode.is_unflushed = true;
        let deltas = effects.as_mut().map(|effects| std::mem::take(&mut effects.deltas)).unwrap_or_default();
        let mut keys = effects.as_mut().and_then(|effects| effects.touched.take());
        if !kind.is_for_partition {
            keys.get_or_insert_default().push(key);
        }
        let Ok(outcome) = ran else {
            // The vnode keeps what the handler has changed. If that restarted its copy, one bad client could keep it from moving.
            slot.touch(keys.as_deref());
            return Err(Failure::because(FailureCode::Panicked, "the handler has panicked"));
        };

        let is_replicated = host.kind.is_replicated();
        if let Some(audit) = audit.filter(|_| keys.is_some() || is_replicated)
            && let Some(finding) =
                audit.finding(vnode, keys.as_deref().unwrap_or_default(), &deltas, !is_replicated)
        {
            panic!("`{}` of `{}` {finding}", host.of().name_of(head.message), host.of().name);
        }

        let entries = is_replicated.then(|| vnode.changes(keys.as_deref().unwrap_or_default(), &deltas));
        slot.touch(keys.as_deref());
        let entries: Option<Vec<StateEntry>> = entries
            .transpose()
            .map_err(|failure: Failure| Failure { code: FailureCode::StoreFailed, ..failure })?;
        Ok((outcome, entries))
    }

    fn state_request(&mut self, id: SlotId, request: StateRequest, key: &[u8]) -> Outcome {
        let slot = self.slots.get_mut(&id).expect("the slot was chosen");
        let is_whole = slot.record.role == Role::Live;
        let has_just_lost = slot.lost_at.is_some_and(|at| self.host.env().now() < at + RECENT_LOSS);
        match request {
            StateRequest::Scan { from } => {
                Ok(ScanPage { is_whole, has_just_lost, ..slot.opened()?.scan(&from)? }.encode())
            }
            StateRequest::Get => Ok(slot.opened()?.get(key)?.value.encode()),
            StateRequest::Merge { entries } => {
                entries.into_iter().try_for_each(|entry| slot.merge(entry))?;
                Ok(Bytes::new())
            }
            StateRequest::Pull { .. } => unreachable!("a pull needs no serving slot"),
        }
    }

    /// Flushes the vnodes that have changed, and sends the replies.
    pub(super) fn answer(&mut self) {
        for Answer { slot, message, deadline, outcome, effects, reply } in std::mem::take(&mut self.answers) {
            // A read may have seen a write of its batch, so it waits for the flush too.
            if let Err(failure) = self.flush(slot) {
                reply.send(Err(Failure { code: FailureCode::StoreFailed, ..failure }));
                continue;
            }

            let Some(mut effects) = effects else {
                reply.send(outcome);
                continue;
            };
            self.carry_out(slot, Some(message), &mut effects);
            match effects.reply.take() {
                Some(work) => {
                    self.host.context.defer((self.host.service, Some(message)), work, deadline, reply)
                }
                None => reply.send(outcome),
            }
        }
    }

    pub(super) fn flush(&mut self, id: SlotId) -> Result<(), Failure> {
        // A batch's slot disappears only if it has been flushed and copied.
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(()) };
        let vnode = slot.opened()?;
        let has_changed = vnode.is_unflushed;
        let flushed = vnode.flush();

        if has_changed {
            self.renew_witness();
        }
        flushed.inspect_err(|failure| self.fail(id, failure.clone()))
    }

    pub(super) fn tick(&mut self, id: SlotId) {
        let Some(slot) = self.slots.get(&id) else { return };
        let is_copied = slot.split.is_some() || slot.holds_unkeyed_writes;
        let may_run = slot.record.role == Role::Live && slot.is_started && !slot.is_stranded && !is_copied;
        if may_run && self.unrecorded.is_empty() {
            _ = self.tell(id, VnodeEvent::Tick);
        } else {
            self.postpone_tick(id);
        }
    }

    pub(super) fn postpone_tick(&mut self, id: SlotId) {
        self.timers.set(Timer::Tick(id), self.host.env().now() + TICK_RETRY);
    }

    /// Runs the event handler as a write without a key, and flushes it.
    pub(super) fn tell(&mut self, id: SlotId, event: VnodeEvent) -> Result<(), Failure> {
        let host = self.host.clone();
        let Some(slot) = self.slots.get_mut(&id).filter(|_| host.of().has_events) else { return Ok(()) };
        let vnode = slot.opened()?;
        let audit = host.context.audits_vnodes.then(|| Audit::begin(vnode)).flatten();

        let actor = vnode.actor;
        let told = host.context.tell((host.service, id.partition), vnode.handlers(), Some(actor), event);
        vnode.is_unflushed = true;
        let audit = audit.filter(|_| told.is_ok());
        // A panic is logged, and the vnode keeps its state. Only an event can ask for the next tick, so it gets another.
        let mut effects = told.unwrap_or_else(|mut effects| {
            effects.tick_in.get_or_insert(slot.tick_delay.unwrap_or(TICK_AFTER_PANIC));
            effects
        });

        let vnode = slot.opened()?;
        if let Some((audit, keys)) = audit.zip(effects.touched.as_ref())
            && let Some(finding) = audit.finding(vnode, keys, &[], true)
        {
            panic!("the event {event:?} of `{}` {finding}", host.of().name);
        }

        if event == VnodeEvent::Tick && host.kind.is_replicated() {
            // Without a further tick, the keys would never be forgotten.
            match effects.tick_in {
                Some(_) => slot.ticked.record(effects.touched.as_deref().unwrap_or_default()),
                None => slot.ticked = TickedKeys::default(),
            }
        }
        slot.touch(effects.touched.as_deref());
        self.flush(id)?;
        self.carry_out(id, None, &mut effects);

        // A vnode that reported a loss at each start would never serve.
        let follows_loss =
            matches!(event, VnodeEvent::Started(origin) if origin.is_loss() || origin == StateOrigin::Copied);
        if effects.has_lost_writes && !follows_loss {
            self.heed_loss(id);
        }
        Ok(())
    }

    fn carry_out(&mut self, id: SlotId, message: Option<u16>, effects: &mut Effects) {
        if let Some(delay) = effects.tick_in {
            self.slots.entry(id).and_modify(|slot| slot.tick_delay = Some(delay));
            self.timers.set(Timer::Tick(id), self.host.env().now() + delay);
        }
        self.host.context.spawn_work((self.host.service, message), effects);
    }
}

/// Returns a responder that adds a write's entries to its reply.
fn with_entries(reply: ReplyTo, entries: Vec<StateEntry>) -> ReplyTo {
    ReplyTo::new(move |outcome: Outcome| {
        reply.send(outcome.map(|reply| ReplicatedReply { reply: reply.into(), entries }.encode()));
    })
}
