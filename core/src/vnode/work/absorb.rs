//! Merging in an item that arrives: the one end of every transfer between replicas.

use crate::{
    reply::{Failure, FailureCode},
    vnode::{
        Absorbed, belated,
        key_rows::{After, KeyRows, Reply, Target},
        lane::Lane,
        side::Put,
    },
};
use bytes::Bytes;
use rondel_proto::{id::Actor, message::BadArchive};

/// An item that arrives.
pub(in crate::vnode) struct Incoming {
    pub(in crate::vnode) item: Bytes,
    /// The slots that this node stands in for with it, one bit each.
    pub(in crate::vnode) stand_in: u16,
    /// The sender's actor: always none, but for a mutant.
    pub(in crate::vnode) mine: Option<Actor>,
    /// Nobody waits for the disk.
    pub(in crate::vnode) lazy: bool,
    /// The cluster may not have had it when it was written.
    pub(in crate::vnode) may_be_belated: bool,
}

impl Lane {
    /// Merges an item in, and keeps hints for the slots stood in for. Answers the row's digest.
    pub(in crate::vnode) fn absorb(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        Incoming { item, stand_in, mine, lazy, may_be_belated }: Incoming,
    ) -> Result<Reply, Failure> {
        let (service, at) = (target.service, target.at);
        let bad = |bad: BadArchive| Failure::because(FailureCode::BadRequest, bad);
        let item = self.context.histories.without_forgotten(service, at, item, self.context.env.now());
        let (merged, changes, n_val) = match family.held.item() {
            Some((held, n_val)) => match (service.merge)(held, &item).map_err(bad)? {
                // In a gap it is written even if it is known: memory may have it from the file that was lost. And
                // replicas must agree on how many slots hold it, too.
                Absorbed::Unchanged => (held.clone(), family.in_gap || target.n > n_val, target.n.max(n_val)),
                Absorbed::Changed(item) => (item, true, target.n),
            },
            None => {
                (service.check)(&item).map_err(bad)?;
                (item.clone(), true, target.n)
            }
        };
        let digest = target.digest(&merged)?;
        let reply = Reply::written(Bytes::copy_from_slice(&digest.0.to_le_bytes()), lazy);
        if changes && stand_in == 0 && !self.settled.is_empty() && self.settled.has(at, target.digest(&item)?)
        {
            // It was here, and has become less or nothing. Whoever sends it will see the same.
            return Ok(reply);
        }
        if changes && may_be_belated {
            let written_ms = (service.written_ms)(&merged);
            let now_ms = self.context.env.unix_ms();
            family.beside.extend(written_ms.and_then(|written_ms| belated::mark(at, written_ms, now_ms)));
        }
        if changes {
            // `mine` is this replica's own, never the sender's, and lives no longer than its row.
            let own = family.mine.filter(|own| !self.knows_more(target, &item, family, *own));
            family.after = After::Item(Put { item: merged, n_val, mine: mine.or(own), digest });
        }
        family.hints = Some((stand_in, digest));
        Ok(reply)
    }

    /// Whether an arriving item knows of more dots of this replica's own actor than the row from which they are issued.
    fn knows_more(&self, target: &Target<'_>, incoming: &Bytes, family: &KeyRows, own: Actor) -> bool {
        let (service, Some((held, _))) = (target.service, family.held.item()) else { return false };
        if !self.context.dots.bore(own) {
            return false;
        }
        let more = (service.issued)(incoming, own) > (service.issued)(held, own);
        if more {
            self.context.metrics.foreign_dots.increment(1);
            tracing::error!(
                service = service.name,
                "a replica knows of writes under this node's name that this node has not issued: a row was rolled back, \
                 a copy of this node runs, or a client sent a context that it was not given; going on under a new name"
            );
        }
        more
    }
}
