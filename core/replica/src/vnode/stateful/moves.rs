//! A lane's part in moves and splits: the source's pages and its seal, the target's imports, and the copy into children.
//!
//! A move has the phases of any ownership handoff. In Dual, only the source runs commands:
//!
//! 1. The target pulls numbered pages into an empty vnode. After a restart of either side, a new copy begins.
//! 2. The source sends the keys that were written behind the copy, including removals. If they don't shrink, it
//!    throttles writes. A write that names no keys ends the copy, and further ones wait until the move ends.
//! 3. With the page that leaves nothing to send, the source *seals* the slot on disk, and holds its requests. If the
//!    seal were only in memory, the source could restart and serve a write that the target never gets.
//! 4. The target records that it is complete, and proposes Switch.
//! 5. Only a newer partition version ends the seal. The held requests then fail the fence, and their senders follow the
//!    slot. A source that has waited too long proposes Abort.
//!
//! A copy outlives a change of the partition version, but its seal does not. The target completes only on a page that
//! was sealed at its own version, since the source may have served a write before it repeated its last page.
//!
//! A split uses the same copy, one slot at a time, while the parent serves keys. One write of the records then retires
//! the parent and makes all children live. `xtask/models/src/vnode_moves.rs` checks the rules of a move.

use super::{
    copy::LiveCopy,
    lane::StateLane,
    message::{CopyCursor, CopyPage, UntoldLoss},
    role::{Role, SlotId, SlotRecord},
    slots::Slot,
    vnode::SlotVnode,
};
use crate::{
    reply::{Failure, FailureCode, Outcome},
    ring::{Partition, Phase, SlotEntry},
    topology::Topology,
    vnode::lifecycle::{CloseReason, StateOrigin},
};
use bytes::Bytes;
use rondel_proto::{Wire as _, id::Ver};
use std::time::Instant;

/// The source's side of a move.
pub(super) struct Outgoing {
    pub(super) copy: LiveCopy,
    /// The page that was sent last. It is sent again if the target has not received it.
    sent: Option<(CopyCursor, Bytes)>,
    pub(super) pulled_at: Instant,
}

/// The copy of a slot into the partitions of a larger ring.
pub(super) struct Split {
    pub(super) copy: LiveCopy,
    children: Vec<SlotVnode>,
}

impl StateLane {
    /// Returns a page for the target of a move, and seals the slot if nothing is left and the target is ready.
    pub(super) async fn pull(&mut self, id: SlotId, at: CopyCursor, may_seal: bool) -> Outcome {
        let (ver, entry) = self.moving(id)?;
        let Some(covering) = self.covering(id) else { return Ok(None::<CopyPage>.encode()) };
        let now = self.host.env().now();
        let slot = self.slots.get_mut(&covering).expect("it covers the slot");
        let is_ready =
            matches!(slot.record.role, Role::Sealed(_)) || slot.record.role == Role::Live && slot.is_started;
        let (Some(vnode), true) = (&slot.vnode, is_ready && covering == id) else {
            let not_ready =
                || Failure::because(FailureCode::NotReady, "the vnode is being split or refilled");
            return Err(slot.failure.clone().unwrap_or_else(not_ready));
        };

        let mut outgoing = match slot.outgoing.take() {
            Some(outgoing) if outgoing.sent.as_ref().is_some_and(|(sent, _)| *sent == at) => {
                let (_, page) = slot.outgoing.insert(outgoing).sent.clone().expect("it was sent");
                return Ok(page);
            }
            Some(outgoing) if outgoing.sent.as_ref().is_some_and(|(sent, _)| sent.next() == at) => outgoing,
            _ if at.page == 0 => Outgoing { copy: LiveCopy::default(), sent: None, pulled_at: now },
            other => {
                slot.outgoing = other;
                return Err(Failure::because(FailureCode::Forgotten, "the copy must begin again"));
            }
        };

        let entries = outgoing.copy.next_page(vnode)?;
        let is_caught_up = outgoing.copy.is_caught_up();
        let sealed_at = (is_caught_up && may_seal).then_some(ver);
        let page = Some(CopyPage { entries, is_caught_up, sealed_at, untold: slot.record.untold }).encode();
        outgoing.sent = Some((at, page.clone()));
        outgoing.pulled_at = now;
        slot.outgoing = Some(outgoing);

        if let Some(target) = entry.next.filter(|_| sealed_at.is_some() && slot.record.role == Role::Live) {
            // After a restart without the record, this vnode would serve beside the target's.
            slot.set_role(Role::Sealed(target), ver);
            self.note(id);
            self.publish(id);
            self.flush(id)?;
            self.record().await?;
        }
        Ok(page)
    }

    /// Prepares the target of a move. Returns the page that it needs, or `None` if it is complete.
    pub(super) async fn arrive(&mut self, id: SlotId, ver: Ver) -> Outcome {
        self.check_arriving(id, ver)?;
        match self.slots.get(&id).map(|slot| (slot.record.role, slot.incoming)) {
            // The switch may be proposed already, so a complete copy stays until the version changes.
            Some((Role::Complete, _)) => return Ok(None::<CopyCursor>.encode()),
            Some((Role::Partial, Some(at))) => return Ok(Some(at).encode()),
            _ => {}
        }

        self.retire(id);
        self.insert(Slot::new(id, Role::Partial, ver, StateOrigin::Moved));
        self.publish(id);
        self.record().await?;

        let vnode = self.host.open_empty(id).await?;
        let at = CopyCursor { copy: self.host.env().random_u64(), page: 0 };
        let slot = self.slots.get_mut(&id).expect("it was inserted");
        slot.vnode = Some(vnode);
        slot.incoming = Some(at);
        Ok(Some(at).encode())
    }

    /// Imports the page that [`arrive`](Self::arrive) has asked for.
    pub(super) async fn import(&mut self, id: SlotId, ver: Ver, page: Option<CopyPage>) -> Outcome {
        self.check_arriving(id, ver)?;
        if self.host.kind.is_durable() {
            self.check_room()?;
        }
        let Some(page) = page else {
            self.retire(id);
            self.review_soon();
            return self.record().await.map(|()| Bytes::new());
        };

        let slot = self.slots.get_mut(&id).filter(|slot| slot.record.role == Role::Partial);
        let slot = slot.ok_or_else(|| Failure::new(FailureCode::NotReady))?;
        let (Some(vnode), Some(at)) = (&mut slot.vnode, slot.incoming.take()) else {
            return Err(Failure::new(FailureCode::NotReady));
        };
        // A flush for each page keeps the last one short, during which the slot is sealed.
        vnode.import_all(&page.entries)?;
        vnode.flush()?;
        slot.incoming = Some(at.next());

        // A page that was sent again may date from a seal that has ended.
        if page.sealed_at == Some(ver) {
            slot.set_role(Role::Complete, ver);
            slot.record.untold = page.untold;
            self.note(id);
            self.record().await?;
        }
        Ok(Bytes::new())
    }

    pub(super) fn discard_copy(&mut self, id: SlotId) -> Bytes {
        self.slots.entry(id).and_modify(|slot| slot.incoming = None);
        Bytes::new()
    }

    /// Returns the version and the entry of a slot that is in the phase `Dual`.
    fn moving(&self, id: SlotId) -> Result<(Ver, SlotEntry), Failure> {
        let slots = self.topology.as_ref().and_then(|topology| topology.placement().slots(id.partition));
        let found = slots.and_then(|slots| Some((slots.ver, *slots.slots.get(usize::from(id.slot))?)));
        let moving = found.filter(|(_, entry)| entry.phase == Phase::Dual);
        moving.ok_or_else(|| Failure::because(FailureCode::NotReady, "the slot is not moving"))
    }

    fn check_arriving(&self, id: SlotId, ver: Ver) -> Result<(), Failure> {
        match self.moving(id)? {
            (current, _) if current == ver => Ok(()),
            _ => Err(Failure::because(FailureCode::NotReady, "the partition has changed")),
        }
    }

    /// Chooses the next slot of an earlier ring. A lane splits one at a time, which bounds the extra space.
    pub(super) fn choose_split(&mut self, topology: &Topology) {
        let is_due = |slot: &&Slot| {
            matches!(slot.record.role, Role::Live | Role::Refilling)
                && slot.record.id.partition.bits() < topology.placement().bits
                && slot.vnode.is_some()
                && !slot.is_stranded
        };
        self.splitting = self.slots.values().find(is_due).map(|slot| slot.record.id);
    }

    /// Copies one page of the slot that is being split, between two batches of commands.
    pub(super) async fn continue_split(&mut self) {
        let Some(id) = self.splitting else { return };
        // Each page lets further throttled writes pass.
        self.is_release_due = true;
        if let Err(failure) = self.split_page(id).await {
            tracing::warn!(slot = %id, %failure, "cannot split a vnode");
            self.slots.entry(id).and_modify(|slot| slot.split = None);
            self.splitting = None;
            self.review_soon();
        }
    }

    async fn split_page(&mut self, id: SlotId) -> Result<(), Failure> {
        if self.slots.get(&id).is_some_and(|slot| slot.split.is_none()) {
            self.begin_split(id).await?;
        }
        let Some(Slot { vnode: Some(parent), split: Some(split), .. }) = self.slots.get_mut(&id) else {
            return Err(self.host.failure("a vnode has failed during its split"));
        };

        for entry in split.copy.next_page(parent)? {
            let child = split.children.iter_mut().find(|child| child.id.partition.contains(entry.position));
            child.expect("the children cover their parent").import(&entry.key, entry.value.as_deref())?;
        }
        split.children.iter_mut().try_for_each(SlotVnode::flush)?;
        if split.copy.is_caught_up() {
            self.finish_split(id);
        }
        Ok(())
    }

    async fn begin_split(&mut self, id: SlotId) -> Result<(), Failure> {
        let bits = self.topology.as_ref().map_or(id.partition.bits(), |topology| topology.placement().bits);
        let record = self.slots[&id].record;
        let child_of = |partition: Partition| SlotId { partition, slot: id.slot };
        let ids = Vec::from_iter(id.partition.overlapping(bits).map(child_of));

        // The children's files are garbage if the node stops before the split is complete.
        if self.host.kind.is_durable() {
            self.check_room()?;
            for id in ids.iter().copied() {
                self.retired.remove(&id);
                self.unrecorded.insert(id, Some(SlotRecord { id, role: Role::Retired, ..record }));
            }
            self.record().await?;
        }

        let mut children = Vec::new();
        for id in ids {
            children.push(self.host.open_empty(id).await?);
        }
        self.slots
            .entry(id)
            .and_modify(|slot| slot.split = Some(Split { copy: LiveCopy::default(), children }));
        Ok(())
    }

    /// Replaces a parent by its children. The next review records both in one write, and then starts the children.
    fn finish_split(&mut self, id: SlotId) {
        let Some(parent) = self.slots.get_mut(&id) else { return };
        let SlotRecord { role, ver, untold, .. } = parent.record;
        let children = parent.split.take().into_iter().flat_map(|split| split.children);

        self.retire_because(id, CloseReason::Split);
        for vnode in children {
            let mut child = Slot::new(vnode.id, role, ver, StateOrigin::Split);
            child.record.untold = if role == Role::Refilling { untold } else { UntoldLoss::Nothing };
            child.vnode = Some(vnode);
            self.insert(child);
        }
        self.splitting = None;
        self.needs_review = true;
    }
}

impl CopyCursor {
    fn next(self) -> Self {
        Self { page: self.page + 1, ..self }
    }
}
