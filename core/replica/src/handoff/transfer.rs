//! Row transfer, the one way in which a node pulls rows from another: it requests the rows that it lacks, slice by slice, and
//! merges them into its own.

use super::{
    pieces::Pull,
    refill::{
        self,
        slice::{self, Copy, Slice, SliceRange},
    },
    registers, turn,
};
use crate::{
    anti_entropy::compare::{self, Difference, Part, RowPlace, Source},
    dispatch::{Inbox, Outgoing, Shared},
    reply::{Failure, Outcome, ReplyTo},
    ring::Phase,
    store::{Admission, RowKey, Store, scaled_rate},
    topology::Topology,
    vnode::{
        master::{absorb_body, core_message},
        service::items_table,
    },
};
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    future::{BoxFuture, try_join},
    stream,
};
use rondel_proto::{
    frame::{Head, flags},
    id::Position,
};
use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::SemaphorePermit;

/// Items merged concurrently when each merge waits for the disk.
const ABSORBED_AT_ONCE: usize = 32;
/// Items merged concurrently when only the end of the transfer waits for the disk and the lanes are otherwise idle. A
/// lower value slows ownership handoff.
const ABSORBED_WHILE_QUIET: usize = 256;
/// Timeout for merging one item.
const ABSORB_DEADLINE: Duration = Duration::from_secs(10);
/// Pause while the store is full.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// The purpose of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferKind {
    /// Rebuild of lost rows. It requests all rows, because memory may hold rows that the disk has lost, and it accepts
    /// a source that has lost rows too.
    Refill,
    /// Anti-entropy between two owners.
    Exchange,
    /// One of the scans of an ownership handoff. The caller makes the rows durable.
    Move {
        /// The index of this scan.
        walk: usize,
        /// The total number of scans.
        of: usize,
    },
}

/// A scan that pulls another node's rows in a range of positions.
#[doc(hidden)]
pub struct Transfer<'a> {
    pub shared: &'a Arc<Shared>,
    pub topology: &'a Topology,
    pub from: Source,
    pub part: Part,
    pub first: Position,
    pub last: Position,
    /// Mask of the slots as whose owner this node stores the rows.
    pub own_slots: u16,
    pub why: TransferKind,
}

impl Transfer<'_> {
    /// Returns the number of rows fetched. Each slice is requested while the previous one is written.
    ///
    /// Oversized rows come last, so that a failure of one holds up no other row.
    pub(crate) async fn run(&self) -> Result<u64, Failure> {
        self.run_noting_losses(&mut Vec::new()).await
    }

    /// Like [`Transfer::run`]. For a rebuild, adds the keys that the source could not supply to `lost`.
    pub(super) async fn run_noting_losses(&self, lost: &mut Vec<Range<RowKey>>) -> Result<u64, Failure> {
        if self.shared.master.services[self.part.service].holds_registers() {
            let pulled = registers::pull(
                self.shared,
                self.topology,
                self.from,
                self.part,
                (self.first, self.last),
                |_| true,
            );
            return Ok(Box::pin(pulled).await?.rows);
        }
        let env = &self.shared.env;
        let before = self.first.0.checked_sub(1).filter(|_| self.first != self.part.partition.first());
        let (mut begun, mut rows) = (env.now(), 0);
        let mut slice = self.ask(before.map(|position| (Position(position), Bytes::new())), lost).await?;
        let mut postponed = Vec::new();
        loop {
            let Difference { copies, damaged, oversized, next } = slice;
            postponed.extend(oversized);
            let next = next.filter(|(position, _)| *position <= self.last);
            rows += copies.len() as u64;
            self.count(&copies, next.as_ref());
            let absorbed = async {
                self.absorb(copies).await?;
                // Rows that the source can't read come from other replicas. Skipping them would leave the slot incomplete.
                self.mend(damaged).await
            };
            let Some(place) = next else {
                absorbed.await?;
                self.yield_to_clients(begun).await;
                return Ok(rows + Box::pin(self.pull_oversized(postponed)).await?);
            };
            let worked = env.now() - begun;
            let _turn = self.turn().await;
            begun = env.now() - worked;
            ((), slice) = try_join(absorbed, self.ask(Some(place), lost)).await?;
            self.yield_to_clients(begun).await;
            begun = env.now();
        }
    }

    /// Fetches rows in pieces, and returns their number.
    async fn pull_oversized(&self, rows: Vec<RowPlace>) -> Result<u64, Failure> {
        let Self { shared, topology, from, own_slots, .. } = *self;
        let pull = Pull { shared, topology, from, service: self.part.service, own_slots, why: self.flags() };
        let count = |copy: &Copy| {
            self.count(std::slice::from_ref(copy), None);
            Ok(())
        };

        for place in &rows {
            self.until_store_admits().await;
            pull.run(place.clone(), count).await?;
        }
        Ok(rows.len() as u64)
    }

    /// While clients are active, waits until no other slot is being fetched. A slot that has lost its replica does not
    /// wait.
    async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let entry = self.topology.slots(self.part.partition).slots.get(usize::from(self.part.slot));
        let waits = matches!(self.why, TransferKind::Move { .. })
            && entry.is_some_and(|entry| entry.phase != Phase::Fill)
            && self.shared.master.demand.is_high(self.shared.env.now());
        if waits { self.shared.handoff.pacing.turn().await } else { None }
    }

    fn store(&self) -> &dyn Store {
        &**self.shared.store(self.shared.master.services[self.part.service].storage)
    }

    async fn until_store_admits(&self) {
        if let TransferKind::Move { .. } = self.why {
            while self.store().admission() >= Admission::Full {
                self.shared.env.sleep(FULL_PAUSE).await;
            }
        } else {
            turn::comes(&self.shared.env, self.store()).await;
        }
    }

    /// Fetches the next slice once the store admits background work, and charges it to the transfer rate limit.
    async fn ask(
        &self,
        after: Option<RowPlace>,
        lost: &mut Vec<Range<RowKey>>,
    ) -> Result<Difference, Failure> {
        let (shared, topology, after) = (self.shared, self.topology, after.as_ref());
        self.until_store_admits().await;
        let slice = if self.why == TransferKind::Refill {
            let Part { service, partition, slot } = self.part;
            let wanted = SliceRange { service, partition, first: self.first, last: self.last, slot };
            // A cursor before the range is redundant.
            let after = after.filter(|(position, _)| *position >= self.first);
            let Slice { copies, oversized, next, lost: reported } =
                slice::ask_with_flags(shared, topology, self.from, wanted, after, flags::HEEDFUL).await?;
            // An earlier release only gossips that it has lost something.
            let mut reported = reported.unwrap_or_else(|| {
                let code = shared.master.services[service].code;
                let all = RowKey::span(items_table(code), self.first, self.last);
                shared.reach(code).lacking(self.from.node).then_some(all).into_iter().collect()
            });
            reported.retain(|keys| !lost.contains(keys));
            lost.extend(reported);
            Difference { copies, damaged: Vec::new(), oversized, next }
        } else {
            compare::missing_here(shared, topology, self.from, self.part, (after, self.last)).await?
        };
        let bytes = bytes_of(&slice.copies);
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        if self.why == TransferKind::Refill {
            // Charging less has the effect of the higher rate that a large store gets.
            let limit = &shared.handoff.refill_limit;
            let percent = scaled_rate(100, self.store().data_bytes());
            limit.take(&shared.env, bytes * 100 / percent).await;
        }
        Ok(slice)
    }

    fn count(&self, copies: &[Copy], next: Option<&RowPlace>) {
        let (rows, bytes, metrics) = (copies.len() as u64, bytes_of(copies), &self.shared.metrics);
        match self.why {
            TransferKind::Refill => {
                metrics.refilled_rows.increment(rows);
                metrics.refilled_bytes.increment(bytes);
            }
            TransferKind::Exchange => {
                metrics.exchanged_bytes.increment(bytes);
                self.shared.anti_entropy.comparisons.fetched(rows, bytes);
            }
            TransferKind::Move { walk, of } => {
                metrics.moved_rows.increment(rows);
                metrics.moved_bytes.increment(bytes);
                let (first, last) = (self.part.partition.first().0, self.part.partition.last().0);
                let far = next.map_or(last, |(position, _)| position.0) - first;
                // In thousandths of a walk; a partition has at least 2^49 positions.
                let share = usize::try_from(far / ((last - first) / 1000)).unwrap_or(1000).min(1000);
                let done = (walk * 1000 + share) / of.max(1);
                self.shared.handoff.incoming_slots.change(
                    (self.part.partition.index(), self.part.slot),
                    |arrival| {
                        arrival.rows += rows;
                        arrival.bytes += bytes;
                        arrival.done = u16::try_from(done).unwrap_or(1000);
                    },
                );
            }
        }
    }

    fn flags(&self) -> u8 {
        match self.why {
            TransferKind::Refill => flags::KNOWN,
            TransferKind::Exchange => 0,
            TransferKind::Move { .. } => flags::LAZY,
        }
    }

    /// Merges replicas into the local rows.
    async fn absorb(&self, copies: Vec<Copy>) -> Result<(), Failure> {
        let lazy = matches!(self.why, TransferKind::Move { .. });
        let is_quiet = lazy && !self.shared.master.demand.is_high(self.shared.env.now());
        let at_once = if is_quiet { ABSORBED_WHILE_QUIET } else { ABSORBED_AT_ONCE };
        let why = self.flags();
        let absorb = |copy| absorb(self.shared, self.topology, self.part, self.own_slots, copy, why);
        stream::iter(copies).map(Ok).try_for_each_concurrent(at_once, absorb).await
    }

    /// Fetches rows that are corrupt at the source from the other owners, if there are any.
    fn mend(&self, damaged: Vec<Position>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            for position in damaged {
                let (service, but) = (self.part.service, self.from.node);
                refill::bring(self.shared, self.topology, service, position, but).await?;
            }
            Ok(())
        })
    }

    async fn yield_to_clients(&self, begun: Instant) {
        if let TransferKind::Move { .. } = self.why {
            self.shared.yield_to_clients(begun).await;
        }
    }
}

fn bytes_of(copies: &[Copy]) -> u64 {
    copies.iter().map(|copy| (copy.key.len() + copy.item.len()) as u64).sum()
}

/// Merges a replica into the local row. Returns when it is durable or, if `why` has [`flags::LAZY`], in memory.
pub async fn absorb(
    shared: &Arc<Shared>,
    topology: &Topology,
    part: Part,
    own_slots: u16,
    Copy { position, key, n, item }: Copy,
    why: u8,
) -> Result<(), Failure> {
    let head = Head {
        flags: flags::REPAIR | why,
        slots: own_slots,
        ver: topology.ver(part.partition),
        position,
        ..shared.head(part.service, core_message::ABSORB)
    };
    let deadline = shared.env.now() + ABSORB_DEADLINE;
    let outgoing = Outgoing { head, key, body: absorb_body(n, &item), deadline };
    let answers = Inbox::default();
    let (early, last) = (answers.clone(), answers.clone());
    let mut reply = ReplyTo::new(move |outcome: Outcome| last.push(outcome.map(drop)));
    if why & flags::LAZY != 0 {
        reply = reply.or_accepted(Some(Box::new(move || early.push(Ok(())))));
    }
    shared.send_bulk(shared.me, part.service, outgoing, reply);
    answers.next().await
}
