//! Change feeds on simulated clusters (docs/internals/consensus.md).

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod batches;
mod deferrals;
mod handlers;
mod late_calls;
mod requests;
mod rules;

use rondel_core::{
    Cluster,
    feed::{Feed, FeedDefinition, FeedError, Poll, RawChange},
    message,
    proto::Msg,
    register::Register,
    request::Need,
    ring::Partition,
    testing::{Shape, Sim, TestCluster},
    vnode::{
        BoxError, Ctx, Handle, Index, Merged, Refusal, Registry, Settled, State, Storage, StoredItem, Vnode,
    },
    wire,
};
use std::time::Duration;

const FEED: &str = "feed";
const KEY: &str = "key";
/// Long enough for failure detection and gossip.
const DETECTED: Duration = Duration::from_secs(12);
/// The state of a deleted key.
const TOMBSTONE: u64 = u64::MAX;

/// A service whose item is a set of bits, so that equal writes give equal versions.
struct Bits;

#[message(id = 1, reply = (), write)]
struct Add {
    bits: u64,
}

impl State for Bits {
    type Item = u64;

    const ENTRIES: u32 = 1;

    fn merge(held: &Msg<u64>, incoming: &Msg<u64>) -> Merged<u64> {
        match held.to_owned() | incoming.to_owned() {
            merged if merged == held.to_owned() => Merged::Held,
            merged => Merged::Both(merged),
        }
    }

    fn entries(_: &[u8], item: &Msg<u64>, out: &mut Index) {
        if item.to_owned() == TOMBSTONE {
            out.settles_after(0);
        }
    }

    fn settled(item: &Msg<u64>, _: u64) -> Settled<u64> {
        if item.to_owned() == TOMBSTONE { Settled::Nothing } else { Settled::Same }
    }
}

impl Vnode for Bits {
    const NAME: &'static str = "bits";
    const STORAGE: Storage = Storage::Durable;

    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Add>();
    }
}

impl Handle<Add> for Bits {
    fn handle(&mut self, add: &Msg<Add>, ctx: &mut Ctx<'_, u64>) -> Result<(), Refusal> {
        let held = match ctx.held() {
            StoredItem::Absent => 0,
            StoredItem::Item(item) => item.to_owned(),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };
        ctx.put(&(held | add.bits.to_native()));
        Ok(())
    }
}

#[wire]
struct Number {
    value: u64,
}

impl Register for Number {
    const NAME: &'static str = "numbers";
}

/// A formed cluster. `owners` are those of [`KEY`], in slot order.
struct Rig {
    cluster: TestCluster,
    owners: [u32; 3],
}

/// Runs a scenario without anti-entropy, which would repair the replicas that it leaves behind on purpose.
fn run<T>(nodes: u32, scenario: impl AsyncFnOnce(&Rig) -> T) -> T {
    let sim = Sim::new(1);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(nodes),
        |node| node.service::<Bits>(()).register::<Number>().without_anti_entropy(),
        |_, config| {
            config.reap_after = Duration::from_secs(40);
            config.deadline_max = Duration::from_secs(10);
        },
    );

    let outcome = sim.run_until(async {
        cluster.form().await;
        let owners = cluster.owners_of(Bits::position(KEY.as_bytes())).try_into().unwrap();
        scenario(&Rig { cluster, owners }).await
    });
    assert_eq!(sim.panicked_work(), 0);
    outcome
}

impl Rig {
    async fn node(&self, number: u32) -> Cluster {
        let node = self.cluster.node(number).await;
        node.serving().await.unwrap();
        node
    }

    async fn wait(&self, duration: Duration) {
        self.cluster.control().sleep(duration).await;
    }

    /// Creates [`FEED`], and waits for the members' scans.
    async fn create(&self, definition: FeedDefinition) {
        assert_eq!(self.node(self.owners[0]).await.feeds().create(FEED, &definition).await, Ok(true));
        self.wait(Duration::from_secs(2)).await;
    }

    async fn feed(&self, node: u32) -> Feed {
        self.node(node).await.feeds().get(FEED).unwrap()
    }

    /// Reconnects all nodes but `isolated`, and waits until they have noticed.
    async fn cut_off(&self, isolated: Option<u32>) {
        self.cluster.heal();
        isolated.into_iter().for_each(|node| self.cluster.isolate(node));
        self.wait(DETECTED).await;
    }

    /// Adds bits to [`KEY`] on the owners that `node` reaches, without hints for the others.
    async fn add(&self, node: u32, bits: u64) {
        let service = self.node(node).await.service::<Bits>();
        service.update(KEY, Add { bits }).strict().need(Need::Count(1)).await.unwrap();
        self.wait(Duration::from_secs(1)).await;
    }

    /// Returns the pending changes without acknowledging them, or none if the feed is unavailable.
    async fn peek(&self, node: u32) -> Vec<RawChange> {
        match self.feed(node).await.next(&Poll::default()).await {
            Err(FeedError::Unavailable(_)) => Vec::new(),
            page => page.unwrap().changes,
        }
    }

    /// Reads and acknowledges changes until the feed has caught up.
    async fn drain_with(&self, node: u32, mut poll: Poll) -> Vec<RawChange> {
        let feed = self.feed(node).await;
        poll.wait = Duration::from_secs(1);

        let mut changes = Vec::new();
        for _ in 0..200 {
            let page = feed.next(&poll).await.unwrap();
            assert!(page.changes.len() <= poll.limit);
            if page.is_caught_up {
                return changes;
            }
            poll.receipts = page.changes.iter().map(|change| change.receipt.clone()).collect();
            poll.cursor = Some(page.cursor);
            changes.extend(page.changes);
        }
        panic!("the feed does not catch up");
    }

    async fn drain(&self, node: u32) -> Vec<RawChange> {
        self.drain_with(node, Poll::default()).await
    }
}

fn of_bits() -> FeedDefinition {
    FeedDefinition::new(Bits::NAME)
}

fn bits(changes: &[RawChange]) -> Vec<u64> {
    changes.iter().map(|change| change.item::<u64>().unwrap().unwrap().to_owned()).collect()
}
