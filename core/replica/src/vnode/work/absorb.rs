//! Merging an incoming replica into the local row. Every transfer between replicas ends here.

use crate::{
    reply::{Failure, FailureCode},
    vnode::{
        Absorbed,
        lane::{
            Lane,
            batch::Put,
            key_rows::{After, KeyRows, Reply, Target},
        },
    },
};
use bytes::Bytes;
use rondel_proto::{id::Actor, message::BadArchive};

/// An incoming replica.
pub(in crate::vnode) struct Incoming {
    pub(in crate::vnode) item: Bytes,
    /// Bit mask of the slots for which this node is a fallback.
    pub(in crate::vnode) stand_in: u16,
    /// No immediate sync is requested.
    pub(in crate::vnode) lazy: bool,
    /// The sender has only read the item, possibly from fewer slots than hold it.
    pub(in crate::vnode) is_repair: bool,
}

impl Lane {
    /// Merges an item, writes hints for the `stand_in` slots, and replies with the row's digest.
    pub(in crate::vnode) fn absorb(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        Incoming { item, stand_in, lazy, is_repair }: Incoming,
    ) -> Result<Reply, Failure> {
        let (service, at) = (target.service, target.at);
        let bad = |bad: BadArchive| Failure::because(FailureCode::BadRequest, bad);
        let item = self.context.histories.without_forgotten(service, at, item, &self.context.env);
        let (merged, changes, n_val) = match family.held.item() {
            Some((held, n_val)) => match (service.merge)(held, &item).map_err(bad)? {
                // In a lost range, write even an unchanged item: the cached row may come from the lost file. Also write
                // to raise N, on which replicas must agree.
                Absorbed::Unchanged => (held.clone(), family.in_gap || target.n > n_val, target.n.max(n_val)),
                Absorbed::Changed(item) if is_repair => (item, true, target.n.max(n_val)),
                Absorbed::Changed(item) => (item, true, target.n),
            },
            None => {
                (service.check)(&item).map_err(bad)?;
                (item.clone(), true, target.n)
            }
        };

        let change = changes.then(|| self.change_to(family, target, &merged)).flatten();
        let digest = change
            .map_or_else(|| target.digest(&merged), |change| Ok(self.record(family, target, change)))?;
        if service.deltas.is_some() && merged != item {
            self.note_absorbed(family, target, &item, digest);
        }

        let reply = Reply::written(Bytes::copy_from_slice(&digest.0.to_le_bytes()), lazy);
        if changes && stand_in == 0 && !self.settled.is_empty() && self.settled.has(at, target.digest(&item)?)
        {
            // This item was just garbage-collected here, and the sender will collect it too.
            return Ok(reply);
        }
        if changes {
            // `mine` is this replica's own, never the sender's, and lives no longer than its row.
            let mine = family.mine.filter(|own| !self.knows_more(target, &item, family, *own));
            family.after = After::Item(Put { item: merged, n_val, mine, digest });
        }
        family.hints = Some((stand_in, digest));
        Ok(reply)
    }

    /// Returns whether an incoming item has dots of this replica's own actor that the local row lacks.
    pub(super) fn knows_more(
        &self,
        target: &Target<'_>,
        incoming: &Bytes,
        family: &KeyRows,
        own: Actor,
    ) -> bool {
        let (service, Some((held, _))) = (target.service, family.held.item()) else { return false };
        if !self.context.dots.bore(own) {
            return false;
        }
        let more = (service.issued)(incoming, own) > (service.issued)(held, own);
        if more {
            self.context.metrics.foreign_dots.increment(1);
            tracing::error!(
                service = service.name,
                "a replica holds dots of this node that it never issued: a row was rolled back, a copy of this node is \
                 running, or a client sent a forged context; continuing with a new actor"
            );
        }
        more
    }
}
