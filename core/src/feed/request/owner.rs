//! A member's side of feed requests.

use super::{
    CHANGES_MAX, PAGE_BYTES_MAX, REPORT_LIFETIME,
    message::{Action, KeyQuery, Listing, MemberBacklog, Request},
};
use crate::{
    consensus::FeedPhase,
    dispatch::Shared,
    env::wake_in_order,
    reply::{Failure, FailureCode, Outcome, PendingReply, ReplyTo},
    ring::{Bits, Partition},
    store::{RowKey, StoreError, until_durable},
    topology::Topology,
    vnode::{
        ReplicaReport,
        fence::Fence,
        lane::job::{Job, Op},
        marks::{BacklogSummary, LocalFeed, Place},
    },
};
use futures_util::future::try_join_all;
use rondel_proto::{
    Msg, Wire,
    id::{Position, RequestId, Ver},
};
use std::{sync::Arc, time::Duration};

/// How long a member holds a request that waits for new marks.
pub(super) const NOTICE_WAIT: Duration = Duration::from_secs(1);
/// The most pages of marks that one listing reads. Marks of stray replicas are read, but not listed.
const LISTED_PAGES_MAX: usize = 64;

pub(crate) async fn serve(shared: &Shared, service: usize, body: bytes::Bytes) -> Outcome {
    let request =
        Msg::<Request>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let Request { feed, action } = request.to_owned();
    let owner = Owner::for_request(shared, service, feed)?;

    match action {
        Action::List { after, ranges, limit } => {
            let after = Place::from_bytes(after).ok_or_else(|| Failure::new(FailureCode::BadRequest))?;
            let listing = owner.list(after, &ranges, CHANGES_MAX.min(limit as usize)).await;
            Ok(listing.map_err(store_failed)?.encode())
        }
        Action::Wait { sequence } => {
            let mut current = owner.feed.sequence.subscribe();
            let _ = shared
                .env
                .timeout(NOTICE_WAIT, wake_in_order(current.wait_for(|current| *current != sequence)))
                .await;
            Ok(().encode())
        }
        Action::Report(queries) => Ok(owner.report(queries).await.encode()),
        Action::Clear(versions) => owner.clear(versions).await.map(|()| ().encode()),
        Action::Enlist => owner.enlist().await.map(|()| ().encode()),
        Action::Status => {
            let (BacklogSummary { pending_ppm, failing, .. }, lag) = owner.summary();
            let lag_ms = u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
            let last_error = match (owner.feed.last_error(), failing) {
                (None, Some(place)) => owner.read_failing(&[place]).await?.pop().map(|mark| mark.error),
                (error, _) => error,
            };
            Ok(MemberBacklog { pending_ppm, lag_ms, last_error }.encode())
        }
    }
}

/// Completes once no lane works with an earlier topology than the current one.
pub(crate) async fn drain_lanes(shared: &Shared) -> Result<(), Failure> {
    let deadline = shared.env.now() + REPORT_LIFETIME;
    let bits = shared.topology().map_or(Bits::SMALLEST, |topology| topology.placement().bits);
    // The first pass fixes the ring size that assigns keys to lanes, if no job has done so.
    shared.master.pass(Partition::of(Position(0), bits), deadline).await?;

    let ring = (0..).map_while(|index| Partition::at(index, Bits::SMALLEST));
    try_join_all(ring.map(|partition| shared.master.pass(partition, deadline))).await.map(drop)
}

pub(crate) fn store_failed(error: StoreError) -> Failure {
    Failure::because(FailureCode::StoreFailed, error)
}

/// This node's marks of a feed, under one topology.
pub(crate) struct Owner<'a> {
    pub(super) shared: &'a Shared,
    pub(crate) topology: Arc<Topology>,
    pub(crate) feed: Arc<LocalFeed>,
    pub(crate) is_active: bool,
    service: usize,
}

impl<'a> Owner<'a> {
    /// Returns `None` if the feed is unknown or has ended, or this program lacks its service.
    pub(crate) fn new(shared: &'a Shared, feed: u64) -> Option<Self> {
        let topology = shared.topology()?;
        let is_active = topology.feeds().iter().find(|record| record.id == feed)?.phase == FeedPhase::Active;
        let feed = shared.master.marks().get(feed)?;
        let service = shared.in_use(shared.master.service(feed.record.code)?);
        Some(Self { shared, topology, feed, is_active, service })
    }

    pub(super) fn for_request(shared: &'a Shared, service: usize, feed: u64) -> Result<Self, Failure> {
        let owner = Self::new(shared, feed).filter(|owner| owner.service == service);
        owner.ok_or_else(|| Failure::because(FailureCode::NotReady, "the feed is not active here"))
    }

    /// Returns this node's backlog, and the consumer's lag.
    pub(crate) fn summary(&self) -> (BacklogSummary, Duration) {
        let reach = self.shared.reach(self.feed.record.code);
        self.feed.summary(&self.topology, &|node| reach.up(node), self.shared.gc.uptime.now_ms())
    }

    /// Marks a row if it still exists, and completes once that is durable.
    pub(crate) fn mark(&self, item: RowKey) -> PendingReply {
        let mark = self.feed.key(&Place::of(&item));
        self.submit(item, Op::Mark { mark, deferral: None }, Fence::default())
    }

    /// Removes a key's mark if it has this version.
    pub(crate) fn clear_mark(&self, place: &Place, version: u64) -> PendingReply {
        self.submit(self.feed.key(place), Op::ClearMark { item: place.position(), version }, Fence::default())
    }

    async fn list(&self, after: Place, ranges: &[(u64, u64)], limit: usize) -> Result<Listing, StoreError> {
        let sequence = *self.feed.sequence.borrow();
        let is_ready = self.feed.is_ready_everywhere();
        let now_ms = self.shared.env.unix_ms();

        let mut marks = Vec::new();
        let mut until = self.seek(Some(after), ranges);
        for _ in 0..LISTED_PAGES_MAX {
            let Some(after) = until.as_ref().filter(|_| marks.len() < limit) else { break };
            let page = self.feed.page(after).await?;
            until = self.seek(page.next, ranges);

            for (place, mark) in page.marks {
                let position = place.position();
                let is_listed = ranges.iter().any(|(first, last)| (*first..=*last).contains(&position.0))
                    && mark.is_due(now_ms)
                    && self.topology.is_mine(self.topology.partition(position), mark.n)
                    && (is_ready || self.feed.is_ready_at(position));
                if is_listed {
                    marks.push((place.as_bytes().to_vec(), mark.bytes));
                }
                if marks.len() == limit {
                    until = Some(place);
                    break;
                }
            }
        }

        Ok(Listing { marks, until: until.map(|place| place.as_bytes().to_vec()), sequence, is_ready })
    }

    /// Moves a place forward until it is in one of the ranges and in a ready shard. A key that was listed during the
    /// scan of its shard would have no witness, and so come once for each replica.
    fn seek(&self, mut next: Option<Place>, ranges: &[(u64, u64)]) -> Option<Place> {
        loop {
            let place = next?;
            let (first, _) = ranges.iter().find(|(_, last)| place.position().0 <= *last)?;
            let place = place.max(Place::before(Position(*first)));
            if self.feed.is_ready(self.feed.shards.index_of(place.position())) {
                return Some(place);
            }
            next = self.feed.next_shard(place.position());
        }
    }

    async fn report(&self, queries: Vec<KeyQuery>) -> Vec<Option<Vec<u8>>> {
        let submit = |KeyQuery { key, ver, slots, with_item }| {
            let item = self.item(key);
            let mark = self.feed.key(&Place::of(&item));
            // Reports must share a partition version, or two majorities need not intersect.
            self.submit(item, Op::ReportMark { mark, with_item }, Fence { ver: Ver(ver), slots })
        };
        let replies: Vec<_> = queries.into_iter().take(CHANGES_MAX).map(submit).collect();

        let mut reports = Vec::with_capacity(replies.len());
        let mut item_bytes = 0;
        for reply in replies {
            reports.push(reply.await.ok().map(|mut report| {
                // Items may have grown since they were listed. Those that don't fit wait for the next page.
                if item_bytes > PAGE_BYTES_MAX {
                    ReplicaReport::strip_item(&mut report);
                }
                item_bytes += report.len();
                report.into()
            }));
        }
        reports
    }

    async fn clear(&self, versions: Vec<(Vec<u8>, u64)>) -> Result<(), Failure> {
        let submit = |(key, version)| self.clear_mark(&Place::of(&self.item(key)), version);
        let replies: Vec<_> = versions.into_iter().map(submit).collect();
        for reply in replies {
            reply.await?;
        }

        self.feed.note_acknowledgement();
        Ok(())
    }

    async fn enlist(&self) -> Result<(), Failure> {
        // A concurrent creation has finished. Rows may have been written since, so only a scan can make a shard ready.
        if self.is_active {
            return Ok(());
        }

        let generation = self.feed.generation();
        drain_lanes(self.shared).await?;
        for shard in 0..self.feed.shards.count() {
            self.feed.set_ready(shard, generation).map_err(store_failed)?;
        }

        let written = self.shared.durable.apply(Vec::new()).map_err(store_failed)?;
        until_durable(&*self.shared.durable, written).await.map_err(store_failed)
    }

    pub(super) fn item(&self, key: Vec<u8>) -> RowKey {
        let position = (self.shared.master.services[self.service].position)(&key);
        self.shared.master.row(self.service, position, key.into())
    }

    pub(super) fn submit(&self, at: RowKey, op: Op, fence: Fence) -> PendingReply {
        let (reply, answer) = ReplyTo::channel();
        self.shared.master.submit(Job {
            service: self.service,
            partition: self.topology.partition(at.position),
            at,
            op,
            fence,
            request_id: RequestId::default(),
            n: 0,
            deadline: self.shared.env.now() + REPORT_LIFETIME,
            reply,
            memory: Default::default(),
        });
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        feed::FeedDefinition,
        replica_tests::fixture::{cluster, partition_of_key, row_of_key},
        testing::{Shape, Sim},
    };

    #[test]
    fn an_owner_reports_only_at_the_partition_version_of_the_coordinator() {
        let sim = Sim::new(1);
        let cluster = cluster(&sim, Shape::of(1));
        sim.run_until(async {
            cluster.form().await;
            let node = cluster.node(0).await;
            node.feeds().create("feed", &FeedDefinition::new("highest")).await.unwrap();

            let owner = Owner::new(node.shared(), node.feeds().get("feed").unwrap().id()).unwrap();
            let Ver(ver) = owner.topology.ver(partition_of_key(node.shared()));
            let key = row_of_key(node.shared()).key;
            let query = |ver| KeyQuery { key: key.to_vec(), ver, slots: 1, with_item: false };
            let reports = owner.report(vec![query(ver), query(ver + 1)]).await;
            assert!(matches!(reports[..], [Some(_), None]), "{reports:?}");
        });
    }
}
