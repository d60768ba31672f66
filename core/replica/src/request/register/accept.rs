//! The message of Paxos phase 2: a delta against the previous ballot where that is smaller, and the whole item for the
//! acceptors that lack this ballot.
//!
//! An acceptor applies a delta only if its row has that ballot. A ballot identifies its value, so Paxos is unchanged.
//! The other acceptors get the whole item even after a majority has answered, or one that has missed a write would
//! refuse all later ones. `xtask/models/src/deltas.rs` checks these rules.

use super::{
    Target,
    phase::{Encoded, Phase, flags_of},
};
use crate::{
    caspaxos::{Action, Ballot, DeltaAccept, Item, Payload, Request, decode, delta, message},
    dispatch::{Outgoing, Shared},
    reply::{Outcome, ReplyTo},
    topology::Topology,
};
use bytes::Bytes;
use rondel_proto::{Wire as _, frame::Head, id::NodeId};
use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

/// A larger value travels on a stream of its own, where later accepts can overtake it.
const LARGE_BYTES_MIN: usize = 64 << 10;

/// The value that a proposal builds on.
pub(super) struct DeltaBase {
    ballot: Ballot,
    bytes: Bytes,
}

/// A proposal that is encoded only if an acceptor needs it whole.
struct ProposedItem {
    target: Target,
    item: Item,
    whole: OnceLock<Bytes>,
}

/// A proposal on its way to one acceptor.
pub(super) struct Accept {
    proposed: Arc<ProposedItem>,
    pub(super) node: NodeId,
    head: Head,
    deadline: Instant,
    pub(super) reply: ReplyTo,
}

impl DeltaBase {
    pub(super) fn of(topology: &Topology, newest: &Item) -> Option<Self> {
        let payload =
            newest.payload.as_ref().filter(|payload| payload.bytes.len() >= delta::VALUE_BYTES_MIN)?;
        topology.is_finalized().then(|| Self { ballot: newest.ballot, bytes: payload.bytes.0.clone() })
    }

    fn encode(&self, n: u8, item: &Item) -> Option<Bytes> {
        let payload = item.payload.as_ref()?;
        let bytes = delta::diff(&self.bytes, &payload.bytes)?.into();

        let item = Item { payload: Some(Payload { bytes, ..*payload }), ..item.clone() };
        Some(DeltaAccept { n, base: self.ballot, item }.encode())
    }
}

impl Phase<'_> {
    /// Asks the acceptors to accept `item`.
    pub(super) fn propose(
        &mut self,
        acceptors: &[(NodeId, u16)],
        item: Item,
        base: Option<&DeltaBase>,
        frees_room: bool,
    ) {
        let n = self.target.n;
        let delta = base.and_then(|base| base.encode(n, &item));
        if delta.is_none() && !is_large(&item) && self.shared.registers.whole_accepts.is_empty() {
            return self.send(acceptors, &Encoded::new(n, Action::Accept(item), frees_room));
        }

        let mut proposed = ProposedItem { target: self.target.clone(), item, whole: OnceLock::new() };
        // An item that is decoded from its message shares that buffer, which saves a copy of a large value.
        if delta.is_none()
            && let Ok(Request { action: Action::Accept(item), .. }) = decode(&proposed.whole())
        {
            proposed.item = item;
        }

        let proposed = Arc::new(proposed);
        self.send_with(acceptors, message::ACCEPT, flags_of(frees_room), |phase, node, head, reply| {
            let accept = Accept { proposed: proposed.clone(), node, head, deadline: phase.deadline, reply };
            accept.send(phase.shared, delta.clone());
        });
    }
}

impl Accept {
    pub(super) fn target(&self) -> &Target {
        &self.proposed.target
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.proposed.item.ballot
    }

    /// Sends the delta, or else the item, unless the accept must wait behind a whole one.
    fn send(self, shared: &Arc<Shared>, delta: Option<Bytes>) {
        if delta.is_none() && is_large(&self.proposed.item) {
            return self.send_whole(shared);
        }
        let Some(accept) = shared.registers.whole_accepts.pass(self) else { return };
        match delta {
            Some(delta) => accept.send_delta(shared, delta),
            None => {
                let Self { proposed, node, head, deadline, reply } = accept;
                proposed.send(shared, node, (head, deadline), proposed.whole(), reply);
            }
        }
    }

    /// Sends a delta. A refusal for lack of its base sends the whole item, also after the phase.
    fn send_delta(self, shared: &Arc<Shared>, delta: Bytes) {
        let proposed = self.proposed.clone();
        let Self { node, head, deadline, .. } = self;
        let coordinator = shared.clone();

        let or_whole = ReplyTo::new(move |outcome: Outcome| {
            if !outcome.as_ref().is_err_and(|failure| failure.detail == message::LACKS_BASE) {
                return self.reply.send(outcome);
            }
            coordinator.metrics.registers.refused_deltas.increment(1);
            self.send_whole(&coordinator);
        });
        proposed.send(
            shared,
            node,
            (Head { message: message::ACCEPT_DELTA, ..head }, deadline),
            delta,
            or_whole,
        );
    }

    /// Sends the item once no other is on its way to this acceptor, and then the newest proposal that has waited.
    fn send_whole(self, shared: &Arc<Shared>) {
        let Some(accept) = shared.registers.whole_accepts.begin(self) else { return };
        let Self { proposed, node, head, deadline, reply } = accept;
        let sent = proposed.clone();
        let coordinator = shared.clone();

        let then_next = ReplyTo::new(move |outcome: Outcome| {
            let next = coordinator.registers.whole_accepts.end(&sent.target.at, node);
            if let Some(next) = next {
                // Without this delta, an acceptor that is slower than the key's writes would never catch up.
                let base = coordinator.topology().and_then(|topology| DeltaBase::of(&topology, &sent.item));
                let delta = base.and_then(|base| base.encode(next.target().n, &next.proposed.item));
                next.send(&coordinator, delta);
            }
            reply.send(outcome);
        });
        proposed.send(shared, node, (head, deadline), proposed.whole(), then_next);
    }
}

impl ProposedItem {
    fn whole(&self) -> Bytes {
        let encode = || Request { n: self.target.n, action: Action::Accept(self.item.clone()) }.encode();
        self.whole.get_or_init(encode).clone()
    }

    fn send(
        &self,
        shared: &Arc<Shared>,
        node: NodeId,
        (head, deadline): (Head, Instant),
        body: Bytes,
        reply: ReplyTo,
    ) {
        let key = self.target.at.key.clone();
        shared.send(node, self.target.service, Outgoing { head, key, body, deadline }, reply);
    }
}

fn is_large(item: &Item) -> bool {
    item.payload.as_ref().is_some_and(|payload| payload.bytes.len() >= LARGE_BYTES_MIN)
}
