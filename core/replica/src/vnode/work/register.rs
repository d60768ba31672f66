//! The acceptor's work on a register's row: Paxos requests, and the copies of handoff and anti-entropy.
//!
//! No reply reports a row before it is durable, since a coordinator may take the reply as proof that a value is chosen.

use crate::{
    caspaxos::{
        Acceptor, Action, Answer, Ballot, Item, Quorums, Report, RowHeader, delta, message::LACKS_BASE,
    },
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::Partition,
    store::RowKey,
    topology::Topology,
    vnode::{
        Digest, ErasedService,
        acceptors::{Abstention, bounds_row},
        ctx::Content,
        delta::register_tail,
        lane::{
            Lane,
            batch::Put,
            context::LaneContext,
            key_rows::{After, KeyRows, Reply, Target, When},
        },
        row_memory::too_large,
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire};
use rondel_spool::RowBudget;
use std::sync::atomic::Ordering::SeqCst;

/// An operation on a register's row.
#[doc(hidden)]
pub enum RegisterOp {
    /// A coordinator's request.
    Vote(Action),
    /// Report the row with the outline of its item.
    ReadOutline,
    /// Accept an item whose payload holds a delta against the ballot `base`, if the row has that ballot.
    AcceptDelta { base: Ballot, item: Item },
    /// Take another owner's row if its ballot is higher. A key without a row takes it only if the acceptor has
    /// `collected` no further tombstone since before the row was read, or a deleted value could return.
    Copy { item: Item, collected: u64 },
    /// Remove a row that the other owners don't have, unless it has changed or was accepted at this partition version.
    Purge(Digest),
    /// Replace the row if it is corrupt, or remove it.
    Repair(Option<Item>),
}

impl Lane {
    /// Runs an operation. If it writes, `reply` is wrapped so that it tracks the write until that is durable.
    pub(in crate::vnode) fn register(
        &mut self,
        rows: &mut KeyRows,
        target: &Target<'_>,
        op: RegisterOp,
        reply: &mut ReplyTo,
    ) -> Result<Reply, Failure> {
        let context = &*self.context;
        let topology = target.topology.ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let shared = context.acceptors.of(target.service, target.partition);
        let is_copy = matches!(op, RegisterOp::Copy { .. } | RegisterOp::Purge(_) | RegisterOp::Repair(_));
        let mut acceptor = shared.lock();
        let bounds = acceptor.bounds();
        let mut row = RegisterRow { context, topology, target, rows: &mut *rows };
        let body = match op {
            RegisterOp::Vote(action) => row.vote(&mut acceptor, action)?.encode(),
            RegisterOp::ReadOutline => row.read_outline(&mut acceptor)?.encode(),
            RegisterOp::AcceptDelta { base, item } => row.accept_delta(&mut acceptor, base, item)?.encode(),
            RegisterOp::Copy { item, collected } => row.copy(item, collected == acceptor.collected())?,
            RegisterOp::Purge(digest) => row.purge(digest)?,
            RegisterOp::Repair(item) => row.repair(item),
        };
        if acceptor.bounds() != bounds {
            let (at, value) = bounds_row(target.service, target.partition, acceptor.bounds());
            rows.beside.push((at, Some(value)));
        }
        drop(acceptor);
        let writes = !matches!(rows.after, After::Same) || !rows.beside.is_empty();
        let is_synced = !writes && context.acceptors.is_synced(&shared, target.at);
        if writes {
            shared.unsynced.fetch_add(1, SeqCst);
            let row = context.acceptors.begin_write(target.at);
            let mut inner = std::mem::replace(reply, ReplyTo::new(drop));
            let accepted = inner.take_accepted();
            let on_durable = move |outcome: Outcome| {
                if outcome.is_ok() {
                    shared.unsynced.fetch_sub(1, SeqCst);
                    row.synced();
                }
                inner.send(outcome);
            };
            *reply = ReplyTo::new(on_durable).or_accepted(accepted);
        }
        Ok(if is_synced { Reply { body, when: When::Now } } else { Reply::written(body, is_copy) })
    }
}

/// A register's row during one job.
struct RegisterRow<'a> {
    context: &'a LaneContext,
    topology: &'a Topology,
    target: &'a Target<'a>,
    rows: &'a mut KeyRows,
}

impl RegisterRow<'_> {
    fn vote(&mut self, acceptor: &mut Acceptor, action: Action) -> Result<Answer, Failure> {
        let (context, Target { at, n, partition, .. }) = (self.context, self.target);
        let held = match (context.acceptors.may_vote(self.topology, *partition, *n), self.held()) {
            (Err(Abstention::Unverified), _) => return Err(unverified()),
            // A corrupt row may have held a chosen value, so it must not vote as an absent one.
            (Err(Abstention::Lost), _) | (_, Err(_)) => return Ok(Answer::Lost),
            (Ok(()), Ok(held)) => held,
        };
        check_n(held.as_ref(), *n)?;
        let held_ballot = held.as_ref().map(|(item, _)| Item::ballot_of(item));
        let voted = match action {
            Action::Read { with_item } => Ok(Answer::Row(report(context, held.as_ref(), with_item))),
            Action::Prepare(ballot) => acceptor.prepare(&at.key, held_ballot, ballot).map(|()| {
                let token_floor = acceptor.bounds().token_floor;
                Answer::Row(Report { token_floor, ..report(context, held.as_ref(), true) })
            }),
            Action::Accept(item) => {
                // A ballot below the promise is refused, or a former coordinator could overwrite a later value.
                acceptor.accept(&at.key, held_ballot, item.ballot).map(|()| {
                    let quorums = Quorums::new(self.topology.slots(*partition), *n);
                    let item = Item { evidence: quorums.evidence_of(self.topology.me()), ..item };
                    self.put(item, held.as_ref().map(|(held, _)| held));
                    Answer::Done
                })
            }
            Action::Collect(_) if self.rows.is_retained => Ok(Answer::Done),
            Action::Collect(ballot) => {
                if let Some((held, _)) =
                    held.filter(|(it, _)| held_ballot == Some(ballot) && it.payload.is_none())
                {
                    // The bounds keep the tombstone's round and token, or the key's tokens would start again.
                    acceptor.collect(ballot, held.token.to_native());
                    context.durable.note_collected(at);
                    self.rows.after = After::Gone;
                }
                Ok(Answer::Done)
            }
        };
        Ok(voted.unwrap_or_else(|round| Answer::Preempted { round }))
    }

    fn accept_delta(
        &mut self,
        acceptor: &mut Acceptor,
        base: Ballot,
        mut item: Item,
    ) -> Result<Answer, Failure> {
        // A ballot identifies its value, so the result is the item that the coordinator would have sent.
        let held = self.held().ok().flatten().filter(|(held, _)| Item::ballot_of(held) == base);
        let expanded = held.zip(item.payload.as_mut()).and_then(|((held, _), payload)| {
            payload.bytes = delta::apply(&held.payload.as_ref()?.bytes, &payload.bytes)?.into();
            Some(())
        });
        expanded.ok_or(Failure { code: FailureCode::Refused, detail: Bytes::from_static(LACKS_BASE) })?;

        let answer = self.vote(acceptor, Action::Accept(item))?;
        if let After::Item(put) = &self.rows.after
            && put.item.len() >= register_tail::ITEM_BYTES_MIN
            && !self.rows.held.is_partial()
            && self.context.durable.writes_patches()
        {
            self.rows.form.tailed = Some(register_tail::body_for(self.rows.stored.as_ref(), &put.item));
        }
        Ok(answer)
    }

    fn copy(&mut self, item: Item, may_create: bool) -> Result<Bytes, Failure> {
        let held = self.held()?.map(|(held, _)| held);
        if held.as_ref().map_or(may_create, |held| Item::ballot_of(held) < item.ballot) {
            self.put(item, held.as_ref());
        }
        Ok(Bytes::new())
    }

    fn purge(&mut self, digest: Digest) -> Result<Bytes, Failure> {
        let ver = self.topology.ver(self.target.partition);
        let is_stale = |ballot: Ballot| ballot.ver < ver.0 && ballot.digest(&self.target.at.key) == digest.0;
        if self.held()?.is_some_and(|(held, _)| is_stale(Item::ballot_of(&held))) {
            self.rows.after = After::Gone;
        }
        Ok(Bytes::new())
    }

    fn repair(&mut self, item: Option<Item>) -> Bytes {
        if decode(&self.rows.held).is_err() {
            (self.rows.held, self.rows.in_gap) = (Content::Absent, true);
            match item {
                Some(item) => self.put(item, None),
                None => self.rows.after = After::Gone,
            }
        }
        Bytes::new()
    }

    /// Decodes the row. A corrupt one is reported for repair.
    /// Refuses a large outline as a large row, since its reader has no charge.
    fn read_outline(&mut self, acceptor: &mut Acceptor) -> Result<Answer, Failure> {
        let mut answer = self.vote(acceptor, Action::Read { with_item: false })?;
        if let Answer::Row(report) = &mut answer
            && let Some((held, _)) = self.held()?
        {
            let outline = self.target.service.outline.and_then(|outline| outline(held.bytes()));
            let small = outline.filter(|outline| outline.len() <= RowBudget::SMALL_BYTES);
            let item = small.and_then(|outline| Msg::<Item>::from_bytes(outline).ok());
            let item = item.ok_or_else(|| too_large(held.bytes().len()))?;
            report.item = Some(item.to_owned().exported(self.context.uptime.now_ms()));
        }
        Ok(answer)
    }

    fn held(&self) -> Result<Option<(Msg<Item>, u8)>, Failure> {
        decode(&self.rows.held).inspect_err(|_| _ = self.context.durable.note_damaged(self.target.at.clone()))
    }

    fn put(&mut self, item: Item, held: Option<&Msg<Item>>) {
        let item = item.imported(held, self.context.uptime.now_ms());
        let digest = Digest(item.ballot.digest(&self.target.at.key));
        self.rows.after = After::Item(Put { item: item.encode(), n_val: self.target.n, mine: None, digest });
    }
}

/// Answers a read on the calling thread, if the row is at hand and known to be durable. The caller has checked the
/// fence against `topology`.
pub(in crate::vnode) fn read_at_once(
    context: &LaneContext,
    topology: &Topology,
    (service, partition, at): (&ErasedService, Partition, &RowKey),
    n: u8,
    with_item: bool,
) -> Option<Answer> {
    context.acceptors.may_vote(topology, partition, n).ok()?;
    // The lane charges the memory for a large row.
    let (row, is_trusted) =
        crate::vnode::fetch::look_up(&*context.durable, at, RowBudget::SMALL_BYTES)?.ok()?;
    let content = Content::of(service, at, row.as_ref(), is_trusted);
    let held = decode(&content).ok()?;
    check_n(held.as_ref(), n).ok()?;
    // These come after the lookup, during which the row may have been written, handed off or lost.
    let is_durable = context.acceptors.is_synced(&context.acceptors.of(service, partition), at);
    let is_owned = context.topology.borrow().as_ref()?.ver(partition) == topology.ver(partition);
    (is_durable && is_owned && !context.acceptors.is_lost(partition))
        .then(|| Answer::Row(report(context, held.as_ref(), with_item)))
}

/// The refusal of a node that may have been rolled back.
#[doc(hidden)]
pub fn unverified() -> Failure {
    Failure::because(
        FailureCode::NotReady,
        "too few owners have confirmed that its data directory is current",
    )
}

fn decode(content: &Content) -> Result<Option<(Msg<Item>, u8)>, Failure> {
    let corrupt = || Failure::new(FailureCode::Corrupt);
    match (content, content.item()) {
        (Content::Absent, _) => Ok(None),
        (_, Some((item, n))) => Ok(Some((Msg::from_bytes(item.clone()).map_err(|_| corrupt())?, n))),
        (_, None) => Err(corrupt()),
    }
}

/// Refuses a request with another replication factor than the row's, since their majorities need not intersect.
fn check_n(held: Option<&(Msg<Item>, u8)>, n: u8) -> Result<(), Failure> {
    match held {
        Some((_, stored)) if n != 0 && n != *stored => Err(Failure::because(
            FailureCode::Refused,
            format!("the register was written with {stored} replicas, and can't be used with {n}"),
        )),
        _ => Ok(()),
    }
}

fn report(context: &LaneContext, held: Option<&(Msg<Item>, u8)>, with_item: bool) -> Report {
    let Some((item, n)) = held else { return Report::default() };
    Report {
        header: Some(RowHeader { ballot: Item::ballot_of(item), evidence: item.evidence.to_native(), n: *n }),
        item: with_item.then(|| item.to_owned().exported(context.uptime.now_ms())),
        token_floor: 0,
    }
}
