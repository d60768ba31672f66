//! Moves, splits and ticks go on despite an application's panics and load, and core reports its other mistakes.

use super::{SECOND, add_node, simulate};
use futures_util::future::{join, join_all};
use rondel_core::{
    prelude::*,
    proto::Bytes,
    ring::position_of,
    testing::{check_handoff, check_handoff_against},
};
use std::{collections::BTreeMap, panic::catch_unwind, time::Duration};

/// Its `import` ignores removals.
#[derive(Default)]
struct Pages(BTreeMap<Vec<u8>, Bytes>);

#[vnode("pages", state = Memory)]
impl Pages {
    #[ask(1)]
    fn fill(&mut self, bytes: u32, ctx: &Ctx) {
        assert_ne!(bytes, 0, "a page must not be empty");
        self.0.insert(ctx.key().to_vec(), vec![1; bytes as usize].into());
    }
}

impl Handoff for Pages {
    type Value = Bytes;

    fn export(&self, from: &[u8], page: &mut ExportPage<Bytes>) -> Result<(), BoxError> {
        page.fill(self.0.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], page: Option<Bytes>) -> Result<(), BoxError> {
        self.0.extend(page.map(|page| (key.to_vec(), page)));
        Ok(())
    }
}

#[derive(Default)]
struct Ticks(u64);

#[vnode("ticks", state = Memory, n = 5)]
impl Ticks {
    /// The third tick panics before it asks for the next.
    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        self.0 += u64::from(event == VnodeEvent::Tick);
        assert_ne!(self.0, 3, "the disk is full");
        ctx.tick_in(SECOND);
    }

    #[ask(1)]
    fn count(&self) -> u64 {
        self.0
    }
}

impl Handoff for Ticks {
    type Value = ();

    fn export(&self, _: &[u8], _: &mut ExportPage<()>) -> Result<(), BoxError> {
        Ok(())
    }

    fn import(&mut self, _: &[u8], _: Option<()>) -> Result<(), BoxError> {
        Ok(())
    }
}

/// Its `import` drops every total above `limit`.
struct Totals {
    totals: BTreeMap<Vec<u8>, u64>,
    limit: u64,
}

#[vnode("totals", state = Memory)]
impl Totals {
    fn open(limit: &u64, _: Partition) -> Result<Self, BoxError> {
        Ok(Self { totals: BTreeMap::new(), limit: *limit })
    }

    #[ask(1)]
    fn add(&mut self, ctx: &Ctx) {
        *self.totals.entry(ctx.key().to_vec()).or_default() += 1;
    }

    #[ask(2)]
    fn total(&self, ctx: &Ctx) -> u64 {
        self.totals.get(&ctx.key()[..]).copied().unwrap_or(0)
    }

    #[ask(3)]
    fn find_damage(&mut self, ctx: &mut Ctx) {
        ctx.report_loss();
    }
}

impl Handoff for Totals {
    type Value = u64;

    fn export(&self, from: &[u8], page: &mut ExportPage<u64>) -> Result<(), BoxError> {
        page.fill(self.totals.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], total: Option<u64>) -> Result<(), BoxError> {
        match total.filter(|total| *total <= self.limit) {
            Some(total) => self.totals.insert(key.to_vec(), total),
            None => self.totals.remove(key),
        };
        Ok(())
    }
}

/// Fills pages of 64 KiB in the partition of `first`, and returns their keys.
async fn fill_partition(node: &Cluster, first: &str, count: usize) -> Vec<String> {
    let is_neighbour = |key: &String| node.partition_of::<Pages>(key) == node.partition_of::<Pages>(first);
    let keys = Vec::from_iter((0..u32::MAX).map(|key| key.to_string()).filter(is_neighbour).take(count));
    for key in &keys {
        node.service::<Pages>().fill(key, 64 << 10).await.unwrap();
    }
    keys
}

#[test]
fn a_node_leaves_while_a_client_keeps_making_its_vnode_panic() {
    simulate(
        3,
        |node| node.service::<Pages>(()),
        async |cluster| {
            add_node(cluster, 3).await;
            let node = cluster.node(0).await;
            let is_on_leaver = |key: &String| cluster.owners_of(position_of(&[key.as_bytes()]))[0] == 3;
            let key = (0..u32::MAX).map(|key| key.to_string()).find(is_on_leaver).unwrap();
            fill_partition(&node, &key, 32).await;

            // The copy then takes longer than the pause between two panics.
            (0..3).for_each(|node| cluster.running(node).unwrap().operator().limit_transfers(1 << 20));
            cluster.leave(3).await.unwrap();
            let panics = async {
                for _ in 0..60 {
                    node.service::<Pages>().fill(&key, 0).await.unwrap_err();
                    cluster.control().sleep(SECOND / 2).await;
                }
            };
            tokio::select! { biased;
                () = cluster.left(3) => {}
                () = panics => panic!("the node has not left"),
            }
        },
    );
}

#[test]
fn a_split_ends_under_writes_that_outrun_its_copy() {
    const WRITERS: usize = 12;

    simulate(
        1,
        |node| node.service::<Pages>(()),
        async |cluster| {
            let node = cluster.node(0).await;
            let keys = fill_partition(&node, "0", 2 * WRITERS).await;
            // Otherwise the split takes no virtual time.
            cluster.control().limit_cpu(0, Some(0.1));

            let write = async |keys: &[String]| {
                for key in keys.iter().cycle().take(150) {
                    node.service::<Pages>().fill(key, 64 << 10).await.unwrap();
                }
            };
            let load = async {
                while node.partitions().len() < 32 {
                    cluster.control().sleep(Duration::from_micros(50)).await;
                }
                join_all(keys.chunks(2).map(write)).await;
                node.operator().vnodes()[0].moving
            };
            let (split, unsplit) = join(cluster.split(32), load).await;
            split.unwrap();
            assert_eq!(unsplit, 0);
        },
    );
}

#[test]
fn ticks_go_on_after_a_panic() {
    simulate(
        1,
        |node| node.service::<Ticks>(()),
        async |cluster| {
            cluster.control().sleep(30 * SECOND).await;
            assert!(cluster.node(0).await.service::<Ticks>().count("key").await.unwrap() > 20);
        },
    );
}

#[test]
fn the_cluster_keeps_as_many_replicas_as_a_service_asks_for() {
    simulate(
        5,
        |node| node.service::<Ticks>(()),
        async |cluster| {
            cluster.control().sleep(10 * SECOND).await;
            for node in cluster.nodes() {
                let status = cluster.node(node).await.operator().vnodes().remove(0);
                assert_eq!((status.n, status.serving), (5, 16), "node {node}");
            }
        },
    );
}

#[test]
fn check_handoff_finds_an_import_that_ignores_removals() {
    let write = async |pages: &Service<Pages>, key: &str| pages.fill(key, 1).await;
    let panic = catch_unwind(|| check_handoff(1, (), write, async |_, _| Ok(()))).unwrap_err();
    let finding = panic.downcast_ref::<String>().unwrap();
    assert!(finding.contains("`import` keeps `key-"), "{finding}");
}

#[test]
fn a_model_finds_the_writes_that_a_move_under_load_loses() {
    let check = |limit: u64| {
        let write = async |totals: &Service<Totals>, key: &str| totals.add(key).await;
        let read = async |totals: &Service<Totals>, key: &str| totals.total(key).await;
        check_handoff_against(1, limit, write, read, |total| total + 1);
    };
    check(u64::MAX);

    let panic = catch_unwind(|| check(0)).unwrap_err();
    let finding = panic.downcast_ref::<String>().unwrap();
    assert!(finding.contains("during the Join(3): `export` or `import` loses"), "{finding}");
}

#[test]
fn a_sole_copy_that_reports_a_loss_serves_on_and_is_listed() {
    simulate(
        1,
        |node| node.service::<Totals>(u64::MAX),
        async |cluster| {
            let node = cluster.node(0).await;
            let totals = node.service::<Totals>();
            totals.add("key").await.unwrap();
            totals.find_damage("key").await.unwrap();

            assert_eq!(totals.total("key").await, Ok(1));
            assert_eq!(node.operator().vnodes()[0].lost.len(), 1);
        },
    );
}
