//! The message of Paxos phase 2: a delta against the previous ballot where that is smaller, and the whole item for the
//! acceptors that lack this ballot.

use super::phase::{Encoded, Phase};
use crate::{
    caspaxos::{Action, Ballot, DeltaAccept, Item, delta, message},
    dispatch::{Outgoing, Shared},
    reply::{Outcome, ReplyTo},
    topology::Topology,
};
use rondel_proto::{Wire as _, frame::Head, id::NodeId};
use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

/// The value that a proposal builds on.
pub(super) struct DeltaBase {
    ballot: Ballot,
    bytes: Vec<u8>,
}

/// A proposal that is encoded only if an acceptor needs it whole.
struct WholeAccept {
    n: u8,
    item: Item,
    frees_room: bool,
    encoded: OnceLock<Encoded>,
}

impl DeltaBase {
    pub(super) fn of(topology: &Topology, newest: &Item) -> Option<Self> {
        let payload =
            newest.payload.as_ref().filter(|payload| payload.bytes.len() >= delta::VALUE_BYTES_MIN)?;
        topology.is_finalized().then(|| Self { ballot: newest.ballot, bytes: payload.bytes.clone() })
    }

    fn encode(&self, n: u8, item: &mut Item, frees_room: bool) -> Option<Encoded> {
        let payload = item.payload.as_mut()?;
        let delta = delta::diff(&self.bytes, &payload.bytes)?;

        let whole = std::mem::replace(&mut payload.bytes, delta);
        let body = DeltaAccept { n, base: self.ballot, item: item.clone() }.encode();
        item.payload.as_mut()?.bytes = whole;
        Some(Encoded::of(message::ACCEPT_DELTA, body, frees_room))
    }
}

impl WholeAccept {
    fn encoded(&self) -> &Encoded {
        self.encoded.get_or_init(|| Encoded::new(self.n, Action::Accept(self.item.clone()), self.frees_room))
    }
}

impl Phase<'_> {
    /// Asks the acceptors to accept `item`.
    pub(super) fn propose(
        &mut self,
        acceptors: &[(NodeId, u16)],
        mut item: Item,
        base: Option<&DeltaBase>,
        frees_room: bool,
    ) {
        let n = self.target.n;
        let Some(delta) = base.and_then(|base| base.encode(n, &mut item, frees_room)) else {
            return self.send(acceptors, &Encoded::new(n, Action::Accept(item), frees_room));
        };
        let whole = Arc::new(WholeAccept { n, item, frees_room, encoded: OnceLock::new() });

        // An acceptor that is slower than the key's writes would otherwise refuse each delta, and never catch up.
        let lagging = self.shared.registers.take_lagging(&self.target.at);
        for acceptor @ &(node, slots) in acceptors {
            let acceptor = std::slice::from_ref(acceptor);
            match slots & lagging {
                0 => self.send_with(acceptor, &delta, |phase, head, reply| {
                    phase.or_whole(node, head, &whole, reply)
                }),
                _ => self.send(acceptor, whole.encoded()),
            }
        }
    }

    /// Wraps the responder of a delta, so that a refusal for lack of its base sends the whole item, also after the phase.
    fn or_whole(&self, node: NodeId, head: Head, whole: &Arc<WholeAccept>, reply: ReplyTo) -> ReplyTo {
        let shared: Arc<Shared> = self.shared.clone();
        let whole = whole.clone();
        let target = self.target.clone();
        let deadline: Instant = self.deadline;
        let responses = self.sender.clone();

        ReplyTo::new(move |outcome: Outcome| {
            if !outcome.as_ref().is_err_and(|failure| failure.detail == message::LACKS_BASE) {
                return reply.send(outcome);
            }
            shared.registers.note_lagging(&target.at, head.slots);
            shared.metrics.registers.refused_deltas.increment(1);

            // A later step may overtake a late accept, whose refusal must not cost the key its ballot.
            let reply = if responses.is_closed() { ReplyTo::new(drop) } else { reply };
            let head = Head { message: message::ACCEPT, ..head };
            let body = whole.encoded().body.clone();
            shared.send(node, target.service, Outgoing { head, key: target.at.key, body, deadline }, reply);
        })
    }
}
