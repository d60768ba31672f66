//! Tombstone garbage collection ("settling"): removes tombstones and expired items once nothing can resurrect the data that
//! they replaced (docs/protocols.md §6).
//!
//! An item may go when every owner has held exactly this for a day, and when no member has an older copy or a
//! hint of it. The owner of its first slot asks all members, twice: what was handed from one to another in the
//! first round, or was on its way, is met in the second. Then it tells the owners, and each looks once more
//! before it lets go. So a member that is down holds this up, for all partitions, and is named.
//!
//! A round goes through everything that is due. Nobody remembers what the first one has found but for the items
//! that may not go: the others are those that were due then and are the same now.
//!
//! Linked clusters are asked like members, and let go together with this one ([`PeerClusters`]).
//!
//! History that only older copies needed, such as entries of restarts long ago in a version vector, goes in the
//! same way.

mod answering;

pub(crate) use answering::serve;

use super::{
    horizon,
    pruning::{self, Forgetting},
};
use crate::{
    dispatch::{Counts, Outgoing, Shared},
    membership::DataDir,
    mutant::HealMutant,
    replication::agreeing::{Neighbours, PeerClusters},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{Partition, REPLICAS_MAX},
    store::{
        Gap, Lsn, RowKey, StoreError, Write,
        row::{GONE, Notes},
    },
    topology::Topology,
    vnode::{
        Digest, Storage,
        entries::{DueRow, behind, due_until},
        master::core_message,
        service::{facts_table, items_table},
    },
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

/// How often it is looked for what may go: so many times within the time that it must have been over.
const LOOKS: u32 = 8;
const LOOK_EVERY_MAX: Duration = Duration::from_secs(600);
const LOOK_EVERY_MIN: Duration = Duration::from_secs(1);
/// Items of one partition that are asked about at once.
const ASKED_AT_ONCE: usize = 512;
/// Entries that are read at once.
const ENTRIES_AT_ONCE: usize = 4_096;
/// How long an answer may take.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// How long the longest message that brings an item without a client may be of use: see [`pause`].
const DELIVERY_DEADLINE: Duration = Duration::from_secs(10);
/// The pause where clusters are linked, at least. A copy is on its way from one to the other for 170 seconds at most: it
/// waits for 20 to be asked for, is handed on within 130, and then waits for its deadline of 10 on either side.
const LINKED_PAUSE: Duration = Duration::from_secs(240);
/// Where clusters are linked, items must be older by this part of `reap_after` for each [turn](PeerClusters::turn).
const PART_OF_TURN: u32 = 48;
/// Partitions whose members are asked at once for another cluster.
const PARTITIONS_AT_ONCE: usize = 8;
/// So many items are kept in mind that may not go.
const REFUSED_MAX: usize = 16_384;

/// Request kinds: ask whether items may be removed, or remove them.
pub(crate) const ASK: u8 = 0;
pub(crate) const LET_GO: u8 = 1;
/// Added to these where clusters are linked: those that are asked follow.
const LINKED: u8 = 0x80;
const LINEAGE_BYTES: usize = 16;
/// An answer begins with how often the store has taken part.
const COUNT_BYTES: usize = 8;

/// An item that may go.
#[derive(Debug, Clone)]
pub(crate) struct Due {
    pub(crate) at: RowKey,
    /// How many slots hold it; 0 if another cluster asks, which can't know.
    pub(crate) n: u8,
    /// [`ANY_TOMBSTONE`] if another cluster asks that has one.
    pub(crate) digest: Digest,
    /// Nothing is found of it: it is a tombstone.
    pub(crate) is_gone: bool,
}

/// Tombstones of linked clusters need not be the same: where data goes one way, they never become so. Nothing in them could
/// come back.
pub(crate) const ANY_TOMBSTONE: Digest = Digest(0);

/// Looks for what may go for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>, neighbours: Arc<Neighbours>) {
    let mut forgetting = Forgetting::default();
    let every = (shared.gc.grace_period / LOOKS).clamp(LOOK_EVERY_MIN, LOOK_EVERY_MAX);
    take_up_slots(&shared).await;
    loop {
        shared.env.sleep(every).await;
        let Some(topology) = shared.topology() else { continue };
        let family = || neighbours.to_ask(&shared, &topology, &[]);
        let mut pass = Pass::new(&shared, &topology, family());
        let is_linked = !pass.family.asked().is_empty();
        pass.look().await;
        // Linked clusters are not asked about histories, so these stay.
        if !is_linked && let Err(error) = forgetting.look(&mut pass).await {
            tracing::debug!(%error, "long histories can't be read now; trying again");
        }
        pass.tell();
        shared.gc.progress.set_kept(pass.family.kept());
        if pass.found > 0 {
            let pause = pause(&shared);
            let pause = if is_linked && !pause.is_zero() { pause.max(LINKED_PAUSE) } else { pause };
            shared.env.sleep(pause).await;
            let mut second = Pass { first: Some(First::of(pass)), ..Pass::new(&shared, &topology, family()) };
            second.look().await;
            second.tell();
        }
    }
}

/// How long there is between two rounds of questions. A copy that was on its way in the first is there in the
/// second, or is void: it may have waited for its whole deadline on either side.
pub(super) fn pause(shared: &Shared) -> Duration {
    match shared.mutants.has_heal(HealMutant::AskTwiceAtOnce) {
        true => Duration::ZERO,
        false => shared.requests.deadline_max.max(DELIVERY_DEADLINE) * 2,
    }
}

/// One look at everything that may go.
pub(super) struct Pass<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) topology: &'a Arc<Topology>,
    family: PeerClusters,
    waiting: u64,
    held_up_by: BTreeSet<NodeId>,
    began: Began,
    /// What the round before this one has found; none in the first.
    first: Option<First>,
    /// Items that may go, as far as this round says.
    found: u64,
    /// Those that may not, and partitions that could not be asked about or have too many of these.
    refused: BTreeSet<RowKey>,
    unasked: BTreeSet<(usize, Partition)>,
}

/// When a round began, by the calendar and by the clock that runs only while the node does.
#[derive(Debug, Clone, Copy)]
struct Began {
    unix_ms: u64,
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
            began: Began { unix_ms: shared.env.unix_ms(), uptime_ms: shared.gc.uptime.now_ms() },
            first: None,
            found: 0,
            refused: BTreeSet::new(),
            unasked: BTreeSet::new(),
        }
    }

    async fn look(&mut self) {
        for service in self.shared.master.in_use(self.topology) {
            if self.shared.master.services[service].entries.is_some()
                && let Err(error) = self.service(service).await
            {
                tracing::debug!(%error, "what is over can't be looked for now; trying again");
                let all = self.topology.placement().iter().map(|(partition, _)| (service, partition));
                self.unasked.extend(all);
            }
        }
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
        let (from, upto) = due_until(began.unix_ms.saturating_sub(millis(self.shared.gc.grace_period)));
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

    /// Asks about those that this node speaks for and that may go; in the second round it lets go of them.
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
                if !self.all_are_up(service) {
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

    /// Keeps in mind which of those that were asked about may not go.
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

    /// Whether it is this node that asks the others about items of a partition.
    pub(super) fn speaks_for(&self, partition: Partition) -> bool {
        let slots = self.topology.slots(partition);
        slots.is_stable() && slots.slots.first().is_some_and(|slot| slot.owner == self.topology.me())
    }

    /// Notes who is missing, if anybody is.
    pub(super) fn all_are_up(&mut self, service: usize) -> bool {
        let reach = self.shared.reach(self.shared.master.services[service].code);
        let missing: Vec<NodeId> =
            self.topology.members.keys().copied().filter(|node| !reach.up(*node)).collect();
        // What a former member still has may be older.
        let missing: Vec<NodeId> =
            missing.into_iter().chain(self.topology.formers().iter().copied()).collect();
        self.held_up_by.extend(&missing);
        missing.is_empty() || self.shared.mutants.has_heal(HealMutant::RemoveWhileAway)
    }

    /// Those that this node itself has held for long enough. Rows that do not say since when are written anew,
    /// and do then.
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
        let found = self.shared.store(of.storage).read(rows.iter().map(at).collect()).await?;
        let now_ms = self.shared.gc.uptime.now_ms();
        let slots_ms = slots_since(self.shared, self.topology, partition);
        // What is to go in the second round was the same, and old enough, when the first one began.
        let until_ms = self.first.as_ref().map_or(now_ms, |first| first.began.uptime_ms);
        let reap_after = self.shared.gc.grace_period;
        let age = reap_after + reap_after / PART_OF_TURN * self.family.turn(self.topology.lineage);
        let mut due = Vec::new();
        for (row, found) in rows.iter().zip(found) {
            let notes = found.as_deref().map(Notes::of).unwrap_or_default();
            let since_ms = notes.held_since_ms().filter(|since| self.shared.gc.uptime.has_seen(*since));
            if let (Some(digest), Some(since_ms)) = (notes.digest, since_ms) {
                let held_ms = until_ms.saturating_sub(since_ms.max(slots_ms));
                let is_due = held_ms >= millis(age);
                let is_gone = notes.since_ms.is_some_and(|since| since & GONE != 0);
                due.extend(is_due.then(|| Due { at: at(row), n: row.n, digest: Digest(digest), is_gone }));
            } else if found.is_some() {
                let deadline = self.shared.env.now() + DEADLINE;
                self.shared.master.sum(service, partition, at(row), deadline, ReplyTo::new(drop));
            }
        }
        Ok(due)
    }

    /// The owners of a partition, and whoever may have something older than they.
    pub(super) fn asked_about(&self, partition: Partition) -> (Vec<NodeId>, Vec<NodeId>) {
        let owners = self.topology.slots(partition).owners(REPLICAS_MAX).map(|owner| owner.node);
        let owners: Vec<NodeId> = owners.collect::<BTreeSet<_>>().into_iter().collect();
        let members = match self.shared.mutants.has_heal(HealMutant::AskOwnersOnly) {
            true => owners.clone(),
            false => self.topology.members.keys().copied().collect(),
        };
        (owners, members)
    }

    /// Those of these items to which everybody says yes, in this cluster and in those that are linked to it.
    async fn agreed(&self, service: usize, mut due: Vec<Due>, kind: u8) -> Vec<Due> {
        // Whoever asks lets go last: if somebody can't be reached, there is still something to ask about.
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

    /// Those to which all nodes of this cluster say yes that have a say in it.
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

    /// Puts so many questions to nodes. Gives to which of them all say yes.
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
        put_bytes(&mut body, &self.shared.gc.progress.counts_to_tell(self.topology.me().store).to_bytes());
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
        let silence = self.shared.mutants.has_heal(HealMutant::RemoveWhileAway);
        let yes = |place: usize| {
            let says_yes = |said: &Bytes| said.get(COUNT_BYTES + place) == Some(&1);
            answers.iter().all(|answer| answer.as_ref().map_or(silence, says_yes))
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

/// Says for another cluster of each item whether it may go as far as this one is concerned and those that it is to ask;
/// or lets go of it.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    family: PeerClusters,
    service: usize,
    kind: u8,
    due: Vec<Due>,
) -> Result<Vec<bool>, Failure> {
    let mut pass = Pass::new(shared, topology, family);
    if !pass.all_are_up(service) {
        return Err(Failure::because(
            FailureCode::NotReady,
            "a member is down, and may have something older",
        ));
    }
    let agreed = pass.agreed(service, due.clone(), kind).await;
    let agreed: BTreeSet<RowKey> = agreed.into_iter().map(|due| due.at).collect();
    Ok(due.iter().map(|due| agreed.contains(&due.at)).collect())
}

/// Since when a partition's slots have been whose they are, on the clock that runs only while the node does. An
/// owner that was there before may still bring an old copy, so nothing has been held for longer than that.
fn slots_since(shared: &Shared, topology: &Topology, partition: Partition) -> u64 {
    let (ver, now_ms) = (topology.ver(partition), shared.gc.uptime.now_ms());
    let (since_ms, is_news) = shared.gc.progress.slots_since(partition, ver, now_ms);
    if is_news {
        let value = [&ver.0.to_le_bytes()[..], &since_ms.to_le_bytes()].concat();
        // A store that has stopped says so elsewhere.
        let _ =
            shared.durable.apply_lazily(vec![Write { at: slots_fact(partition), value: Some(value.into()) }]);
    }
    since_ms
}

fn slots_fact(partition: Partition) -> RowKey {
    RowKey { table: facts_table(0), position: partition.first(), key: Bytes::from_static(b"slots since") }
}

/// Takes up what was noted of that before this start, and notes what has changed since.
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

/// Where it stands how often each store has taken part, as far as this node has heard.
pub(crate) fn counts_places(shared: &Shared) -> Vec<RowKey> {
    DataDir::in_each_file(&*shared.durable, facts_table(0), b"removal counts")
}

/// Each file has what the store itself has said, and the first one all. Of the others, these know as much.
pub(crate) fn keep_counts(shared: &Shared, me: StoreId, counts: &Counts) -> Result<Lsn, StoreError> {
    let mut own = Counts::default();
    own.raise(me, counts.of(me));
    let values = iter::once(counts.to_bytes()).chain(iter::repeat(own.to_bytes()));
    let kept = counts_places(shared).into_iter().zip(values);
    shared.durable.apply_lazily(kept.map(|(at, value)| Write { at, value: Some(value) }).collect())
}

/// Changes the counts, as this store; gives the batch with which that becomes durable, if it is news.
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

/// Whether this node's store may have lost rows of a partition, so that it can't say what it has not.
pub(super) fn lacks_rows(shared: &Shared, service: usize, partition: Partition) -> bool {
    let overlaps = |gap: &Gap| gap.first <= partition.last() && partition.first() <= gap.last;
    let is_durable = shared.master.services[service].storage == Storage::Durable;
    is_durable && shared.durable.gaps().iter().any(overlaps)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
