//! The events, ticks, deferred replies and partition commands that any vnode may have.

use super::{Journal, SECOND, add_node, under_load, with_service};
use rondel_core::{env::Env, prelude::*};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

const STARTED: VnodeEvent = VnodeEvent::Started(StateOrigin::New);

struct Ticker {
    journal: Journal,
    partition: Partition,
    ticks: u32,
}

#[vnode("ticker", state = Cache)]
impl Ticker {
    fn open(journal: &Journal, partition: Partition) -> Result<Self, BoxError> {
        Ok(Self { journal: journal.clone(), partition, ticks: 0 })
    }

    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        match event {
            VnodeEvent::Tick => self.ticks += 1,
            event => self.journal.heard(self.partition, event),
        }
        ctx.tick_in(SECOND);
    }

    #[partition(1)]
    fn ticks(&self) -> u32 {
        self.ticks
    }

    #[partition(2)]
    fn reset(&mut self) {
        self.ticks = 0;
    }

    #[partition(3)]
    fn own_partition(&self) -> Partition {
        self.partition
    }

    /// Asks the first partition, after some seconds.
    #[ask(4)]
    fn relay(&self, seconds: u32) -> Later<Partition> {
        Later::new(async move |node| {
            node.env().sleep(seconds * SECOND).await;
            assert_ne!(seconds, 13, "unlucky");
            let asked = node.service::<Ticker>().own_partition().at(node.partitions()[0]).await;
            asked.map_err(|error| Refusal::Because(error.to_string()))
        })
    }

    #[ask(5)]
    fn touch(&self) {}
}

#[test]
fn a_vnode_opens_when_its_partition_arrives_and_closes_with_the_reason() {
    with_service::<Ticker>(3, async |cluster, journal| {
        assert_eq!(journal.take(STARTED).len(), 3 * 16);

        add_node(cluster, 3).await;
        let moved = journal.count(VnodeEvent::Closing(CloseReason::Moved));
        assert!(moved >= 12 && moved == journal.take(STARTED).len(), "{moved}");

        cluster.split(32).await.unwrap();
        cluster.settle().await.unwrap();
        assert_eq!(journal.count(VnodeEvent::Closing(CloseReason::Split)), 3 * 16);
        assert_eq!(journal.take(STARTED).len(), 3 * 32);

        cluster.stop(3).await;
        assert_eq!(journal.take(VnodeEvent::Closing(CloseReason::Stopped)).len(), 3 * 32 / 4);
    });
}

#[test]
fn a_fallback_closes_when_it_gets_no_more_requests() {
    with_service::<Ticker>(5, async |cluster, journal| {
        let position = rondel_core::ring::position_of(&[b"key"]);
        let entry = cluster.node(cluster.outsiders_of(position)[0]).await;
        cluster.kill(cluster.owners_of(position)[0]);
        cluster.control().sleep(15 * SECOND).await;
        journal.take(STARTED);

        entry.service::<Ticker>().touch("key").n(1).await.unwrap();
        assert_eq!(journal.count(STARTED), 1);
        cluster.control().sleep(61 * SECOND).await;
        assert_eq!(journal.count(VnodeEvent::Closing(CloseReason::Idle)), 1);
    });
}

#[test]
fn a_partition_ticks_and_takes_commands() {
    with_service::<Ticker>(3, async |cluster, _| {
        let node = cluster.node(0).await;
        let ticker = node.service::<Ticker>();
        let partition = node.partition_of::<Ticker>("key").unwrap();

        ticker.reset().at(partition).await.unwrap();
        cluster.control().sleep(10 * SECOND).await;
        assert!(matches!(ticker.ticks().at(partition).await, Ok(9..=11)));
        assert_eq!(ticker.reset().cover().await.unwrap().len(), 16);
        assert_eq!(ticker.ticks().at(partition).await, Ok(0));

        cluster.split(32).await.unwrap();
        cluster.settle().await.unwrap();
        assert!(ticker.ticks().at(partition).await.unwrap_err().to_string().contains("has 32 partitions"));
    });
}

#[test]
fn a_coverage_query_answers_each_position_once_during_a_join_a_split_and_an_outage() {
    with_service::<Ticker>(3, async |cluster, _| {
        let ticker = cluster.node(0).await.service::<Ticker>();
        let step = async |_| {
            let answered = ticker.own_partition().cover().await.unwrap();
            assert!(answered.iter().copied().eq(answered[0].bits().partitions()), "{answered:?}");
            cluster.control().sleep(SECOND / 20).await;
        };
        let changes = async {
            add_node(cluster, 3).await;
            cluster.split(32).await.unwrap();
            cluster.settle().await.unwrap();
            cluster.stop(2).await;
            cluster.control().sleep(SECOND).await;
        };
        under_load(cluster, step, changes).await;

        let error = ticker.own_partition().cover().n(1).await.unwrap_err();
        assert!(
            matches!(error, RequestError::Uncovered { .. }) && error.to_string().contains("node-2"),
            "{error}"
        );
    });
}

#[test]
fn a_deferred_reply_holds_up_no_other_command() {
    with_service::<Ticker>(3, async |cluster, _| {
        let node = cluster.node(0).await;
        let ticker = node.service::<Ticker>();
        let began = cluster.control().elapsed();
        let meanwhile = async {
            cluster.control().sleep(SECOND).await;
            ticker.touch("key").await.unwrap();
            cluster.control().elapsed() - began
        };

        let (relayed, touched_after) = tokio::join!(ticker.relay("key", 5).into_future(), meanwhile);
        assert_eq!(relayed, Ok(node.partitions()[0]));
        assert!(touched_after < 2 * SECOND);

        let late = ticker.relay("key", 5).deadline(SECOND).await;
        assert!(matches!(late, Err(RequestError::Timeout { .. })), "{late:?}");
        assert!(ticker.relay("key", 13).n(1).await.unwrap_err().to_string().contains("unlucky"));
    });
}

#[test]
fn ring_events_end_with_the_current_ring() {
    with_service::<Ticker>(3, async |cluster, _| {
        let node = cluster.node(0).await;
        let mut events = node.ring_events();
        assert_eq!(events.next().await.unwrap().partitions.len(), 16);

        let (event, _) = tokio::join!(events.next(), cluster.split(32));
        assert_eq!(event.unwrap().partitions.len(), 32);
        cluster.stop(0).await;
        assert_eq!(events.next().await, None);
    });
}

/// Takes a while to close.
struct Buffer(Arc<AtomicBool>);

#[vnode("buffer")]
impl Buffer {
    fn open(is_flushed: &Arc<AtomicBool>, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(is_flushed.clone()))
    }

    #[ask(1)]
    fn touch(&self) {}
}

impl Drop for Buffer {
    #[expect(clippy::disallowed_methods, reason = "it blocks its thread, as a final write would")]
    fn drop(&mut self) {
        std::thread::sleep(SECOND / 5);
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_until_the_vnodes_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let is_flushed = Arc::new(AtomicBool::new(false));
    let builder = Cluster::builder(Env::production(), NodeConfig::new(dir.path().join("data"), "only"));
    let node = builder.service::<Buffer>(is_flushed.clone()).start().await.unwrap();
    node.serving().await.unwrap();
    node.service::<Buffer>().touch("key").await.unwrap();

    node.shutdown().await;
    assert!(is_flushed.load(Ordering::Relaxed));
}
