//! Tombstone garbage collection and version vector pruning of a single item.

use crate::{
    reply::Failure,
    vnode::{
        lane::{
            Lane,
            batch::Put,
            key_rows::{After, KeyRows, Reply, Target},
        },
        state::{Digest, Settled},
    },
};
use bytes::Bytes;
use rondel_proto::id::Dot;
use std::time::Duration;

impl Lane {
    /// Garbage-collects an item if the row has had `digest` for `age` and the key has no hint or mark. Replies
    /// whether it changed.
    pub(in crate::vnode) fn settle(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        digest: Digest,
        age: Duration,
    ) -> Result<Reply, Failure> {
        let (service, at) = (target.service, target.at);
        // The row must still have the digest that the members approved, or a write since then would be removed.
        let is_old = self.side(service.storage).age_of(digest).is_some_and(|held| held >= age);
        let settled = match family.held.item() {
            Some((item, _)) if is_old && !family.is_retained && !family.held.is_partial() => {
                (service.settled)(item, self.context.env.passed_ms())
            }
            _ => Settled::Same,
        };
        family.after = match settled {
            Settled::Same => return Ok(Reply::yes_or_no(false)),
            Settled::Nothing => {
                self.context.durable.note_collected(at);
                After::Gone
            }
            Settled::Less(item) => {
                let n_val = family.held.item().map_or(target.n, |(_, n)| n);
                let digest = target.digest(&item)?;
                // This replica's actor may have been pruned.
                After::Item(Put { item, n_val, mine: None, digest })
            }
        };
        self.settled.remember(at.clone(), digest, self.context.env.now());
        Ok(Reply::yes_or_no(true))
    }

    /// Prunes an item up to the dots of `history`, if each matches its own history exactly. Replies whether it changed.
    pub(in crate::vnode) fn forget(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        history: Vec<Dot>,
    ) -> Result<Reply, Failure> {
        let service = target.service;
        let remembers = |item: &Bytes| {
            let remembered = service.confirmable_dots(item);
            history.iter().all(|dot| remembered.contains(dot))
        };
        let whole = family.held.item().filter(|(item, _)| !family.held.is_partial() && remembers(item));
        let less = whole.and_then(|(item, n_val)| Some(((service.forget)(item, &history)?, n_val)));
        let Some((item, n_val)) = less else { return Ok(Reply::yes_or_no(false)) };
        let digest = target.digest(&item)?;
        // A pruned actor must issue no more dots.
        let mine = family.mine.filter(|mine| history.iter().all(|dot| dot.actor != *mine));
        family.after = After::Item(Put { item, n_val, mine, digest });
        self.context.histories.forget(target.at.clone(), history, self.context.env.now());
        Ok(Reply::yes_or_no(true))
    }
}
