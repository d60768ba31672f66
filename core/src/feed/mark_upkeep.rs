//! Background work on feed marks: the scan that makes a shard ready, and the removal of the marks of ended feeds.

use super::request::owner::{Owner, drain_lanes, store_failed};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    store::{Admission, RangeQuery, StoreError, TableId, Write},
    table_pages::TablePages,
    vnode::{
        marks::feed_of,
        service::{items_table, marks_table},
    },
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_proto::id::Position;
use std::time::Duration;

const SWEPT_ROWS_MAX: usize = 1_024;
const SWEPT_BYTES_MAX: usize = 1 << 20;
/// The pause of a scan while the store throttles or refuses writes.
const BACKPRESSURE_PAUSE: Duration = Duration::from_millis(200);

/// Marks all rows of a shard for the given feeds of the service `code`, and makes it ready. A shard with a lost range
/// waits for its rebuild.
pub(crate) async fn scan(
    shared: &Shared,
    code: u32,
    shard: usize,
    feeds: &[Owner<'_>],
) -> Result<(), Failure> {
    let generations: Vec<u64> = feeds.iter().map(|owner| owner.feed.generation()).collect();
    let (first, last) = shared.master.marks().shards().range(shard);
    if shared.durable.gaps().iter().any(|gap| gap.first <= last && first <= gap.last) {
        return Ok(());
    }

    // From here on the lanes mark their own writes.
    drain_lanes(shared).await?;

    // Mark every existing row. An unmarked row would falsely prove that the consumer has acknowledged it.
    // A lane reads each covered row, from the blocks that this scan has just brought into the page cache.
    let mut pages = TablePages::new(items_table(code), (first, last));
    while let Some(items) = pages.next_keys(shared, &shared.durable).await.map_err(store_failed)? {
        while matches!(shared.durable.admission(), Admission::Slow | Admission::Full) {
            shared.env.sleep(BACKPRESSURE_PAUSE).await;
        }
        if shared.durable.admission() == Admission::DiskFull {
            return Err(Failure::new(FailureCode::NoRoom));
        }

        let is_live = |owner: &&Owner<'_>| shared.master.marks().get(owner.feed.record.id).is_some();
        let live: Vec<_> = feeds.iter().filter(is_live).collect();
        if live.is_empty() {
            return Ok(());
        }

        let mut marked = Vec::new();
        for item in items {
            let covering = live.iter().filter(|owner| owner.feed.covers(&item));
            marked.extend(covering.map(|owner| owner.mark(item.clone())));
        }
        try_join_all(marked).await?;
    }

    let mut scanned = feeds.iter().zip(generations);
    scanned.try_for_each(|(owner, generation)| owner.feed.set_ready(shard, generation)).map_err(store_failed)
}

/// Removes the marks of all feeds that are deleted or have expired.
pub(crate) async fn sweep(shared: &Shared) -> Result<(), Failure> {
    drain_lanes(shared).await?;

    let shards = shared.master.marks().shards();
    for service in
        shared.master.services.iter().filter(|service| service.is_durable() && !service.is_former())
    {
        for shard in 0..shards.count() {
            sweep_shard(shared, marks_table(service.code), shards.range(shard).0)
                .await
                .map_err(store_failed)?;
        }
    }
    Ok(())
}

async fn sweep_shard(shared: &Shared, table: TableId, position: Position) -> Result<(), StoreError> {
    let live_feed = |key: &[u8]| feed_of(key).filter(|feed| shared.master.marks().get(*feed).is_some());
    let mut query = RangeQuery {
        table,
        first: position,
        last: position,
        after: None,
        rows_max: SWEPT_ROWS_MAX,
        bytes_max: SWEPT_BYTES_MAX,
    };

    loop {
        let began = shared.env.now();
        let slice = shared.durable.range(query.clone()).await?;
        let Some((last, _)) = slice.rows.last() else { return Ok(()) };

        // The bound for a live feed sorts after all its marks.
        let after = match live_feed(&last.key) {
            Some(feed) => {
                Bytes::from([&feed.to_be_bytes()[..], &[u8::MAX; 9]].concat()).max(last.key.clone())
            }
            None => last.key.clone(),
        };
        query.after = Some((position, after));

        let ended = slice.rows.into_iter().filter(|(at, _)| live_feed(&at.key).is_none());
        shared.durable.apply_lazily(ended.map(|(at, _)| Write { at, value: None }).collect())?;
        if slice.end {
            return Ok(());
        }

        shared.yield_to_clients(began).await;
        while matches!(shared.durable.admission(), Admission::Slow | Admission::Full) {
            shared.env.sleep(BACKPRESSURE_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        feed::FeedDefinition,
        feed::Poll,
        replica_tests::placed::{self, LEAF, Placed, spread},
        testing::{Shape, Sim, TestCluster},
    };
    use std::time::Duration;

    /// Returns the bytes that a restarted node reads to scan and deliver a new feed of `covered` small rows, beside
    /// `others` rows of 16 KiB.
    fn bytes_read_by_a_new_feed(covered: usize, others: usize) -> u64 {
        let sim = Sim::new(1);
        let cluster = TestCluster::with_config(
            &sim,
            Shape::of(1),
            |node| node.service::<Placed>(()),
            |_, config| config.store.scrub_bytes_per_s = 0,
        );
        sim.run_until(async {
            cluster.form().await;
            placed::write(&cluster, 0, &spread(covered), 100).await;
            placed::write(&cluster, 0, &vec![0; others], 16 << 10).await;
            cluster.settle().await.unwrap();
            cluster.node(0).await.shutdown().await;
            cluster.kill(0);
            cluster.restart(0);
            let node = cluster.node(0).await;
            sim.sleep(Duration::from_secs(30)).await;

            let before = sim.disk(0).read_bytes();
            let definition =
                FeedDefinition { prefix: LEAF.to_be_bytes()[..2].into(), ..FeedDefinition::new("placed") };
            node.feeds().create("feed", &definition).await.unwrap();
            let feed = node.feeds().get("feed").unwrap();

            let mut poll = Poll { wait: Duration::from_secs(60), ..Poll::default() };
            let mut delivered = 0;
            while delivered < covered {
                let page = feed.next(&poll).await.unwrap();
                assert!(!page.changes.is_empty());
                delivered += page.changes.len();
                poll.receipts = page.changes.into_iter().map(|change| change.receipt).collect();
                poll.cursor = Some(page.cursor);
            }
            sim.disk(0).read_bytes() - before
        })
    }

    #[test]
    fn a_new_feed_reads_far_less_than_a_block_per_small_row() {
        let bytes = bytes_read_by_a_new_feed(2_000, 0);
        assert!((100..1_000).contains(&(bytes / 2_000)), "{bytes}");
    }

    #[test]
    fn a_new_feed_reads_no_large_value_outside_its_prefix() {
        let bytes = bytes_read_by_a_new_feed(1, 128);
        assert!(bytes < 128 * (16 << 10) / 4, "{bytes}");
    }
}
