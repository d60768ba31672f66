//! Tombstone garbage collection: removes tombstones and expired items once nothing can resurrect the data that they replaced.
//!
//! An item is collected when every owner has held it unchanged for the grace period (a day by default), and no member has an
//! older replica, a hint or a feed mark for it. The owner of its first slot queries all members in two rounds; the second
//! catches replicas that were in flight or changed nodes during the first. It then tells the owners, and each checks once
//! more before it removes the item. A member that is down therefore blocks collection in all partitions, and is reported.
//! With bounded fallback lists, only a partition's possible holders are queried, and only they can block it.
//!
//! The grace period outlasts old writes in flight. The rounds find a fallback that was cut off with the old value, and would
//! hand it off after the key was written again. `xtask/scenarios/tests/kv/forgetting.rs` replays both cases. The rounds ask
//! about each key: a count of hints would be cheaper, but a busy cluster always has a hint somewhere.
//!
//! Each round scans everything that is due. The first round records only the items that were refused. The second treats the
//! others as approved if they were due then and have not changed.
//!
//! Linked clusters are queried like members, and remove the item together with this one ([`PeerClusters`]).
//!
//! History that only older replicas needed, such as version vector entries from past restarts, is removed in the same
//! way.

mod answering;

pub(crate) use answering::{count_release, serve};

use super::{
    agreeing::{LinkConnections, PeerClusters},
    horizon,
    pruning::{self, Forgetting},
};
use crate::{
    dispatch::{Counts, Outgoing, Shared},
    membership::DataDir,
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{Partition, REPLICAS_MAX},
    store::{
        Gap, Lsn, RowKey, RowReader, StoreError, Write,
        row::{Body, GONE, Notes, Row},
    },
    topology::Topology,
    vnode::{
        Digest, Storage,
        entries::{DueRow, behind, due_until},
        master::core_message,
        service::{facts_table, items_table},
    },
    worker_names,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, future::join_all, stream};
use rondel_proto::{
    frame::Head,
    id::{NodeId, StoreId, Ver},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
    time::Duration,
};

/// Collection passes per grace period.
const LOOKS: u32 = 8;
const LOOK_EVERY_MAX: Duration = Duration::from_secs(600);
const LOOK_EVERY_MIN: Duration = Duration::from_secs(1);
/// Items of one partition per query.
const ASKED_AT_ONCE: usize = 512;
/// Index entries per read.
const ENTRIES_AT_ONCE: usize = 4_096;
/// Request timeout.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// The longest deadline of a background message that carries an item: see [`pause`].
const DELIVERY_DEADLINE: Duration = Duration::from_secs(10);
/// Minimum pause between the rounds if clusters are linked. A replica is in flight between clusters for at most 170
/// seconds: 20 until it is requested, 130 until it is forwarded, and a deadline of 10 on each side.
const LINKED_PAUSE: Duration = Duration::from_secs(240);
const _: () = assert!(LINKED_PAUSE.as_secs() > crate::replication::sink::BROUGHT_WITHIN.as_secs() + 60);
/// If clusters are linked, each [turn](PeerClusters::turn) adds this fraction of `reap_after` to the required age.
const PART_OF_TURN: u32 = 48;
/// Partitions queried concurrently on behalf of another cluster.
const PARTITIONS_AT_ONCE: usize = 8;
/// Maximum refused items that a round records.
const REFUSED_MAX: usize = 16_384;

/// Request kinds: ask whether items may be removed, or remove them.
pub(crate) const ASK: u8 = 0;
pub(crate) const LET_GO: u8 = 1;
/// Flag on the request kind if clusters are linked. The lineages of the queried clusters follow.
const LINKED: u8 = 0x80;
const LINEAGE_BYTES: usize = 16;
/// A reply starts with the number of queries in which the store has taken part.
const COUNT_BYTES: usize = 8;

/// A candidate for collection.
#[derive(Debug, Clone)]
pub(crate) struct Due {
    pub(crate) at: RowKey,
    /// The item's n_val; 0 in a query from another cluster, which can't know it.
    pub(crate) n: u8,
    /// [`ANY_TOMBSTONE`] if another cluster asks about a tombstone.
    pub(crate) digest: Digest,
    /// Whether the item is a tombstone.
    pub(crate) is_gone: bool,
}

/// A digest that matches any tombstone. With one-way replication, the tombstones of linked clusters never become
/// identical, and they hold nothing that could be resurrected.
pub(crate) const ANY_TOMBSTONE: Digest = Digest(0);

/// Runs garbage collection for the lifetime of the node.
pub(crate) async fn run(shared: Arc<Shared>, neighbours: Arc<LinkConnections>) {
    let mut forgetting = Forgetting::resume(&shared).await;
    let every = (shared.gc.grace_period / LOOKS).clamp(LOOK_EVERY_MIN, LOOK_EVERY_MAX);
    let worker = shared.env.worker(worker_names::TOMBSTONE_GC);
    take_up_slots(&shared).await;
    loop {
        shared.env.sleep(every).await;
        let Some(topology) = shared.topology() else { continue };
        let family = || neighbours.to_ask(&shared, &topology, &[]);
        let mut pass = Pass::new(&shared, &topology, family());
        let is_linked = !pass.family.asked().is_empty();
        let mut outcome = worker.watch(pass.look()).await;
        outcome = outcome.and(worker.watch(forgetting.look(&mut pass, is_linked)).await);
        pass.tell();
        shared.gc.progress.set_kept(pass.family.kept());
        if pass.found > 0 {
            let pause = pause(&shared);
            let pause = if is_linked && !pause.is_zero() { pause.max(LINKED_PAUSE) } else { pause };
            shared.env.sleep(pause).await;
            let mut second = Pass { first: Some(First::of(pass)), ..Pass::new(&shared, &topology, family()) };
            outcome = outcome.and(worker.watch(second.look()).await);
            second.tell();
        }
        worker.report(&outcome);
    }
}

/// Returns the pause between the two rounds. A replica in flight during the first round has arrived or expired by the
/// second, even if it waited for its whole deadline on both sides.
pub(super) fn pause(shared: &Shared) -> Duration {
    shared.requests.deadline_max.max(DELIVERY_DEADLINE) * 2
}

/// One round over all candidates for collection.
pub(super) struct Pass<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) topology: &'a Arc<Topology>,
    family: PeerClusters,
    waiting: u64,
    held_up_by: BTreeSet<NodeId>,
    began: Began,
    /// The result of the first round; `None` during that round.
    first: Option<First>,
    /// Number of items that this round has approved.
    found: u64,
    /// Items that were refused. `unasked` has the partitions that could not be queried or had too many refusals.
    refused: BTreeSet<RowKey>,
    unasked: BTreeSet<(usize, Partition)>,
}

/// The start of a round, by the time that has certainly passed and by the node's uptime clock.
#[derive(Debug, Clone, Copy)]
struct Began {
    passed_ms: u64,
    uptime_ms: u64,
}

struct First {
    began: Began,
    refused: BTreeSet<RowKey>,
    unasked: BTreeSet<(usize, Partition)>,
}

impl First {
    fn of(Pass { began, refused, unasked, .. }: Pass<'_>) -> Self {
        Self { began, refused, unasked }
    }
}

impl<'a> Pass<'a> {
    fn new(shared: &'a Arc<Shared>, topology: &'a Arc<Topology>, family: PeerClusters) -> Self {
        Self {
            shared,
            topology,
            family,
            waiting: 0,
            held_up_by: BTreeSet::new(),
            began: Began { passed_ms: shared.env.passed_ms(), uptime_ms: shared.gc.uptime.now_ms() },
            first: None,
            found: 0,
            refused: BTreeSet::new(),
            unasked: BTreeSet::new(),
        }
    }

    async fn look(&mut self) -> Result<(), StoreError> {
        let mut outcome = Ok(());
        for service in self.shared.master.mergeable(self.topology) {
            if self.shared.master.services[service].entries.is_some()
                && let Err(error) = self.service(service).await
            {
                outcome = Err(error);
                let all = self.topology.placement().iter().map(|(partition, _)| (service, partition));
                self.unasked.extend(all);
            }
        }
        outcome
    }

    fn tell(&mut self) {
        self.shared.metrics.settling_items.set(self.waiting as f64);
        self.shared
            .gc
            .progress
            .pass_ends(self.waiting, std::mem::take(&mut self.held_up_by).into_iter().collect());
    }

    async fn service(&mut self, service: usize) -> Result<(), StoreError> {
        let of = &self.shared.master.services[service];
        let shards = self.shared.maintenance.indexed.shards(service);
        let began = self.first.as_ref().map_or(self.began, |first| first.began);
        let (from, upto) = due_until(began.passed_ms.saturating_sub(millis(self.shared.gc.grace_period)));
        for shard in 0..shards.count() {
            let first = shards.range(shard).0;
            let mut after = Some((first, from.clone()));
            while let Some(place) = after.take() {
                let query = behind(of.code, place, ENTRIES_AT_ONCE);
                let slice = self.shared.store(of.storage).range(query).await?;
                let due = slice.rows.iter().take_while(|(at, _)| at.key < upto);
                let due: Vec<DueRow> = due.filter_map(|(at, value)| DueRow::read(&at.key, value)).collect();
                let is_more = !slice.end && slice.rows.last().is_some_and(|(at, _)| at.key < upto);
                after = slice.rows.last().filter(|_| is_more).map(|(at, _)| (first, at.key.clone()));
                self.settle(service, due).await?;
            }
        }
        Ok(())
    }

    /// Queries the members about the due items for which this node is responsible. The second round removes the
    /// approved ones.
    async fn settle(&mut self, service: usize, due: Vec<DueRow>) -> Result<(), StoreError> {
        let mut by_partition: BTreeMap<Partition, Vec<DueRow>> = BTreeMap::new();
        for row in due {
            let partition = self.topology.partition(row.position);
            if self.speaks_for(partition) {
                by_partition.entry(partition).or_default().push(row);
            }
        }
        for (partition, rows) in by_partition {
            for rows in rows.chunks(ASKED_AT_ONCE) {
                let mut due = self.held_long_enough(service, partition, rows).await?;
                self.waiting += due.len() as u64;
                if let Some(first) = &self.first {
                    due.retain(|due| !first.refused.contains(&due.at));
                    if first.unasked.contains(&(service, partition)) {
                        continue;
                    }
                }
                if due.is_empty() {
                    continue;
                }
                if !self.all_are_up(service, &[partition]) {
                    self.unasked.insert((service, partition));
                    continue;
                }
                let asked: Vec<RowKey> = due.iter().map(|due| due.at.clone()).collect();
                let due = self.family.without_kept(self.shared, service, due);
                let asked_about = due.len();
                let agreed = self.agreed(service, due, ASK).await;
                self.found += agreed.len() as u64;
                tracing::debug!(
                    service = self.shared.master.services[service].name,
                    ?partition,
                    asked = asked_about,
                    agreed = agreed.len(),
                    is_second = self.first.is_some(),
                    "asked what may go"
                );
                if self.first.is_some() {
                    let gone = self.agreed(service, agreed, LET_GO).await.len() as u64;
                    tracing::debug!(gone, "let go");
                    self.waiting -= gone;
                    self.count_removed(gone);
                } else {
                    self.refuse(service, partition, asked, &agreed);
                }
            }
        }
        Ok(())
    }

    /// Records the items of `asked` that were not approved.
    fn refuse(&mut self, service: usize, partition: Partition, asked: Vec<RowKey>, agreed: &[Due]) {
        let agreed: BTreeSet<&RowKey> = agreed.iter().map(|due| &due.at).collect();
        let refused: Vec<RowKey> = asked.into_iter().filter(|at| !agreed.contains(at)).collect();
        if self.refused.len() + refused.len() <= REFUSED_MAX {
            self.refused.extend(refused);
        } else {
            self.unasked.insert((service, partition));
        }
    }

    pub(super) fn count_removed(&self, items: u64) {
        self.shared.gc.progress.removed(items);
        self.shared.metrics.settled_items.increment(items);
    }

    /// Whether this node drives garbage collection for a partition: its slots are stable, and this node owns the first.
    pub(super) fn speaks_for(&self, partition: Partition) -> bool {
        let slots = self.topology.slots(partition);
        slots.is_stable() && slots.slots.first().is_some_and(|slot| slot.owner == self.topology.me())
    }

    /// Whether all possible holders of these partitions are up and no former member remains. Records the nodes that
    /// block collection.
    pub(super) fn all_are_up(&mut self, service: usize, partitions: &[Partition]) -> bool {
        let reach = self.shared.reach(self.shared.master.services[service].code);
        let mut missing = self.topology.holders(partitions);
        missing.retain(|node| !reach.up(*node));
        // A former member may still have older replicas.
        let missing: Vec<NodeId> =
            missing.into_iter().chain(self.topology.formers().iter().copied()).collect();
        self.held_up_by.extend(&missing);
        missing.is_empty()
    }

    /// Returns the items that this node has held long enough. Rows without a timestamp are rewritten to get one.
    async fn held_long_enough(
        &self,
        service: usize,
        partition: Partition,
        rows: &[DueRow],
    ) -> Result<Vec<Due>, StoreError> {
        let of = &self.shared.master.services[service];
        let at = |row: &DueRow| RowKey {
            table: items_table(of.code),
            position: row.position,
            key: row.key.clone(),
        };
        let keys: Vec<RowKey> = rows.iter().map(at).collect();
        let mut reader = RowReader::new(&**self.shared.store(of.storage), &keys);
        let now_ms = self.shared.gc.uptime.now_ms();
        let slots_ms = slots_since(self.shared, self.topology, partition);
        // The second round removes only items that were unchanged and old enough when the first round began.
        let until_ms = self.first.as_ref().map_or(now_ms, |first| first.began.uptime_ms);
        let reap_after = self.shared.gc.grace_period;
        let age = reap_after + reap_after / PART_OF_TURN * self.family.turn(self.topology.lineage);
        let mut due = Vec::new();
        for row in rows {
            let found = reader.next_row().await?;
            let notes = found.as_deref().map(Notes::of).unwrap_or_default();
            let since_ms = notes.held_since_ms().filter(|since| self.shared.gc.uptime.has_seen(*since));
            if let (Some(digest), Some(since_ms)) = (notes.digest, since_ms) {
                let held_ms = until_ms.saturating_sub(since_ms.max(slots_ms));
                let is_due = held_ms >= millis(age);
                let is_gone = notes.since_ms.is_some_and(|since| since & GONE != 0);
                // No write may ever come to make an idle item a candidate for folding.
                if of.folding.is_some()
                    && let Some(Ok(Row { body: Body::Item(item), .. })) =
                        found.map(|found| of.row(&at(row), &found, false))
                {
                    self.shared.master.histories().note(of, &at(row), &item);
                }
                due.extend(is_due.then(|| Due { at: at(row), n: row.n, digest: Digest(digest), is_gone }));
            } else if found.is_some() {
                let deadline = self.shared.env.now() + DEADLINE;
                self.shared.master.sum(service, partition, at(row), deadline, ReplyTo::new(drop));
            }
        }
        Ok(due)
    }

    /// Returns the owners of a partition, and all members that may have an older replica.
    pub(super) fn asked_about(&self, partition: Partition) -> (Vec<NodeId>, Vec<NodeId>) {
        let owners = self.topology.slots(partition).owners(REPLICAS_MAX).map(|owner| owner.node);
        let owners: Vec<NodeId> = owners.collect::<BTreeSet<_>>().into_iter().collect();
        // Asking only the owners would miss a fallback, whose hint would bring the item back.
        let members = self.topology.holders(&[partition]).into_iter().collect();
        (owners, members)
    }

    /// Returns the items that every queried node approves, in this cluster and in the linked ones.
    async fn agreed(&self, service: usize, mut due: Vec<Due>, kind: u8) -> Vec<Due> {
        // The initiating cluster removes last, so that it can retry if another cluster is unreachable.
        if kind == LET_GO {
            due = self.family.agreed(self.shared, service, kind, due).await;
        }
        let mut by_partition: BTreeMap<Partition, Vec<Due>> = BTreeMap::new();
        for due in due {
            by_partition.entry(self.topology.partition(due.at.position)).or_default().push(due);
        }
        let is_stable = |partition: &Partition| self.topology.slots(*partition).is_stable();
        let here = by_partition.into_iter().filter(|(partition, _)| is_stable(partition));
        let here = here.map(|(partition, due)| self.agreed_here(service, partition, due, kind));
        let here: Vec<Vec<Due>> = stream::iter(here).buffer_unordered(PARTITIONS_AT_ONCE).collect().await;
        let here = here.into_iter().flatten().collect();
        match kind {
            LET_GO => here,
            _ => self.family.agreed(self.shared, service, kind, here).await,
        }
    }

    /// Returns the items that this cluster approves: all members for `ASK`, the owners for `LET_GO`.
    async fn agreed_here(&self, service: usize, partition: Partition, due: Vec<Due>, kind: u8) -> Vec<Due> {
        let (owners, members) = self.asked_about(partition);
        let nodes = if kind == LET_GO { owners } else { members };
        let mut questions = BytesMut::new();
        for Due { at, n, digest, .. } in &due {
            questions.put_u64_le(at.position.0);
            questions.put_u8(*n);
            questions.put_u64_le(digest.0);
            put_bytes(&mut questions, &at.key);
        }
        let yes = self.all_say(service, partition, kind, &questions, &nodes, due.len()).await;
        due.into_iter().zip(yes).filter(|(_, yes)| *yes).map(|(due, _)| due).collect()
    }

    /// Sends `count` encoded questions to `nodes`. Returns for each question whether all nodes approved.
    pub(super) async fn all_say(
        &self,
        service: usize,
        partition: Partition,
        kind: u8,
        questions: &[u8],
        nodes: &[NodeId],
        count: usize,
    ) -> Vec<bool> {
        let is_recorded = match kind {
            LET_GO | pruning::FORGET => horizon::advance(self.shared).await,
            _ => horizon::record(self.shared).await,
        };
        if !is_recorded {
            return vec![false; count];
        }
        let mut body = BytesMut::with_capacity(questions.len() + 64);
        let asked = self.family.asked();
        body.put_u8(if asked.is_empty() { kind } else { kind | LINKED });
        put_bytes(&mut body, &self.shared.gc.progress.counts_to_report(self.topology.me().store).to_bytes());
        if !asked.is_empty() {
            let asked = asked.iter().flat_map(|lineage| lineage.0.to_le_bytes());
            put_bytes(&mut body, &asked.collect::<Vec<u8>>());
        }
        body.put_slice(questions);
        let body = body.freeze();
        self.shared.handoff.transfer_limit.take(&self.shared.env, (body.len() * nodes.len()) as u64).await;
        let answers =
            join_all(nodes.iter().map(|node| self.ask(*node, service, partition, body.clone()))).await;
        let heard = nodes.iter().zip(&answers).filter_map(|(node, answer)| {
            let member = self.topology.members.get(node)?;
            Some((member.occupant.store, answer.as_ref().ok()?.clone().try_get_u64_le().ok()?))
        });
        let heard: Vec<(StoreId, u64)> = heard.collect();
        let learn = |counts: &mut Counts| heard.iter().for_each(|(of, to)| counts.raise(*of, *to));
        if self::count(self.shared, self.topology.me().store, learn).is_err() {
            return vec![false; count];
        }
        // A member that does not answer may have an older replica, so its silence counts as a refusal.
        let yes = |place: usize| {
            let says_yes = |said: &Bytes| said.get(COUNT_BYTES + place) == Some(&1);
            answers.iter().all(|answer| answer.as_ref().is_ok_and(says_yes))
        };
        (0..count).map(yes).collect()
    }

    async fn ask(&self, to: NodeId, service: usize, partition: Partition, body: Bytes) -> Outcome {
        let slots = self.topology.slots(partition);
        let occupant = slots.owners(REPLICAS_MAX).find(|owner| owner.node == to);
        let head = Head {
            slots: occupant.map_or(0, |owner| slots.written_slots(owner, REPLICAS_MAX)),
            ver: slots.ver,
            position: partition.first(),
            ..self.shared.head(service, core_message::SETTLE)
        };
        if to == self.shared.me {
            return serve(self.shared, self.topology, service, &head, body).await;
        }
        let deadline = self.shared.env.now() + DEADLINE;
        self.shared.ask_bulk(to, service, Outgoing { head, key: Bytes::new(), body, deadline }).await
    }
}

/// Serves a linked cluster's request to check or remove items, for this cluster and those in `family`. Returns for each
/// item whether all of them approved.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    family: PeerClusters,
    service: usize,
    kind: u8,
    due: Vec<Due>,
) -> Result<Vec<bool>, Failure> {
    let mut pass = Pass::new(shared, topology, family);
    let partitions: Vec<Partition> = due.iter().map(|due| topology.partition(due.at.position)).collect();
    if !pass.all_are_up(service, &partitions) {
        return Err(Failure::because(
            FailureCode::NotReady,
            "a member is down and may hold an older replica",
        ));
    }
    let agreed = pass.agreed(service, due.clone(), kind).await;
    let agreed: BTreeSet<RowKey> = agreed.into_iter().map(|due| due.at).collect();
    Ok(due.iter().map(|due| agreed.contains(&due.at)).collect())
}

/// Returns the uptime since which a partition has had its current owners. An item's age counts from then at the
/// earliest, because a previous owner may still deliver an old replica.
fn slots_since(shared: &Shared, topology: &Topology, partition: Partition) -> u64 {
    let (ver, now_ms) = (topology.ver(partition), shared.gc.uptime.now_ms());
    let (since_ms, is_news) = shared.gc.progress.slots_since(partition, ver, now_ms);
    if is_news {
        let value = [&ver.0.to_le_bytes()[..], &since_ms.to_le_bytes()].concat();
        // A stopped store reports its failure elsewhere.
        let _ =
            shared.durable.apply_lazily(vec![Write { at: slots_fact(partition), value: Some(value.into()) }]);
    }
    since_ms
}

fn slots_fact(partition: Partition) -> RowKey {
    RowKey { table: facts_table(0), position: partition.first(), key: Bytes::from_static(b"slots since") }
}

/// Loads the persisted times of the last ownership changes, and records changes made since.
async fn take_up_slots(shared: &Shared) {
    let Some(topology) = shared.topology() else { return };
    let partitions: Vec<Partition> = topology.placement().iter().map(|(partition, _)| partition).collect();
    let facts = partitions.iter().copied().map(slots_fact).collect();
    let kept = shared.durable.read(facts).await.unwrap_or_default();
    for (partition, kept) in partitions.iter().zip(kept) {
        let Some(mut kept) = kept else { continue };
        if let (Ok(ver), Ok(since_ms)) = (kept.try_get_u32_le(), kept.try_get_u64_le())
            && shared.gc.uptime.has_seen(since_ms)
        {
            shared.gc.progress.slots_since(*partition, Ver(ver), since_ms);
        }
    }
    for partition in partitions {
        slots_since(shared, &topology, partition);
    }
}

/// Returns the rows that record how many queries each store has taken part in, as far as this node knows.
pub(crate) fn counts_places(shared: &Shared) -> Vec<RowKey> {
    DataDir::in_each_file(&*shared.durable, facts_table(0), b"removal counts")
}

/// Persists the counts: this store's own in every data file, and all of them in the first. Other stores know their own.
pub(crate) fn keep_counts(shared: &Shared, me: StoreId, counts: &Counts) -> Result<Lsn, StoreError> {
    let mut own = Counts::default();
    own.raise(me, counts.of(me));
    let values = iter::once(counts.to_bytes()).chain(iter::repeat(own.to_bytes()));
    let kept = counts_places(shared).into_iter().zip(values);
    shared.durable.apply_lazily(kept.map(|(at, value)| Write { at, value: Some(value) }).collect())
}

/// Applies `change` to the counts. If they changed, returns the log position at which that is durable.
pub(crate) fn count(
    shared: &Shared,
    me: StoreId,
    change: impl FnOnce(&mut Counts),
) -> Result<Option<Lsn>, StoreError> {
    shared.gc.progress.count(change, |counts| keep_counts(shared, me, counts))
}

pub(super) fn put_bytes(body: &mut BytesMut, bytes: &[u8]) {
    body.put_u32_le(u32::try_from(bytes.len()).expect("a part is shorter than a message"));
    body.put_slice(bytes);
}

pub(super) fn take_bytes(body: &mut Bytes) -> Option<Bytes> {
    let bytes = usize::try_from(body.try_get_u32_le().ok()?).ok()?;
    (bytes <= body.len()).then(|| body.split_to(bytes))
}

/// Whether the partition overlaps a lost range, in which case an absent row proves nothing.
pub(super) fn lacks_rows(shared: &Shared, service: usize, partition: Partition) -> bool {
    let overlaps = |gap: &Gap| gap.first <= partition.last() && partition.first() <= gap.last;
    let is_durable = shared.master.services[service].storage == Storage::Durable;
    is_durable && shared.durable.gaps().iter().any(overlaps)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
