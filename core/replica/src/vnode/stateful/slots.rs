//! The life of a lane's slots: each follows the cluster state, opens and starts its vnode, and is saved at a stop.

use super::{
    SlotCondition,
    lane::{StateLane, Timer},
    message::UntoldLoss,
    moves::{Outgoing, Split},
    role::{Role, SlotId, SlotRecord, Transition, holder},
    sync::TickedKeys,
    vnode::SlotVnode,
};
use crate::{
    limits::N_DEFAULT,
    reply::{Failure, FailureCode},
    ring::{Occupant, Partition, Phase},
    topology::Topology,
    vnode::{
        lane::context::NodePhase,
        lifecycle::{CloseReason, StateOrigin, VnodeEvent},
        stateful::message::CopyCursor,
    },
};
use bytes::Bytes;
use rondel_proto::id::Ver;
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// A source gives up a seal after this long, and after twice as long for each earlier seal, up to a minute.
const SEAL_TIME: Duration = Duration::from_secs(2);
const SEAL_DOUBLINGS_MAX: u32 = 5;

pub(super) struct Slot {
    pub(super) record: SlotRecord,
    /// `None` before it is opened, and after it has failed.
    pub(super) vnode: Option<SlotVnode>,
    /// The next opening discards the slot's files.
    pub(super) is_discarded: bool,
    /// The origin that the vnode will hear, or has heard.
    pub(super) origin: StateOrigin,
    pub(super) is_started: bool,
    /// When the vnode has heard of a loss.
    pub(super) lost_at: Option<Instant>,
    pub(super) failure: Option<Failure>,
    pub(super) is_stranded: bool,
    pub(super) outgoing: Option<Outgoing>,
    /// The page that a target needs next.
    pub(super) incoming: Option<CopyCursor>,
    pub(super) split: Option<Split>,
    /// A write that named no keys has restarted this move's copy, so further ones wait.
    pub(super) holds_unkeyed_writes: bool,
    pub(super) ticked: TickedKeys,
    /// The delay that the vnode has last asked for.
    pub(super) tick_delay: Option<Duration>,
    seals: u32,
    sealed_until: Option<Instant>,
}

impl Slot {
    pub(super) fn new(id: SlotId, role: Role, ver: Ver, origin: StateOrigin) -> Self {
        Self {
            record: SlotRecord { id, role, ver, untold: UntoldLoss::Nothing, saved: None },
            vnode: None,
            is_discarded: false,
            origin,
            is_started: false,
            lost_at: None,
            failure: None,
            is_stranded: false,
            outgoing: None,
            incoming: None,
            split: None,
            holds_unkeyed_writes: false,
            ticked: TickedKeys::default(),
            tick_delay: None,
            seals: 0,
            sealed_until: None,
        }
    }

    pub(super) fn set_role(&mut self, role: Role, ver: Ver) {
        self.record.role = role;
        self.record.ver = ver;
        self.sealed_until = None;
    }

    /// Closes the vnode without an event. Durable state is then opened again.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.vnode = None;
        self.outgoing = None;
        self.incoming = None;
        self.split = None;
        self.failure = Some(failure);
        if std::mem::take(&mut self.is_started) {
            self.origin = StateOrigin::Restarted;
        }
    }

    /// Records a loss. A replica makes up for it from the others.
    fn lose(&mut self, loss: UntoldLoss, is_replicated: bool) {
        if loss == UntoldLoss::Nothing {
            return;
        }
        self.record.untold = self.record.untold.max(loss);
        self.is_started = false;

        match self.record.role {
            Role::Live if is_replicated => self.record.role = Role::Refilling,
            // The switch may be committed already, so the record must stay.
            Role::Complete if loss == UntoldLoss::Everything => self.record.role = Role::Partial,
            _ => {}
        }
    }

    fn condition(&mut self, now: Instant, is_split: bool) -> SlotCondition {
        if let Role::Sealed(_) = self.record.role {
            let until = self.sealed_until.get_or_insert_with(|| {
                self.seals += 1;
                now + SEAL_TIME * (1 << (self.seals - 1).min(SEAL_DOUBLINGS_MAX))
            });
            return SlotCondition::Sealed(*until);
        }

        match (&self.failure, self.record.role) {
            (Some(failure), _) => SlotCondition::Failed(String::from_utf8_lossy(&failure.detail).into()),
            _ if self.is_stranded => {
                SlotCondition::Failed("the slot has moved to a node that lacked the service".into())
            }
            (_, Role::Refilling) => SlotCondition::Refilling,
            (_, Role::Live) if is_split => SlotCondition::Splitting,
            (_, Role::Live) => SlotCondition::Serving(self.origin),
            _ => SlotCondition::Arriving,
        }
    }
}

impl StateLane {
    /// Brings the slots up to the current cluster state. After an error, the lane must serve nothing.
    pub(super) async fn follow(&mut self) -> Result<(), Failure> {
        let context = &self.host.context;
        let current = context.topology.borrow().clone().filter(|_| context.phase() == NodePhase::Running);
        let current = current.ok_or_else(|| Failure::because(FailureCode::NotServing, "it is starting"))?;
        let is_known = self.topology.as_ref().is_some_and(|known| Arc::ptr_eq(known, &current));
        if is_known
            && !self.needs_review
            && self.doubts == self.board.doubts.load(Ordering::Acquire)
            && self.unrecorded.is_empty()
        {
            return Ok(());
        }

        let reviewed = self.review(&current).await;
        self.needs_review = !self.reported_losses.is_empty();
        if let Err(failure) = &reviewed {
            tracing::warn!(%failure, "the vnodes of a lane do not serve");
            self.splitting = None;
            self.review_soon();
        }
        self.is_release_due = true;
        reviewed
    }

    async fn review(&mut self, topology: &Arc<Topology>) -> Result<(), Failure> {
        if self.topology.is_none() {
            self.read_records().await?;
        }
        self.topology = Some(topology.clone());

        // A loss must be known before the role that depends on it.
        std::mem::take(&mut self.reported_losses).into_iter().for_each(|id| self.note(id));
        for id in self.ids() {
            self.open(id).await;
            self.learn(topology, id);
        }
        self.add_missing(topology);
        self.heed_doubts();
        for id in self.ids() {
            if self.slots[&id].failure.is_none() {
                self.open(id).await;
            }
        }

        // A vnode hears of a loss before its record forgets that loss.
        self.record().await?;
        self.ids().into_iter().for_each(|id| self.start(id));
        self.remove_garbage().await;
        self.record().await?;

        self.choose_split(topology);
        self.ids().into_iter().for_each(|id| self.publish(id));
        Ok(())
    }

    async fn read_records(&mut self) -> Result<(), Failure> {
        self.read_witness().await?;
        for record in self.host.with_files(|files| files.records()).await? {
            if self.host.context.state_lane_of(record.id.partition) != self.number {
                continue;
            }
            if record.role == Role::Retired {
                self.retired.insert(record.id);
                continue;
            }
            let slot = Slot::new(record.id, record.role, record.ver, StateOrigin::Restarted);
            // The node may have stopped before it had removed a partial copy.
            let is_discarded = record.untold == UntoldLoss::Everything && !self.host.kind.is_replicated();
            self.slots.insert(record.id, Slot { record, is_discarded, ..slot });
        }
        Ok(())
    }

    /// Opens a slot's vnode if it is closed. A partial copy is opened when its move goes on.
    async fn open(&mut self, id: SlotId) {
        let host = self.host.clone();
        let Some(slot) = self.slots.get_mut(&id) else { return };
        if slot.vnode.is_some() || slot.record.role == Role::Partial {
            return;
        }

        let is_fresh = slot.is_discarded || slot.origin == StateOrigin::New;
        let opened = async {
            if slot.is_discarded {
                return Ok((host.open_empty(id).await?, true));
            }
            if host.kind.is_durable() {
                let is_intact = is_fresh || !host.lacks_directory(id).await?;
                return Ok((host.open(id).await?, is_intact));
            }
            let mut vnode = host.open(id).await?;
            let is_intact = match slot.record.saved {
                Some(count) => vnode.load(count).await?,
                None => is_fresh,
            };
            Ok((vnode, is_intact))
        };

        match opened.await {
            Ok((vnode, is_intact)) => {
                let before = slot.record;
                slot.vnode = Some(vnode);
                slot.is_discarded = false;
                slot.failure = None;
                if !is_intact {
                    slot.lose(UntoldLoss::Everything, host.kind.is_replicated());
                }
                // After a later crash, the saved file would pass for the current state.
                if slot.record.saved.take().is_some_and(|count| count > 0) {
                    self.retired.insert(id);
                }
                if slot.record != before {
                    self.note(id);
                }
            }
            Err(failure) => self.fail(id, failure),
        }
    }

    fn learn(&mut self, topology: &Topology, id: SlotId) {
        let is_replicated = self.host.kind.is_replicated();
        let slots = topology.slots(held_part(topology, id));
        let Some(entry) = slots.slots.get(usize::from(id.slot)) else { return self.retire(id) };
        let Some(slot) = self.slots.get_mut(&id) else { return };

        let is_member = |of: Occupant| topology.members.get(&of.node).is_some_and(|it| it.occupant == of);
        let transition = match slot.record.transition((slots.ver, entry), topology.me(), is_member) {
            Transition::Stay if slot.is_stranded => Transition::Serve(UntoldLoss::Writes),
            // A disk that has gone back in time has forgotten that it handed the slot off.
            Transition::Strand if self.board.doubts.load(Ordering::Acquire) > 0 => Transition::Retire,
            transition => transition,
        };
        slot.is_stranded = transition == Transition::Strand;
        if entry.phase != Phase::Dual {
            slot.outgoing = None;
            slot.holds_unkeyed_writes = false;
        }

        match transition {
            Transition::Stay | Transition::Strand => return,
            Transition::Retire => return self.retire(id),
            Transition::CopyOn => slot.set_role(Role::Partial, slots.ver),
            Transition::Serve(loss) => {
                if slot.record.role == Role::Complete {
                    slot.origin = StateOrigin::Moved;
                }
                slot.set_role(Role::Live, slots.ver);
                slot.lose(loss.max(slot.record.untold), is_replicated);
            }
            Transition::ServeEmpty => {
                *slot = Slot::new(id, Role::Live, slots.ver, StateOrigin::Lost);
                slot.is_discarded = true;
                slot.lose(UntoldLoss::Everything, is_replicated);
            }
        }
        self.note(id);
    }

    /// Creates the slots that this node holds and has no record of.
    fn add_missing(&mut self, topology: &Topology) {
        let host = self.host.clone();
        if !topology.lists_stateful(host.of().name) {
            return;
        }

        for (partition, slots) in topology.placement().iter() {
            if host.context.state_lane_of(partition) != self.number {
                continue;
            }
            for (slot, entry) in (0..host.kind.n).zip(&slots.slots) {
                let id = SlotId { partition, slot };
                if holder(entry) != topology.me() || self.covering(id).is_some() {
                    continue;
                }

                let mut new = Slot::new(id, Role::Live, slots.ver, StateOrigin::New);
                match entry.phase {
                    Phase::Fill => {
                        new.is_discarded = true;
                        new.lose(UntoldLoss::Everything, host.kind.is_replicated());
                    }
                    // The cluster may have added this slot when the others had state already.
                    Phase::Stable if slot >= N_DEFAULT => new.record.role = Role::Refilling,
                    // The record has disappeared. Opening the vnode shows whether its state has too.
                    Phase::Stable if self.board.had_files.get() == Some(&true) => {
                        new.origin = StateOrigin::Restarted;
                        new.lose(UntoldLoss::Writes, host.kind.is_replicated());
                    }
                    Phase::Stable => {}
                    // A move that began before the service was listed carries no state.
                    _ => continue,
                }
                self.insert(new);
            }
        }
    }

    /// Treats all state that has come from the disk as behind, once the node has begun to distrust that disk.
    fn heed_doubts(&mut self) {
        let doubts = self.board.doubts.load(Ordering::Acquire);
        if std::mem::replace(&mut self.doubts, doubts) == doubts {
            return;
        }

        let kind = &self.host.kind;
        for slot in self.slots.values_mut() {
            // A slot without its record has started as new.
            if kind.is_durable() || matches!(slot.origin, StateOrigin::Restarted | StateOrigin::New) {
                slot.lose(UntoldLoss::Writes, kind.is_replicated());
                self.unrecorded.insert(slot.record.id, Some(slot.record));
                if self.board.is_stale.load(Ordering::Acquire) {
                    self.board.stale_slots.lock().insert(slot.record.id);
                }
            }
        }
    }

    /// Stops a vnode that has reported a loss from serving, until the next review has recorded that and started it again.
    pub(super) fn heed_loss(&mut self, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        tracing::warn!(service = self.host.of().name, slot = %id, "a vnode reports that it has lost writes");

        // Hashes and copies may still describe what is gone.
        slot.touch(None);
        slot.lose(UntoldLoss::Writes, self.host.kind.is_replicated());
        self.reported_losses.insert(id);
        self.needs_review = true;
    }

    /// Tells a live vnode where its state has come from.
    pub(super) fn start(&mut self, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        if slot.is_started || slot.is_stranded || slot.record.role != Role::Live || slot.vnode.is_none() {
            return;
        }

        slot.origin = match slot.record.untold {
            UntoldLoss::Nothing => slot.origin,
            UntoldLoss::Writes => StateOrigin::Behind,
            UntoldLoss::Everything => StateOrigin::Lost,
        };
        slot.is_started = true;
        slot.outgoing = None;
        let origin = slot.origin;
        slot.lost_at = origin.is_loss().then(|| self.host.env().now());
        if self.tell(id, VnodeEvent::Started(origin)).is_err() || !origin.is_loss() {
            return;
        }

        tracing::error!(service = self.host.of().name, slot = %id, ?origin, "a vnode has lost acknowledged writes");
        self.host.context.metrics.vnode_losses.increment(1);
        self.slots.entry(id).and_modify(|slot| slot.record.untold = UntoldLoss::Nothing);
        self.note(id);
    }

    /// Discards what a replica has, before it copies the others.
    pub(super) async fn empty(&mut self, id: SlotId) -> Result<Bytes, Failure> {
        // The replies of this batch wait for a flush of the vnode.
        self.answer();
        let slot = self.slots.get_mut(&id).filter(|slot| slot.record.role == Role::Refilling);
        let slot = slot.ok_or_else(|| Failure::new(FailureCode::NotReady))?;

        slot.touch(None);
        slot.vnode = None;
        slot.is_discarded = true;
        self.board.stale_slots.lock().remove(&id);
        self.open(id).await;
        Ok(Bytes::new())
    }

    /// Lets a replica serve, which has copied the others.
    pub(super) async fn refilled(&mut self, id: SlotId, origin: StateOrigin) -> Result<Bytes, Failure> {
        let slot = self.slots.get_mut(&id).filter(|slot| slot.record.role == Role::Refilling);
        let slot = slot.ok_or_else(|| Failure::new(FailureCode::NotReady))?;

        let was_lost = slot.record.untold != UntoldLoss::Nothing;
        slot.origin = if was_lost { origin } else { StateOrigin::New };
        slot.record.untold = match slot.origin {
            StateOrigin::Lost => slot.record.untold,
            StateOrigin::Behind => UntoldLoss::Writes,
            _ => UntoldLoss::Nothing,
        };
        slot.record.role = Role::Live;
        slot.split = None;
        self.board.stale_slots.lock().remove(&id);
        self.note(id);
        self.record().await?;

        self.start(id);
        self.publish(id);
        self.record().await.map(|()| Bytes::new())
    }

    /// Closes all vnodes, and saves the state that is in memory.
    pub(super) async fn stop(&mut self) {
        self.held.drain(..).for_each(|(_, reply)| reply.fail(FailureCode::NotServing));
        for id in self.ids() {
            if self.slots[&id].is_started {
                _ = self.tell(id, VnodeEvent::Closing(CloseReason::Stopped));
            }
        }
        if self.host.kind.is_durable() {
            return;
        }

        let mut saved = Vec::new();
        for slot in self.slots.values_mut().filter(|slot| slot.record.role != Role::Partial) {
            let Some(vnode) = &mut slot.vnode else { continue };
            match vnode.save().await {
                Ok(count) => saved.push(SlotRecord { saved: Some(count), ..slot.record }),
                Err(failure) => {
                    tracing::error!(slot = %slot.record.id, %failure, "cannot save a vnode's state")
                }
            }
        }
        if saved.is_empty() {
            return;
        }

        self.unrecorded.extend(saved.into_iter().map(|record| (record.id, Some(record))));
        let recorded = async {
            self.host.with_files(|files| Ok(files.sync()?)).await?;
            self.record().await
        };
        if let Err(failure) = recorded.await {
            tracing::error!(%failure, "cannot save the state of the vnodes");
        }
    }

    /// Returns the slot that has the state of `id`: itself, or an ancestor that is not split yet.
    pub(super) fn covering(&self, id: SlotId) -> Option<SlotId> {
        if self.slots.contains_key(&id) {
            return Some(id);
        }
        let is_ancestor =
            |other: &&SlotId| other.slot == id.slot && other.partition.contains(id.partition.first());
        self.slots
            .keys()
            .take_while(|other| other.partition.bits() < id.partition.bits())
            .find(is_ancestor)
            .copied()
    }

    pub(super) fn insert(&mut self, slot: Slot) {
        let id = slot.record.id;
        self.retired.remove(&id);
        self.slots.insert(id, slot);
        self.note(id);
    }

    pub(super) fn retire(&mut self, id: SlotId) {
        self.retire_because(id, CloseReason::Moved);
    }

    pub(super) fn retire_because(&mut self, id: SlotId, reason: CloseReason) {
        if self.slots.get(&id).is_some_and(|slot| slot.is_started) {
            _ = self.tell(id, VnodeEvent::Closing(reason));
        }
        let Some(slot) = self.slots.remove(&id) else { return };

        self.timers.cancel(Timer::Tick(id));
        self.board.conditions().remove(&id);
        self.retired.insert(id);
        self.unrecorded.insert(id, Some(SlotRecord { role: Role::Retired, ..slot.record }));
    }

    /// Removes the files of retired slots, and the saved files that have been imported.
    async fn remove_garbage(&mut self) {
        for id in self.retired.clone() {
            match self.host.remove(id).await {
                Ok(()) => {
                    self.retired.remove(&id);
                    if !self.slots.contains_key(&id) {
                        self.unrecorded.insert(id, None);
                    }
                }
                Err(failure) => tracing::warn!(slot = %id, %failure, "cannot remove a vnode's files"),
            }
        }
    }

    pub(super) fn fail(&mut self, id: SlotId, failure: Failure) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        if slot.failure.as_ref() != Some(&failure) {
            tracing::error!(slot = %id, %failure, "a vnode does not serve");
        }

        slot.fail(failure);
        self.publish(id);
        self.review_soon();
    }

    /// Notes that a slot's record has changed.
    pub(super) fn note(&mut self, id: SlotId) {
        self.unrecorded.extend(self.slots.get(&id).map(|slot| (id, Some(slot.record))));
    }

    pub(super) fn publish(&mut self, id: SlotId) {
        let Some((slot, topology)) = self.slots.get_mut(&id).zip(self.topology.as_ref()) else { return };
        let is_split = id.partition.bits() != topology.placement().bits;
        let condition = slot.condition(self.host.env().now(), is_split);

        let is_refilling = condition == SlotCondition::Refilling;
        self.board.conditions().insert(id, condition);
        if is_refilling {
            self.board.refill_due.notify_one();
        }
    }

    fn ids(&self) -> Vec<SlotId> {
        self.slots.keys().copied().collect()
    }
}

/// Returns the partition whose entry decides a slot's role.
///
/// A slot of an earlier ring must be split as long as this node holds any of its children.
fn held_part(topology: &Topology, id: SlotId) -> Partition {
    let is_held = |child: &Partition| {
        let entry = topology.slots(*child).slots.get(usize::from(id.slot));
        entry.is_some_and(|entry| holder(entry) == topology.me())
    };
    id.partition.overlapping(topology.placement().bits).find(is_held).unwrap_or(id.partition)
}
