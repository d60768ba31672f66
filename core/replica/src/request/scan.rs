//! Scans: coverage queries that evaluate a message on every item of a service, by partition and in pages.
//!
//! A scan covers the items of one replication factor N, which only the owners of a partition's first N slots are sure
//! to hold. One up-to-date owner answers for each partition. If it fails, a member is down or hints are pending, all
//! owners that are up answer. Their rows are merged in ring order, and a quorum read resolves any disagreement. An
//! owner with a lost range contributes its remaining rows alongside a complete owner.
//!
//! A [`ScanPlan`] may have several replication factors. Each gets its own cover. An owner is read once for all covers
//! that include it, and counts only for their rows.
//!
//! After a ring split, the scan of a partition resumes by position and continues through the partition's children.
//!
//! Pages stream with back-pressure. Anything that can't be read, even one row, is an error in the stream and never a
//! silent omission. The error for a row that is corrupt or too large to send names its key, and the other rows of its
//! partition follow.

pub mod changes;
mod page;
pub(super) mod plan;
mod quorum_read;
pub mod stored;

pub use page::serve;

use super::{
    cover::{Cover, Covers, MajorityCovers, PASSING_MAX, PATIENCE, REPLAN_BACKOFF, RingChecks, Unfit},
    loss::is_of_a_lost_node,
    options::RequestError,
};
use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode},
    ring::{Bits, Partition},
    topology::Topology,
    vnode::{fence::newer_ver, master::core_message},
};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use page::parse;
use parking_lot::Mutex;
use plan::ScanPlan;
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, Position, Ver},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::mpsc;

/// The limits of one page: rows examined, and bytes.
const PAGE_ROWS_MAX: usize = 1_024;
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The number of partitions scanned concurrently, and of pages buffered for the reader.
const PARTITIONS_AT_ONCE: usize = 4;
const PAGES_AHEAD: usize = 4;
/// How long one page may take.
const PAGE_DEADLINE: Duration = Duration::from_secs(10);

/// The number of concurrent quorum reads for rows on which owners disagree.
const READ_AT_ONCE: usize = 32;

/// A result row: its key and the encoded reply.
pub(crate) type RawRow = (Bytes, Bytes);

/// Rows, or the reason why some are missing.
type RawPage = Result<Vec<RawRow>, RequestError>;

/// The progress of a scan in a partition: the last row examined.
type Cursor = Option<(Position, Bytes)>;

/// A partition, with the topology whose version fences its pages.
type Located<'a> = (&'a Topology, Partition);

/// The retry state of one partition.
struct Tried {
    /// The replication factors that have not been given up.
    n_vals: BTreeSet<u8>,
    /// The lowest of those that the last failure has affected.
    failed_n: Option<u8>,
    /// The last attempt has failed because too few owners are up.
    lacks_owners: bool,
    unfit: Unfit,
    /// The timeout for one owner while another could answer instead.
    patience: Duration,
    /// The last error of an owner's store. It is reported if the other owners are too few.
    store_failure: Option<Failure>,
}

impl Tried {
    /// Records an owner's failure, so that the next attempt does without that owner if the others suffice.
    fn note(&mut self, owner: NodeId, partition: Partition, failure: &Failure, is_replaceable: bool) {
        if failure.code == FailureCode::StoreFailed {
            self.store_failure = Some(failure.clone());
        }

        let is_impaired = matches!(failure.code, FailureCode::StoreFailed | FailureCode::Expired);
        if is_impaired || is_replaceable && newer_ver(failure).is_none() {
            self.unfit.insert((owner, partition.index()));
        } else {
            // The remaining owners may not suffice, so the next attempt considers all of them again.
            self.unfit.clear();
        }
    }
}

/// How a walk ended.
enum Walked {
    ToTheEnd,
    ReaderGone,
}

/// A row from one owner. `reply` is `None` if the owner can't read it.
struct ScannedRow {
    at: (Position, Bytes),
    reply: Option<Bytes>,
}

struct Page {
    rows: Vec<ScannedRow>,
    reached: (Position, Bytes),
    end: bool,
}

/// The rows of one owner, page by page.
struct OwnerWalk {
    node: NodeId,
    /// The replication factors for which the owner answers, each with its slots.
    slots: BTreeMap<u8, u16>,
    /// The timeout for a page.
    patience: Duration,
    /// Whether a retry should do without this owner after any failure.
    is_replaceable: bool,
    rows: VecDeque<ScannedRow>,
    reached: Cursor,
    end: bool,
    /// The owner has a lost range in the partition, and returns only its remaining rows.
    partial: bool,
}

impl OwnerWalk {
    fn new(node: NodeId, reached: Cursor) -> Self {
        Self {
            node,
            slots: BTreeMap::new(),
            patience: PATIENCE,
            is_replaceable: false,
            rows: VecDeque::new(),
            reached,
            end: false,
            partial: false,
        }
    }
}

/// Starts a scan, and returns the channel of its pages. A partition that can't be read yields an error.
pub(crate) fn start(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    (service, n): (usize, u8),
    message: u16,
    query: Bytes,
) -> mpsc::Receiver<RawPage> {
    let plan = ScanPlan::new([n].into(), move |_| Some(n));
    Scan::new(shared, topology, service, plan, message, query).spawn(message == stored::MESSAGE)
}

/// The error for a channel that has closed before the end marker.
fn aborted() -> RequestError {
    RequestError::NotServing("its scan was aborted: see the node's log".into())
}

struct Scan {
    shared: Arc<Shared>,
    topology: Mutex<Arc<Topology>>,
    /// The last node that refused a page for a stale partition version.
    ahead: Mutex<Option<NodeId>>,
    service: usize,
    plan: ScanPlan,
    message: u16,
    query: Bytes,
    ring: RingChecks,
    /// The replication factors for which the reader knows that the scan is incomplete.
    incomplete: Mutex<BTreeSet<u8>>,
}

impl Scan {
    fn new(
        shared: &Arc<Shared>,
        topology: &Arc<Topology>,
        service: usize,
        plan: ScanPlan,
        message: u16,
        query: Bytes,
    ) -> Self {
        let topology = Mutex::new(topology.clone());
        Self {
            shared: shared.clone(),
            topology,
            ahead: Mutex::default(),
            service,
            plan,
            message,
            query,
            ring: RingChecks::default(),
            incomplete: Mutex::default(),
        }
    }

    /// Runs the scan in a task. With `marks_end`, an empty page follows the last.
    fn spawn(self, marks_end: bool) -> mpsc::Receiver<RawPage> {
        let (sender, pages) = mpsc::channel(PAGES_AHEAD);
        let env = self.shared.env.clone();
        env.spawn("scan", async move {
            let ranges: Vec<Partition> = match self.plan.range {
                Some(range) => vec![range],
                None if self.plan.changes.is_some() => {
                    (0..ScanPlan::RANGES).filter_map(|index| Partition::at(index, Bits::SMALLEST)).collect()
                }
                None => self.topology().placement().iter().map(|(at, _)| at).collect(),
            };
            stream::iter(ranges)
                .for_each_concurrent(PARTITIONS_AT_ONCE, |range| self.range(range, sender.clone()))
                .await;

            if marks_end {
                // No other page is empty. A closed channel could also mean that this task has panicked or was aborted.
                let _ = sender.send(Ok(Vec::new())).await;
            }
        });
        pages
    }

    fn first_cursor(&self) -> Cursor {
        let position = self.shared.master.services[self.service].position;
        self.plan.after.clone().map(|key| (position(&key), key))
    }

    /// Scans the positions of a partition of the current ring, or of a smaller one.
    async fn range(&self, range: Partition, sender: mpsc::Sender<RawPage>) {
        if let Some(filter) = &self.plan.changes {
            return self.changes(range, filter, sender).await;
        }

        let mut after = self.first_cursor();
        let mut next = Some(range.first());
        while let Some(first) = next.filter(|first| *first <= range.last() && !sender.is_closed()) {
            match self.partition(first, after.take(), &sender).await {
                // After a split, the scanned partition is only one child of the range, and the others follow.
                Ok(scanned) => next = scanned.end(),
                Err(error) => return drop(sender.send(Err(error)).await),
            }
        }
    }

    /// Scans from `given`, or else from `first`, to the end of a partition, and returns that partition. After a split it is
    /// the child with the last returned row.
    async fn partition(
        &self,
        first: Position,
        mut given: Cursor,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<Partition, RequestError> {
        let env = &self.shared.env;
        let mut tried = Tried {
            n_vals: self.plan.n_vals.clone(),
            failed_n: None,
            lacks_owners: false,
            unfit: Unfit::new(),
            patience: PATIENCE,
            store_failure: None,
        };
        let (mut reached, mut passes_by) = (None, env.now() + PASSING_MAX);
        let mut backoff = REPLAN_BACKOFF;
        // Each retry resumes after the last row returned.
        loop {
            let topology = self.topology();
            let partition = topology.partition(given.as_ref().map_or(first, |(position, _)| *position));
            let Err(failure) = self.answer((&topology, partition), &mut tried, &mut given, sender).await
            else {
                return Ok(partition);
            };
            if reached != given {
                (reached, passes_by) = (given.clone(), env.now() + PASSING_MAX);
            }
            if failure.code == FailureCode::Expired && tried.patience < PAGE_DEADLINE {
                // The slow owner may be the only complete one, so allow more time.
                tried.patience = PAGE_DEADLINE.min(tried.patience * 2);
                passes_by = passes_by.max(env.now() + PASSING_MAX);
            }
            let goes_on = match newer_ver(&failure) {
                // Ownership has changed.
                Some(ver) => {
                    self.follow(partition, ver).await
                        && (!Arc::ptr_eq(&self.topology(), &topology) || env.now() < passes_by)
                }
                None if std::mem::take(&mut tried.lacks_owners) => {
                    !self.is_outage_lasting() && env.now() < passes_by
                }
                None => may_pass(&failure) && env.now() < passes_by,
            };
            if !goes_on {
                let Some(n) = tried.failed_n.take().filter(|n| (self.plan.may_omit)(*n)) else {
                    return Err(RequestError::Uncovered { partition: partition.index(), failure });
                };
                tried.n_vals.remove(&n);
                passes_by = env.now() + PASSING_MAX;
            }
            env.sleep(backoff.next_pause()).await;
        }
    }

    /// Whether members are down, and none of them is worth waiting for.
    fn is_outage_lasting(&self) -> bool {
        let peers = self.shared.peers();
        let mut down = peers.values().filter(|peer| peer.down_since.is_some()).peekable();
        down.peek().is_some() && down.all(|peer| peer.is_gone(PASSING_MAX, self.shared.env.now()))
    }

    /// Waits for a newer topology, and returns whether it has arrived.
    async fn follow(&self, partition: Partition, ver: Ver) -> bool {
        let until = self.shared.env.now() + PAGE_DEADLINE;
        let ahead = self.ahead.lock().unwrap_or(self.shared.me);
        self.shared.newer(partition, ver, ahead, until).await.is_some()
    }

    async fn answer(
        &self,
        (topology, partition): Located<'_>,
        tried: &mut Tried,
        given: &mut Cursor,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<Walked, Failure> {
        let mut walks: Vec<OwnerWalk> = Vec::new();
        for n in tried.n_vals.clone() {
            let Cover { owners, one_is_enough } = self.cover((topology, partition), n, tried, sender).await?;
            let patience = if owners.len() > 1 { tried.patience } else { PAGE_DEADLINE };
            // One owner would not reveal the stored rows that have fewer replicas.
            let asked = if one_is_enough && self.message != stored::MESSAGE { &owners[..1] } else { &owners };

            for &(node, slots) in asked {
                let index = walks.iter().position(|walk| walk.node == node).unwrap_or_else(|| {
                    walks.push(OwnerWalk::new(node, given.clone()));
                    walks.len() - 1
                });
                let walk = &mut walks[index];
                walk.slots.insert(n, slots);
                walk.patience = walk.patience.max(patience);
                walk.is_replaceable |= asked.len() == 1 || self.is_of_registers();
            }
        }

        self.walk((topology, partition), walks, tried, given, sender).await
    }

    async fn cover(
        &self,
        (topology, partition): Located<'_>,
        n: u8,
        tried: &mut Tried,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<Cover, Failure> {
        let of = (self.service, n);
        let cover = if self.is_of_registers() {
            MajorityCovers::look(&self.shared, topology, of, &[partition], &tried.unfit).await.of(partition)
        } else {
            let covers = Covers::look(&self.shared, topology, of, &[partition], &tried.unfit).await;
            let cover = covers.of(partition);
            if cover.is_ok() {
                self.report_uncovered(covers.uncovered_partition(&self.ring), n, sender).await;
            }
            cover
        };

        cover.map_err(|why| {
            tried.unfit.clear();
            tried.failed_n = Some(n);
            tried.lacks_owners = why.code == FailureCode::NotServing;
            tried.store_failure.take().unwrap_or(why)
        })
    }

    /// Tells the reader once of a partition with too few owners. That partition may be covered by the time of its own turn,
    /// but the rows that are read now may lack the writes of the nodes that are down.
    async fn report_uncovered(
        &self,
        found: Option<(Partition, Failure)>,
        n: u8,
        sender: &mpsc::Sender<RawPage>,
    ) {
        let Some((partition, failure)) = found else { return };
        let is_new = self.incomplete.lock().insert(n);

        if is_new && !(self.plan.may_omit)(n) {
            let _ = sender.send(Err(RequestError::Uncovered { partition: partition.index(), failure })).await;
        }
    }

    fn is_of_registers(&self) -> bool {
        self.shared.master.services[self.service].holds_registers()
    }

    /// Returns the node's current topology, unless a resolved fork has made the ring smaller: its partitions would overlap
    /// the ranges that are done.
    fn topology(&self) -> Arc<Topology> {
        let mut known = self.topology.lock();
        if let Some(now) = self.shared.topology().filter(|now| now.placement().bits >= known.placement().bits)
        {
            *known = now;
        }
        known.clone()
    }

    /// Merges the rows of the owners, starting after `given`. Fails if any owner fails, since it may hold rows that the
    /// others lack.
    async fn walk(
        &self,
        partition: Located<'_>,
        mut walks: Vec<OwnerWalk>,
        tried: &mut Tried,
        given: &mut Cursor,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<Walked, Failure> {
        loop {
            if sender.is_closed() {
                return Ok(Walked::ReaderGone);
            }
            for index in 0..walks.len() {
                while walks[index].rows.is_empty() && !walks[index].end {
                    let page = self.next_page(partition, &mut walks, index).await;
                    page.inspect_err(|failure| {
                        let walk = &walks[index];
                        tried.failed_n = walk.slots.keys().next().copied();
                        tried.note(walk.node, partition.1, failure, walk.is_replaceable);
                    })?;
                }
            }
            let (rows, last) = merge(&mut walks, &*self.plan.n_of);
            if last.is_none() {
                return Ok(Walked::ToTheEnd);
            }

            for page in self.resolve(partition.1, rows, tried).await? {
                if sender.send(page).await.is_err() {
                    return Ok(Walked::ReaderGone);
                }
            }
            *given = last;
        }
    }

    /// Resolves the rows without an agreed reply by quorum reads. Returns the results in order, with an error in place of
    /// each corrupt row.
    async fn resolve(
        &self,
        partition: Partition,
        rows: Vec<MergedRow>,
        tried: &mut Tried,
    ) -> Result<Vec<RawPage>, Failure> {
        let replies =
            stream::iter(rows).map(async |MergedRow { at: (position, key), n, reply, disputed }| {
                let reply = match reply {
                    None if self.message == stored::MESSAGE => {
                        self.reconcile(position, &key, n, disputed).await.map(Some)
                    }
                    Some(reply) => Ok(Some(reply)),
                    None => self.read(position, &key, n).await,
                };
                match reply {
                    Err(failure) if failure.code != FailureCode::Corrupt => Err((n, failure)),
                    reply => Ok((key, reply)),
                }
            });
        let replies: Vec<_> =
            replies.buffered(READ_AT_ONCE).try_collect().await.map_err(|(n, failure)| {
                tried.failed_n = Some(n);
                failure
            })?;

        let mut pages: Vec<RawPage> = Vec::new();
        for (key, reply) in replies {
            match (reply, pages.last_mut()) {
                (Ok(None), _) => {}
                (Ok(Some(reply)), Some(Ok(page))) => page.push((key, reply)),
                (Ok(Some(reply)), _) => pages.push(Ok(vec![(key, reply)])),
                (Err(_), _) => pages.push(Err(RequestError::corrupt_row(partition.index(), &key))),
            }
        }
        Ok(pages)
    }

    /// Fetches an owner's next page. An owner with a lost range may return partial results while another is complete.
    async fn next_page(
        &self,
        partition: Located<'_>,
        walks: &mut [OwnerWalk],
        index: usize,
    ) -> Result<(), Failure> {
        let started = self.shared.env.now();
        let mut page = self.page(partition, &walks[index]).await;
        let lacks = matches!(&page, Err(failure) if failure.code == FailureCode::NotReady);
        if lacks
            && !self.is_of_registers()
            && !walks[index].partial
            && walks[index].slots.keys().all(|n| can_do_without(walks, index, *n))
        {
            walks[index].partial = true;
            page = self.page(partition, &walks[index]).await;
        }
        let took = self.shared.env.now() - started;
        self.shared.metrics.services[self.service].scan.finished(page.is_ok(), took);
        let (Page { rows, reached, end }, walk) = (page?, &mut walks[index]);
        walk.rows.extend(rows);
        walk.reached = Some(reached);
        walk.end = end;
        Ok(())
    }

    async fn page(&self, (topology, partition): Located<'_>, walk: &OwnerWalk) -> Result<Page, Failure> {
        let &OwnerWalk { node, patience, partial, .. } = walk;
        let mut body = BytesMut::with_capacity(9 + self.query.len());
        let after = walk.reached.as_ref();
        body.put_u8(u8::from(after.is_some()));
        body.put_u64_le(after.map_or(0, |(position, _)| position.0));
        body.put_u16_le(self.message);
        body.put_slice(&self.query);
        let head = Head {
            flags: if partial { flags::PARTIAL } else { 0 },
            slots: walk.slots.values().fold(0, |all, slots| all | slots),
            ver: topology.ver(partition),
            position: partition.first(),
            ..self.shared.head(self.service, core_message::SCAN)
        };
        let key = after.map_or_else(Bytes::new, |(_, key)| key.clone());
        if node == self.shared.me {
            return parse(serve(&self.shared, topology, self.service, &head, key, body.freeze()).await?);
        }
        let deadline = self.shared.env.now() + patience;
        let outgoing = Outgoing { head, key, body: body.freeze(), deadline };
        let outcome = self.shared.ask(node, self.service, outgoing).await;
        if outcome.as_ref().err().and_then(newer_ver).is_some() {
            *self.ahead.lock() = Some(node);
        }
        parse(outcome?)
    }
}

/// Returns whether the other owners cover one owner's lost range: all owners are asked, or a majority is complete.
/// Otherwise an owner that was absent may lack writes that only this owner and one that is down had.
fn can_do_without(walks: &[OwnerWalk], index: usize, n: u8) -> bool {
    let slots = |of: &dyn Fn(usize, &OwnerWalk) -> bool| {
        let asked = walks.iter().enumerate().filter(|(number, walk)| of(*number, walk));
        asked.filter_map(|(_, walk)| walk.slots.get(&n)).fold(0_u16, |all, slots| all | slots).count_ones()
    };
    let (all, n) = (slots(&|_, _| true), u32::from(n));
    let whole = slots(&|number, walk| number != index && !walk.partial);
    whole > n / 2 || (whole > 0 && all >= n)
}

/// Returns whether a retry, perhaps with other owners, may overcome a failure.
fn may_pass(failure: &Failure) -> bool {
    is_of_a_lost_node(failure)
        || matches!(failure.code, FailureCode::NotReady | FailureCode::Expired | FailureCode::StoreFailed)
}

/// A row that at least one owner has returned.
#[derive(Debug, PartialEq, Eq)]
struct MergedRow {
    at: (Position, Bytes),
    /// The replication factor with which the row is read.
    n: u8,
    /// `None` if the owners disagree, one can't read the row, or a complete owner lacks it.
    reply: Option<Bytes>,
    /// Without an agreed reply, those of the owners that have the row.
    disputed: Vec<Option<Bytes>>,
}

/// Merges the rows that the buffered pages cover, each from the owners that answer for its replication factor. Also returns
/// the last row examined.
fn merge(walks: &mut [OwnerWalk], n_of: &dyn Fn(&[u8]) -> Option<u8>) -> (Vec<MergedRow>, Cursor) {
    let mut merged = Vec::new();
    let mut last = None;
    while walks.iter().all(|walk| walk.end || !walk.rows.is_empty()) {
        let Some(at) = walks.iter().filter_map(|walk| walk.rows.front()).map(|row| &row.at).min().cloned()
        else {
            break;
        };
        let n = n_of(&at.1);
        last = Some(at.clone());

        let mut replies = Vec::with_capacity(walks.len());
        let mut all_agree = true;
        for walk in walks.iter_mut() {
            let has_row = walk.rows.front().is_some_and(|row| row.at == at);
            let row = if has_row { walk.rows.pop_front() } else { None };
            if n.is_some_and(|n| walk.slots.contains_key(&n)) {
                all_agree &= has_row || walk.partial;
                replies.extend(row.map(|row| row.reply));
            }
        }
        let Some(n) = n.filter(|_| !replies.is_empty()) else { continue };

        all_agree &= replies.windows(2).all(|two| two[0] == two[1]);
        let reply = replies.last().cloned().flatten().filter(|_| all_agree);
        let disputed = if reply.is_some() { Vec::new() } else { replies };
        merged.push(MergedRow { at, n, reply, disputed });
    }
    (merged, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An owner's rows: position and key, reply or unreadable.
    fn walk(end: bool, rows: &[(u64, &'static str, Option<&'static str>)]) -> OwnerWalk {
        let row = |&(position, key, reply): &(u64, &'static str, Option<&'static str>)| ScannedRow {
            at: (Position(position), Bytes::from_static(key.as_bytes())),
            reply: reply.map(|reply| Bytes::from_static(reply.as_bytes())),
        };
        OwnerWalk {
            slots: [(3, 1)].into(),
            rows: rows.iter().map(row).collect(),
            end,
            ..OwnerWalk::new(NodeId(0), None)
        }
    }

    fn merge(walks: &mut [OwnerWalk]) -> Vec<MergedRow> {
        super::merge(walks, &|_| Some(3)).0
    }

    /// An owner with random covers and rows. A row's replication factor is the length of its key.
    fn random_owner(seed: u64) -> OwnerWalk {
        let mut rng = crate::env::Rng::from_seed(seed);
        let row = |(position, key)| match rng.below(6) {
            0 => None,
            1 => Some((position, key, None)),
            2 => Some((position, key, Some("old"))),
            _ => Some((position, key, Some("new"))),
        };
        let rows: Vec<_> =
            (0..20).zip(["a", "bb", "ccc", "dddd"].into_iter().cycle()).filter_map(row).collect();

        let slots = (1..=3).filter(|_| rng.below(3) > 0).map(|n| (n, 1)).collect();
        OwnerWalk { slots, partial: rng.below(4) == 0, ..walk(true, &rows) }
    }

    #[test]
    fn one_pass_has_the_rows_of_separate_passes_for_each_replication_factor() {
        for seed in 0..500 {
            let owners = || (0..3).map(|owner| random_owner(3 * seed + owner));
            let mut separate = Vec::new();
            for n in 1..=3 {
                let mut cover: Vec<_> = owners().filter(|walk| walk.slots.contains_key(&n)).collect();
                let (rows, _) = super::merge(&mut cover, &|_| Some(n));
                separate.extend(rows.into_iter().filter(|row| row.at.1.len() == usize::from(n)));
            }
            separate.sort_by_key(|row| row.at.0);

            let (joint, _) =
                super::merge(&mut owners().collect::<Vec<_>>(), &|key| key.len().try_into().ok());
            assert_eq!(joint, separate, "seed {seed}");
        }
    }

    #[test]
    fn an_owner_that_has_lost_rows_is_done_without_if_the_others_are_sure_to_have_them() {
        let owner = |slots, partial| OwnerWalk { slots: [(3, slots)].into(), partial, ..walk(true, &[]) };
        let goes = |walks: &[OwnerWalk]| can_do_without(walks, 0, 3);
        let lost = || owner(1, false);
        assert!(goes(&[lost(), owner(2, false), owner(4, false)]));
        assert!(goes(&[lost(), owner(2, false), owner(4, true)]), "all have been asked");
        assert!(!goes(&[lost(), owner(2, false)]), "the third may have had it, too");
        assert!(!goes(&[lost(), owner(2, true), owner(4, true)]) && !goes(&[lost()]));
    }

    fn texts(rows: &[MergedRow]) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let row = |MergedRow { at, reply, .. }: &MergedRow| {
            format!("{}={}", text(&at.1), reply.as_ref().map_or("?".into(), text))
        };
        rows.iter().map(row).collect()
    }

    #[test]
    fn rows_of_several_owners_come_once_in_ring_order_and_are_read_where_these_disagree() {
        let mut walks = [
            walk(true, &[(1, "b", Some("one")), (2, "z", Some("2")), (3, "a", Some("3"))]),
            walk(true, &[(1, "a", Some("1")), (1, "b", Some("other")), (2, "z", Some("2"))]),
        ];
        let rows = merge(&mut walks);
        assert_eq!(texts(&rows), ["a=?", "b=?", "z=2", "a=?"]);
        assert!(merge(&mut walks).is_empty(), "that was the end");
    }

    #[test]
    fn an_owner_that_has_lost_rows_says_nothing_by_not_having_one() {
        let mut walks =
            [walk(true, &[(1, "a", Some("1")), (2, "a", Some("2"))]), walk(true, &[(2, "a", Some("old"))])];
        walks[1].partial = true;
        assert_eq!(texts(&merge(&mut walks)), ["a=1", "a=?"]);
    }

    #[test]
    fn nothing_is_given_past_what_every_owner_has_shown() {
        let mut walks = [walk(false, &[(1, "a", Some("1"))]), walk(false, &[(5, "a", Some("5"))])];
        let rows = merge(&mut walks);
        assert_eq!(texts(&rows), ["a=?"], "the first owner may have more before the fifth");
    }

    #[test]
    fn unreadable_rows_are_left_to_quorum_reads_and_do_not_end_the_merge() {
        let damaged = &[(1, "a", None), (2, "a", Some("2")), (3, "a", None), (4, "a", Some("4"))];
        let mut walks = [walk(true, damaged), walk(true, &[(1, "a", Some("1")), (2, "a", Some("2"))])];
        let rows = merge(&mut walks);
        assert_eq!(texts(&rows), ["a=?", "a=2", "a=?", "a=?"]);
    }
}
