//! Handler execution: running an application's message on a row.

use crate::{
    origin::Sender,
    reply::{Failure, FailureCode},
    vnode::{
        ctx::{Call, Content, RowCell, Stamping},
        deferred::Deferred,
        lane::{
            Lane,
            batch::Put,
            job::{Executed, Run},
            key_rows::{After, KeyRows, Reply, Target, When},
        },
    },
};
use bytes::Bytes;
use rondel_proto::id::Actor;

impl Lane {
    /// Runs a handler.
    pub(in crate::vnode) fn message(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        call: Call<'_>,
        (message, body): (u16, Bytes),
    ) -> Handled {
        if target.service.defers(message) && self.context.deferred.is_full((target.index, Some(message))) {
            return Handled::Now(Err(Failure::new(FailureCode::Overloaded)));
        }
        let mut deferred = None;
        let ran = self.call(family, target, call, (message, body), Some(&mut deferred));
        if let Some(work) = deferred.filter(|_| target.service.defers(message)) {
            return Handled::Later(work);
        }

        Handled::Now(ran.and_then(|Ran { reply, put, .. }| {
            let Some(item) = put else { return Ok(Reply { body: reply, when: When::Now }) };
            let digest = target.digest(&item)?;
            family.after = After::Item(Put { item, n_val: target.n, mine: family.mine, digest });
            Ok(Reply::written(reply, false))
        }))
    }

    /// Runs a message as its coordinator, or finds that it has run before.
    pub(in crate::vnode) fn coordinate(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        call: Call<'_>,
        Run { message, body, stand_in, retry, sender, arrival }: Run,
    ) -> Result<Executed, Failure> {
        let (service, at, request_id) = (target.service, target.at, call.request_id);
        if let Some((item, n_val)) = family.held.item() {
            let mine = family.mine;
            let remembered = self.window.find(request_id, mine);
            if remembered.is_some() || (service.has_request)(item, request_id) {
                let (item, digest) = (item.clone(), target.digest(item)?);
                family.hints = Some((stand_in, digest));
                if family.in_gap {
                    family.after = After::Item(Put { item: item.clone(), n_val, mine, digest });
                }
                let reply = remembered.unwrap_or_default();
                return Ok(Executed {
                    reply,
                    item: Some(item),
                    deltas: None,
                    later_write: None,
                    charge: None,
                });
            }
        }
        // An unknown request may have run before a restart, so running its retry could apply it twice.
        if retry {
            return Err(Failure::new(FailureCode::Forgotten));
        }

        let stamping = arrival.map(|arrival| Stamping::new(arrival, !matches!(sender, Sender::Peer(_))));
        let ran =
            self.call(family, target, Call { stamping: stamping.as_ref(), ..call }, (message, body), None);
        if let Some(held) = stamping.and_then(Stamping::into_later_write).filter(|_| ran.is_err()) {
            return Ok(Executed {
                reply: Bytes::new(),
                item: None,
                deltas: None,
                later_write: Some(held),
                charge: None,
            });
        }
        let Ran { reply, put, actor } = ran?;
        let Some(item) = put else {
            return Ok(Executed { reply, item: None, deltas: None, later_write: None, charge: None });
        };

        let item = self.context.histories.without_forgotten(service, at, item, &self.context.env);
        let mine = actor.or(family.mine);
        if let Some(actor) = actor {
            self.window.remember(request_id, actor, reply.clone(), self.context.env.now());
        }

        let change = self.change_to(family, target, &item);
        let deltas = change.as_ref().map(|change| self.interval(target, change));
        let digest =
            change.map_or_else(|| target.digest(&item), |change| Ok(self.record(family, target, change)))?;

        family.after = After::Item(Put { item: item.clone(), n_val: target.n, mine, digest });
        family.hints = Some((stand_in, digest));
        Ok(Executed { reply, item: Some(item), deltas, later_write: None, charge: None })
    }

    /// Calls a handler, which coordinates unless it may leave a `deferred` reply. A panic discards the vnode and the call's
    /// changes, but the lane survives.
    fn call(
        &mut self,
        family: &mut KeyRows,
        target: &Target<'_>,
        call: Call<'_>,
        (message, body): (u16, Bytes),
        deferred: Option<&mut Option<Deferred>>,
    ) -> Result<Ran, Failure> {
        let context = self.context.clone();
        let service = target.service;
        let id = (target.index, target.partition);
        let vnode = self.vnodes.get(&context, target.topology, id)?;

        let coordinating = deferred.is_none();
        let mut cell = RowCell::of(std::mem::replace(&mut family.held, Content::Absent));
        let outcome =
            service.call(message, || vnode.run(message, body, call, &mut cell, &context.dots, coordinating));
        family.held = cell.content;
        let outcome = outcome.inspect_err(|_| {
            self.vnodes.discard(id);
            self.review_vnodes();
        })?;

        if let Some(mut effects) = cell.effects {
            self.vnodes.carry_out(&context, id, Some(message), &mut effects);
            if let Some(deferred) = deferred {
                *deferred = effects.reply;
            }
        }
        let reply = outcome?;
        if let Some(item) = &cell.put {
            service.check_index(&target.at.key, item)?;
        }
        Ok(Ran { reply, put: cell.put, actor: cell.actor })
    }
}

/// The result of an uncoordinated message.
pub(in crate::vnode) enum Handled {
    Now(Result<Reply, Failure>),
    Later(Deferred),
}

/// The result of a handler.
struct Ran {
    reply: Bytes,
    /// The item that it put.
    put: Option<Bytes>,
    /// The actor under which it issued dots.
    actor: Option<Actor>,
}
