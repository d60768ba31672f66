//! Version vector pruning: removes old causal history from items that are written too often for tombstone garbage collection
//! ever to reach them.
//!
//! Each restart of a coordinator leaves an entry in the version vectors of the keys that it wrote before. Such an entry can
//! be removed once no node has an older replica, whose superseded values would otherwise return as siblings. The owner of the
//! first slot asks all members whether they have exactly this entry. After the grace period it asks twice more, with the same
//! pause in between as for tombstones, and then tells the owners to prune.
//!
//! Folding uses the same rounds, and adds proposals that need only one.
//!
//! Pruning runs within the passes of [`super::tombstones`] and shares their message, so the two modules depend on each
//! other.

mod record;

use super::tombstones::{DEADLINE, Pass, lacks_rows, millis, pause, put_bytes, take_bytes};
use crate::{
    dispatch::{LongHistory, Shared},
    replication::record::linked,
    reply::{Failure, FailureCode, ReplyTo},
    ring::Partition,
    store::{
        RowKey, RowReader, StoreError,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{
        fence::Fence,
        schema::former,
        service::{ErasedService, items_table},
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    frame::Head,
    id::{Actor, Dot, Incarnation, Position, Ver},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Maximum items with long histories that this node tracks.
const KNOWN_MAX: usize = 16_384;
/// Items of one partition per query. Kept small because their values are read.
const ASKED_AT_ONCE: usize = 16;

/// An item with more actors to prune or fold is reported.
const REPORTED_ACTORS: usize = 64;
/// How long folding waits after the removal of a link. Linking the clusters again would count folded writes twice.
const RELINK_PERIOD: Duration = Duration::from_hours(30 * 24);

/// Request kinds, in addition to those of [`super::tombstones`].
pub(super) const ASK: u8 = 2;
pub(super) const FORGET: u8 = 3;

/// The items with long histories that this node prunes, each with what all members have agreed on so far.
#[derive(Debug)]
pub(super) struct Forgetting {
    items: BTreeMap<RowKey, Option<Agreed>>,
    longest: Option<LongHistory>,
}

/// The dots of an item that all members confirmed, and when they first did.
#[derive(Debug, Default)]
struct Agreed {
    ver: Ver,
    since_ms: u64,
    /// When the members confirmed them again, `reap_after` later.
    again_ms: Option<u64>,
    history: Vec<Dot>,
}

/// An item and the dots that a query proposes to prune.
#[derive(Debug, Clone)]
struct Remembered {
    at: RowKey,
    n: u8,
    history: Vec<Dot>,
}

/// The items of one partition, by the round that each needs next.
#[derive(Default)]
struct PruningRounds {
    /// Proposals that change their item without a grace period.
    at_once: Vec<Remembered>,
    first: Vec<Remembered>,
    second: Vec<Remembered>,
    last: Vec<Remembered>,
}

impl Forgetting {
    /// Continues with the items that were in their grace period when the node stopped.
    pub(super) async fn resume(shared: &Shared) -> Self {
        // Items whose records are unreadable start over.
        Self { items: record::load(shared).await.unwrap_or_default(), longest: None }
    }

    /// Advances the pruning of each tracked item as far as is possible now. It does not query linked clusters, so with
    /// any it only reports the longest history.
    pub(super) async fn look(&mut self, pass: &mut Pass<'_>, is_linked: bool) -> Result<(), StoreError> {
        let shared = pass.shared;
        for at in shared.master.histories().take_noted(shared.env.now()) {
            if self.items.len() < KNOWN_MAX {
                self.items.entry(at).or_default();
            }
        }

        let mut by_partition: BTreeMap<(usize, Partition), Vec<RowKey>> = BTreeMap::new();
        for at in Vec::from_iter(self.items.keys().cloned()) {
            let services = &shared.master.services;
            let partition = pass.topology.partition(at.position);
            match services
                .iter()
                .position(|of| items_table(of.code) == at.table)
                .filter(|_| pass.speaks_for(partition))
            {
                Some(service) => by_partition
                    .entry((former::in_use(services, pass.topology, service), partition))
                    .or_default()
                    .push(at),
                None => self.untrack(shared, &at)?,
            }
        }

        for ((service, partition), items) in by_partition {
            for items in items.chunks(ASKED_AT_ONCE) {
                let rounds = self.due_rounds(pass, service, partition, items).await?;
                if !is_linked {
                    self.run_rounds(pass, service, partition, rounds).await?;
                }
            }
        }
        *shared.gc.progress.longest_history() = self.longest.take();
        Ok(())
    }

    fn untrack(&mut self, shared: &Shared, at: &RowKey) -> Result<(), StoreError> {
        self.items.remove(at).flatten().map_or(Ok(()), |_| record::save(shared, at, None))
    }

    async fn due_rounds(
        &mut self,
        pass: &Pass<'_>,
        service: usize,
        partition: Partition,
        items: &[RowKey],
    ) -> Result<PruningRounds, StoreError> {
        let shared = pass.shared;
        let of = &shared.master.services[service];
        let has_passed =
            |since_ms: u64, time| shared.gc.uptime.now_ms().saturating_sub(since_ms) >= millis(time);

        let mut rounds = PruningRounds::default();
        let mut rows = RowReader::new(&**shared.store(of.storage), items);
        for at in items {
            let Some((n, item)) = rows.next_row().await?.and_then(|row| whole_item(of, at, &row)) else {
                self.untrack(shared, at)?;
                continue;
            };
            let history = (of.history)(&item);
            let mut proposals = of.fold_proposals(&item);

            let actors = history.len() + proposals.len();
            if actors == 0 {
                self.untrack(shared, at)?;
                continue;
            }
            if actors > self.longest.as_ref().map_or(REPORTED_ACTORS, |longest| longest.actors) {
                self.longest = Some(LongHistory::new(at.key.clone(), actors));
            }
            if !may_fold(shared, pass.topology) {
                proposals.clear();
            }

            // An actor that has written since keeps its entry.
            let mut agreed = self.items.get_mut(at).and_then(Option::as_mut);
            if let Some(agreed) = &mut agreed {
                // A map can have a hundred thousand resets.
                let current = BTreeSet::from_iter(&history);
                agreed
                    .history
                    .retain(|dot| agreed.ver == pass.topology.ver(partition) && current.contains(dot));
            }

            let about = |history| Remembered { at: at.clone(), n, history };
            if !proposals.is_empty() && (of.forget)(&item, &proposals).is_some() {
                rounds.at_once.push(about(std::mem::take(&mut proposals)));
            }
            match agreed.filter(|agreed| !agreed.history.is_empty()) {
                None => rounds.first.extend((!history.is_empty()).then(|| about(history))),
                Some(Agreed { since_ms, again_ms: None, history, .. })
                    if has_passed(*since_ms, shared.gc.grace_period) =>
                {
                    rounds.second.push(about(history.clone()));
                }
                Some(Agreed { again_ms: Some(again_ms), history, .. })
                    if has_passed(*again_ms, pause(shared)) =>
                {
                    rounds.last.push(about([&history[..], &proposals].concat()));
                }
                Some(_) => {}
            }
        }
        Ok(rounds)
    }

    async fn run_rounds(
        &mut self,
        pass: &mut Pass<'_>,
        service: usize,
        partition: Partition,
        PruningRounds { at_once, first, second, last }: PruningRounds,
    ) -> Result<(), StoreError> {
        if [&at_once, &first, &second, &last].iter().all(|items| items.is_empty())
            || !pass.all_are_up(service, &[partition])
        {
            return Ok(());
        }
        let shared = pass.shared;
        let ver = pass.topology.ver(partition);
        let (owners, members) = pass.asked_about(partition);

        for Remembered { at, history, .. } in agreed(pass, service, partition, first, ASK, &members).await {
            let confirmed = Agreed { ver, since_ms: shared.gc.uptime.now_ms(), again_ms: None, history };
            record::save(shared, &at, Some(&confirmed))?;
            self.items.insert(at, Some(confirmed));
        }
        for Remembered { at, history, .. } in agreed(pass, service, partition, second, ASK, &members).await {
            let now_ms = shared.gc.uptime.now_ms();
            self.items.insert(at, Some(Agreed { ver, since_ms: now_ms, again_ms: Some(now_ms), history }));
        }

        // Some owners may act although the request fails, so another attempt needs all rounds again.
        let last = agreed(pass, service, partition, last, ASK, &members).await;
        for item in &last {
            self.start_over(shared, &item.at)?;
        }
        let pruned = agreed(pass, service, partition, last, FORGET, &owners).await;
        pass.count_removed(pruned.len() as u64);

        // The step adds history, which should not wait for a second grace period.
        let at_once = agreed(pass, service, partition, at_once, ASK, &members).await;
        for item in agreed(pass, service, partition, at_once, FORGET, &owners).await {
            self.start_over(shared, &item.at)?;
        }
        Ok(())
    }

    fn start_over(&mut self, shared: &Shared, at: &RowKey) -> Result<(), StoreError> {
        self.untrack(shared, at)?;
        self.items.insert(at.clone(), None);
        Ok(())
    }
}

/// Whether no other cluster is expected to merge its replicas with those of this one.
pub(crate) fn may_fold(shared: &Shared, topology: &Topology) -> bool {
    let is_long_ago = |ended_ms: u64| shared.env.passed_ms().saturating_sub(ended_ms) > millis(RELINK_PERIOD);
    linked(topology).is_empty() && topology.unlinked_ms().is_none_or(is_long_ago)
}

/// Returns the n_val and the item of a row, unless it is partial or corrupt.
fn whole_item(of: &ErasedService, at: &RowKey, row: &Bytes) -> Option<(u8, Bytes)> {
    match of.row(at, row, false) {
        Ok(Row { tag, n_val, body: Body::Item(item), .. }) if !tag.is_partial() => Some((n_val, item)),
        _ => None,
    }
}

/// Returns the items with only the dots that all `nodes` confirm. Items left without dots are dropped.
async fn agreed(
    pass: &Pass<'_>,
    service: usize,
    partition: Partition,
    mut items: Vec<Remembered>,
    kind: u8,
    nodes: &[rondel_proto::id::NodeId],
) -> Vec<Remembered> {
    if items.is_empty() {
        return items;
    }
    let mut questions = BytesMut::new();
    for Remembered { at, n, history } in &items {
        questions.put_u64_le(at.position.0);
        questions.put_u8(*n);
        put_bytes(&mut questions, &at.key);
        put_dots(&mut questions, history);
    }
    let count = items.iter().map(|item| item.history.len()).sum();
    let mut yes = pass.all_say(service, partition, kind, &questions, nodes, count).await.into_iter();
    for item in &mut items {
        item.history.retain(|_| yes.next() == Some(true));
    }
    items.retain(|item| !item.history.is_empty());
    items
}

fn take_remembered(table: crate::store::TableId, body: &mut Bytes) -> Option<Remembered> {
    let position = Position(body.try_get_u64_le().ok()?);
    let n = body.try_get_u8().ok()?;
    let key = take_bytes(body)?;
    Some(Remembered { at: RowKey { table, position, key }, n, history: take_dots(body)? })
}

fn put_dots(out: &mut BytesMut, dots: &[Dot]) {
    out.put_u32_le(u32::try_from(dots.len()).expect("a history is shorter than a message"));
    for Dot { actor, counter } in dots {
        out.put_u64_le(actor.incarnation.0);
        out.put_u64_le(actor.birth);
        out.put_u64_le(*counter);
    }
}

fn take_dots(body: &mut Bytes) -> Option<Vec<Dot>> {
    let mut history = Vec::new();
    for _ in 0..body.try_get_u32_le().ok()? {
        let incarnation = Incarnation(body.try_get_u64_le().ok()?);
        let actor = Actor { incarnation, birth: body.try_get_u64_le().ok()? };
        history.push(Dot { actor, counter: body.try_get_u64_le().ok()? });
    }
    Some(history)
}

/// Reports for each dot whether this node has nothing older (`ASK`), or whether it has pruned the dot (`FORGET`).
pub(super) async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    (service, partition): (usize, Partition),
    head: &Head,
    kind: u8,
    mut body: Bytes,
) -> Result<Vec<u8>, Failure> {
    let table = items_table(shared.master.services[service].code);
    let mut items = Vec::new();
    while !body.is_empty() {
        let bad =
            || Failure::because(FailureCode::BadRequest, "a question about histories that does not decode");
        items.push(take_remembered(table, &mut body).ok_or_else(bad)?);
    }
    let mut said = Vec::new();
    if kind == FORGET {
        for Remembered { at, history, .. } in items {
            let dots = history.len();
            let (reply, answer) = ReplyTo::channel();
            let deadline = shared.env.now() + DEADLINE;
            shared.master.forget((service, partition, Fence::of(head)), at, history, deadline, reply);
            let forgets = answer.was_done().await;
            said.extend(std::iter::repeat_n(u8::from(forgets), dots));
        }
        return Ok(said);
    }
    let lacks = lacks_rows(shared, service, partition);
    let rows: Vec<RowKey> = items.iter().map(|item| item.at.clone()).collect();
    let of = &shared.master.services[service];
    let mut rows = RowReader::new(&**shared.store(of.storage), &rows);
    for Remembered { at, n, history } in &items {
        let row = rows.next_row().await.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
        let here = row.map(|row| {
            whole_item(of, at, &row).map_or_else(BTreeSet::new, |(_, item)| of.confirmable_dots(&item))
        });
        let has_nothing_older = |dot: &Dot| match &here {
            Some(remembered) => remembered.contains(dot),
            None => !topology.is_mine(partition, *n),
        };
        said.extend(history.iter().map(|dot| u8::from(!lacks && has_nothing_older(dot))));
    }
    Ok(said)
}
