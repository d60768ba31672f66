//! The coordinator's side of a stage's scan, which reads all items with a key prefix in storage order.
//!
//! A scan only uses owners that have every acknowledged write. It gives up on any other range, whose keys the caller then
//! lists and sends through a pipe. A cursor moves only when its outputs are returned, so at all times each key is either
//! answered or [`Unscanned`].

use super::{
    StageHandle,
    owner::Fence,
    page::{BATCH_DEADLINE, Route, replication_factor},
    range::{self, Cursor, RangeAnswer, RangeRequest},
};
use crate::{
    env::BoxFuture,
    reply::{Failure, FailureCode},
    request::{
        RequestError, ask,
        cover::{Covers, Unfit},
        decode,
    },
    store::Total,
    topology::Topology,
    vnode::{Vnode, master::core_message, schema::former, service::items_table},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_proto::{
    Message, Msg, Wire as _,
    id::{NodeId, Position},
};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    marker::PhantomData,
    sync::Arc,
    time::Duration,
};

/// The bounds on concurrent requests, of which there are two for each member.
const REQUESTS_MIN: usize = 4;
const REQUESTS_MAX: usize = 32;
/// The attempts for one slice. Writes in flight can disqualify all owners for a moment.
const ATTEMPTS_MAX: usize = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The scan ends after giving up on this many ranges in a row, as it does while a member is down.
const FAILURES_MAX: usize = 4;
/// With fewer items for each partition, a request per partition costs more than the lookups.
const PARTITION_ITEMS_MIN: u64 = 16;
/// Up to this mean size, most values are inline in sorted runs.
const INLINE_BYTES_MAX: u64 = 1 << 10;
/// The number of rows that a scan reads for the cost of one lookup, if values are inline and if they are in the log.
const INLINE_ROWS_PER_LOOKUP: u64 = 20;
const LOGGED_ROWS_PER_LOOKUP: u64 = 2;

impl<V: Vnode, S: Message> StageHandle<V, S> {
    /// Estimates from this node's rows whether a [scan](Self::scan) costs less than a lookup of each key with `prefix`.
    /// The prefix must be one that [`Service::totals`](crate::request::Service::totals) can count.
    pub async fn is_scan_cheaper(&self, prefix: &Bytes) -> bool {
        let shared = &self.service.shared;
        let of = &shared.master.services[self.service.index];
        let store = shared.store(of.storage);
        let total = |prefix: Bytes| async move {
            let classes = store.totals(items_table(of.code), vec![prefix]).await.ok()??.pop()?;
            Some(classes.into_values().fold(Total::default(), Total::plus))
        };

        let Some(topology) = shared.topology() else { return false };
        let partitions = topology.placement().iter().count() as u64;
        let wanted = total(prefix.clone()).await.unwrap_or_default();
        if wanted.items < partitions * PARTITION_ITEMS_MIN {
            return false;
        }

        let Some(all) = total(Bytes::new()).await else { return false };
        let runs = store.run_stats();
        is_large_share(wanted, all, runs.run_files > 0 && runs.btree_files == 0)
    }

    /// Runs the stage on the items whose keys start with `prefix`, in no particular order. `n` is their replication
    /// factor, or a lower one. The inputs have no data, and the outputs are [combined](crate::pipe::Stage::combine).
    ///
    /// **The scan may leave items out:** see [`StageScan::into_unscanned`].
    pub fn scan(&self, prefix: Bytes, n: u8, stage: &S) -> StageScan<S> {
        let topology = self.service.shared.topology();
        let Some(topology) = topology else { return self.scan_after(None, prefix, n, stage) };

        let ranges = topology.placement().iter().map(|(at, _)| (at.last(), Cursor::before(at.first())));
        let requests_max = (2 * topology.members.len()).clamp(REQUESTS_MIN, REQUESTS_MAX);
        StageScan { requests_max, ..self.scan_ranges(ranges.collect(), prefix, n, stage) }
    }

    /// As [`Self::scan`], but one owner at a time, in the order of position and then key. Any node can resume it
    /// `after` a key.
    pub fn scan_after(&self, after: Option<&[u8]>, prefix: Bytes, n: u8, stage: &S) -> StageScan<S> {
        let from = after.map_or(Cursor::before(Position(0)), |key| Cursor::behind(V::position(key), key));
        self.scan_ranges([(Position(u64::MAX), from)].into(), prefix, n, stage)
    }

    fn scan_ranges(
        &self,
        ranges: BTreeMap<Position, Cursor>,
        prefix: Bytes,
        n: u8,
        stage: &S,
    ) -> StageScan<S> {
        let range = |last: &Position| ScanRange { last: *last, unfit: Unfit::new() };
        StageScan {
            query: Arc::new(ScanQuery { route: self.route(stage, true), prefix, n }),
            waiting: ranges.keys().map(range).collect(),
            unscanned: Unscanned { ranges, position: V::position },
            requests: FuturesUnordered::new(),
            requests_max: 1,
            failures: 0,
            of: PhantomData,
        }
    }
}

/// Whether reading `all` rows in storage order costs less than looking the `wanted` ones up.
fn is_large_share(wanted: Total, all: Total, has_runs: bool) -> bool {
    let is_inline = has_runs && all.bytes / all.items.max(1) <= INLINE_BYTES_MAX;
    let factor = if is_inline { INLINE_ROWS_PER_LOOKUP } else { LOGGED_ROWS_PER_LOOKUP };
    wanted.items >= all.items / factor && wanted.bytes >= all.bytes / factor
}

/// A running [scan](StageHandle::scan). Dropping it cancels the scan.
#[must_use]
pub struct StageScan<S> {
    query: Arc<ScanQuery>,
    unscanned: Unscanned,
    /// The ranges whose next slice has yet to be requested.
    waiting: VecDeque<ScanRange>,
    requests: FuturesUnordered<BoxFuture<SliceOutcome>>,
    requests_max: usize,
    /// The ranges given up on since the last answer.
    failures: usize,
    of: PhantomData<fn() -> S>,
}

/// A range with the answer for its next slice, or `None` if no owner can answer alone.
type SliceOutcome = Result<Option<(ScanRange, RangeAnswer)>, RequestError>;

impl<S: Message> StageScan<S> {
    /// Returns the next outputs, which may be empty, or `None` if the scan can read no more. It is safe to cancel.
    ///
    /// # Errors
    /// [`RequestError::Refused`] from the stage, or any reason why this node serves no requests.
    pub async fn next(&mut self) -> Result<Option<Vec<S::Reply>>, RequestError> {
        while self.failures < FAILURES_MAX {
            while self.requests.len() < self.requests_max
                && let Some(range) = self.waiting.pop_front()
            {
                let from = self.unscanned.ranges[&range.last].clone();
                self.requests.push(Box::pin(self.query.clone().next_slice(range, from)));
            }

            let Some(outcome) = self.requests.next().await else { break };
            let Some((range, RangeAnswer { outputs, reached })) = outcome? else {
                self.failures += 1;
                continue;
            };
            let outputs = outputs.into_iter().map(|output| Ok(decode::<S::Reply>(output.into())?.to_owned()));
            let outputs = outputs.collect::<Result<_, RequestError>>()?;

            self.failures = 0;
            if let Some(reached) = reached {
                self.unscanned.ranges.insert(range.last, reached);
                self.waiting.push_front(range);
            } else {
                self.unscanned.ranges.remove(&range.last);
            }
            return Ok(Some(outputs));
        }
        Ok(None)
    }

    /// Ends the scan, and returns the keys that its outputs have not covered, or `None` if it is complete.
    #[must_use]
    pub fn into_unscanned(self) -> Option<Unscanned> {
        Some(self.unscanned).filter(|unscanned| !unscanned.ranges.is_empty())
    }
}

impl<S: Message> fmt::Debug for StageScan<S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "StageScan({})", S::NAME)
    }
}

/// The part of the ring that a scan has not read. List its keys, and send them through a [pipe](StageHandle::pipe).
#[derive(Debug)]
pub struct Unscanned {
    /// The start of each range, by its last position.
    ranges: BTreeMap<Position, Cursor>,
    position: fn(&[u8]) -> Position,
}

impl Unscanned {
    /// Returns whether the scan has left this key out.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        let position = (self.position)(key);
        self.ranges.range(position..).next().is_some_and(|(_, from)| Cursor::behind(position, key) > *from)
    }
}

/// Positions that are read in order. They may span several partitions, as after a ring split.
struct ScanRange {
    last: Position,
    unfit: Unfit,
}

/// What all requests of a scan share.
struct ScanQuery {
    route: Arc<Route>,
    prefix: Bytes,
    n: u8,
}

impl ScanQuery {
    async fn next_slice(self: Arc<Self>, mut range: ScanRange, from: Cursor) -> SliceOutcome {
        let Route { shared, service, id, stage, .. } = &*self.route;
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                shared.env.sleep(RETRY_PAUSE).await;
            }

            let topology = self.route.topology()?;
            let partition = topology.partition(Position(from.position));
            let of = (*service, replication_factor(&topology, Some(self.n))?);
            let owner = Covers::look(shared, &topology, of, &[], &range.unfit).await.sole_owner(partition);
            let Some((node, slots)) = owner else { continue };

            let request = RangeRequest {
                message: id.message,
                shape: id.shape,
                stage: stage.to_vec(),
                fence: Fence { partition: partition.index(), ver: topology.ver(partition), slots },
                prefix: self.prefix.to_vec(),
                from: from.clone(),
                last: range.last.min(partition.last()).0,
            };
            match self.ask(&topology, node, request).await {
                Ok(RangeAnswer { outputs, reached }) => {
                    let next_partition = partition.end().filter(|first| *first <= range.last);
                    let reached = reached.or(next_partition.map(Cursor::before));
                    return Ok(Some((range, RangeAnswer { outputs, reached })));
                }
                Err(failure) if failure.code == FailureCode::Refused => {
                    return Err(RequestError::Refused(String::from_utf8_lossy(&failure.detail).into()));
                }
                Err(failure) if failure.code == FailureCode::Overloaded => {}
                Err(failure) => {
                    tracing::debug!(%node, %failure, "an owner does not scan for a stage; asking another");
                    range.unfit.insert((node, partition.index()));
                }
            }
        }
        Ok(None)
    }

    async fn ask(
        &self,
        topology: &Topology,
        node: NodeId,
        request: RangeRequest,
    ) -> Result<RangeAnswer, Failure> {
        let Route { shared, service, .. } = &*self.route;
        if node == shared.me {
            let service = former::in_use(&shared.master.services, topology, *service);
            return range::answer(shared, service, request).await;
        }

        let until = shared.env.now() + BATCH_DEADLINE;
        let answer = ask(shared, *service, node, core_message::PIPE_RANGE, request.encode(), until).await?;
        let answer = Msg::<RangeAnswer>::from_bytes(answer);
        Ok(answer.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned())
    }
}
