//! Tests a vnode's [`Handoff`] in a simulated cluster.

use super::{CrashMode, Link, Shape, Sim, TestCluster};
use crate::{
    request::{RequestError, Service},
    vnode::{BoxError, Handoff, VnodeDirectory, stateful::check_callbacks},
};
use futures_util::future::join;
use std::{
    cell::{Cell, RefCell},
    fmt::Debug,
    iter,
    time::Duration,
};

const KEYS: u32 = 64;
const LEAVE_MAX: Duration = Duration::from_secs(300);
const SCAN_MAX: Duration = Duration::from_secs(30);
const WRITE_PAUSE: Duration = Duration::from_millis(20);

/// What the check does to the cluster.
#[derive(Debug, Clone, Copy)]
enum Change {
    Join(u32),
    Leave(u32),
    Split(u32),
    Kill(u32),
    RollingRestart,
    /// All nodes lose their power at once.
    PowerFailure,
}

/// Checks that a vnode's state survives joins, leaves, splits and restarts, and on disk also a power failure.
///
/// `write` changes a key, and `read` returns all that the vnode knows of one. The check writes while it changes the cluster and
/// kills nodes. In between it pauses the writes, and compares all reads before and after a change.
///
/// # Panics
/// With the key, if a read changes because `export` or `import` has omitted something, if `import` ignores a removal, if
/// `flush` does not save or sync it, or if a handler changes a key that it has not named with [`Ctx::touch`](crate::vnode::Ctx::touch). The
/// seed reproduces the failure.
pub fn check_handoff<V: Handoff, W, R: PartialEq + Debug>(
    seed: u64,
    config: V::Config,
    write: impl AsyncFn(&Service<V>, &str) -> Result<W, RequestError>,
    read: impl AsyncFn(&Service<V>, &str) -> Result<R, RequestError>,
) {
    check(seed, config, write, read, None);
}

/// As [`check_handoff`], and also checks the writes during each change. `model` returns what a key reads after one more `write`.
///
/// # Panics
/// Also if a key reads as if an acknowledged write were missing, or had run twice.
pub fn check_handoff_against<V: Handoff, W, R: PartialEq + Debug>(
    seed: u64,
    config: V::Config,
    write: impl AsyncFn(&Service<V>, &str) -> Result<W, RequestError>,
    read: impl AsyncFn(&Service<V>, &str) -> Result<R, RequestError>,
    model: impl Fn(&R) -> R,
) {
    check(seed, config, write, read, Some(&model));
}

/// The writes of one key since it was last read.
#[derive(Debug, Clone, Copy, Default)]
struct WriteCounts {
    acknowledged: usize,
    unknown: usize,
}

impl WriteCounts {
    /// Whether these writes can lead from one read to the other.
    fn explain<R: PartialEq>(self, before: R, after: &R, model: &dyn Fn(&R) -> R) -> bool {
        let reads = iter::successors(Some(before), |read| Some(model(read)));
        reads.skip(self.acknowledged).take(self.unknown + 1).any(|read| read == *after)
    }
}

fn check<V: Handoff, W, R: PartialEq + Debug>(
    seed: u64,
    config: V::Config,
    write: impl AsyncFn(&Service<V>, &str) -> Result<W, RequestError>,
    read: impl AsyncFn(&Service<V>, &str) -> Result<R, RequestError>,
    model: Option<&dyn Fn(&R) -> R>,
) {
    let sim = Sim::new(seed);
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| node.service::<V>(config.clone()));
    let keys = Vec::from_iter((0..KEYS).map(|key| format!("key-{key}")));

    let counts = RefCell::new(vec![WriteCounts::default(); keys.len()]);

    // Node 0 stays, and sends the writes.
    let write_all = async |must_succeed: bool| {
        let service = cluster.node(0).await.service::<V>();
        for (index, key) in keys.iter().enumerate() {
            let error = write(&service, key).await.err();
            match &error {
                None => counts.borrow_mut()[index].acknowledged += 1,
                Some(error) => counts.borrow_mut()[index].unknown += usize::from(!error.nothing_was_done()),
            }

            check_nodes(&cluster);
            if let Some(error) = error.filter(|_| must_succeed) {
                panic!("seed {seed}: the write of `{key}` has failed in a healthy cluster: {error}");
            }
            sim.sleep(WRITE_PAUSE).await;
        }
    };
    let read_all = async || {
        let service = cluster.node(0).await.service::<V>();
        let mut replies = Vec::new();
        for key in &keys {
            let reply = read(&service, key).await;
            replies.push(
                reply.unwrap_or_else(|error| panic!("seed {seed}: the read of `{key}` has failed: {error}")),
            );
        }
        replies
    };

    sim.run_until(Box::pin(async {
        cluster.form().await;
        write_all(true).await;
        check_copies::<V>(&cluster).await.unwrap_or_else(|finding| panic!("seed {seed}: {finding}"));

        let rounds = [
            (Change::Join(3), Change::Leave(1)),
            (Change::Split(32), Change::Split(64)),
            (Change::Kill(2), Change::RollingRestart),
        ];
        for (under_load, at_rest) in rounds {
            let model = model.filter(|_| survives::<V>(&cluster, under_load));
            let mut earlier = Vec::new();
            if model.is_some() {
                settle(&cluster).await;
                earlier = read_all().await;
            }
            counts.borrow_mut().fill(WriteCounts::default());

            let is_done = Cell::new(false);
            let load = async {
                while !is_done.get() {
                    write_all(false).await;
                }
            };
            let change = async {
                perform(&cluster, under_load).await;
                is_done.set(true);
            };
            join(load, change).await;
            write_all(true).await;
            settle(&cluster).await;

            let before = read_all().await;
            if let Some(model) = model {
                for (index, earlier) in earlier.into_iter().enumerate() {
                    let counts = counts.borrow()[index];
                    let change = format!("`{}` read {earlier:?}, and {:?} after {counts:?}", keys[index], before[index]);
                    assert!(
                        counts.explain(earlier, &before[index], model),
                        "seed {seed}: {change} during the {under_load:?}: `export` or `import` loses or repeats a write, unless \
                         the model is wrong"
                    );
                }
            }

            perform(&cluster, at_rest).await;
            for ((key, before), after) in keys.iter().zip(before).zip(read_all().await) {
                assert!(
                    before == after,
                    "seed {seed}: `{key}` read {before:?} before the {at_rest:?}, and {after:?} after it: `export` or `import` \
                     omits some of its state"
                );
            }
        }

        if survives::<V>(&cluster, Change::PowerFailure) {
            write_all(true).await;
            let before = read_all().await;
            perform(&cluster, Change::PowerFailure).await;
            for ((key, before), after) in keys.iter().zip(before).zip(read_all().await) {
                assert!(
                    before == after,
                    "seed {seed}: `{key}` read {before:?} before a power failure, and {after:?} after it: `flush` does not sync it"
                );
            }
        }
    }));
}

/// Whether the service promises to keep its writes through a change. A kill loses a sole copy in memory.
fn survives<V: Handoff>(cluster: &TestCluster, change: Change) -> bool {
    let node = cluster.running(0).expect("node 0 stays");
    let kind = node.shared().master.services[node.service::<V>().index].stateful.clone();
    match change {
        Change::Kill(_) => kind.is_some_and(|kind| kind.is_durable() || kind.is_replicated()),
        Change::PowerFailure => kind.is_some_and(|kind| kind.is_durable()),
        _ => true,
    }
}

/// Tries the callbacks on copies of the cluster's entries. In the cluster, moves rarely send a removal, and replicas make up for
/// a `flush` that saves nothing.
async fn check_copies<V: Handoff>(cluster: &TestCluster) -> Result<(), BoxError> {
    let node = cluster.node(0).await;
    let shared = node.shared();
    let service = node.service::<V>().index;
    let topology = shared.topology_for_requests()?;

    for partition in node.partitions() {
        let owner = shared.owners_to_scan(&topology, service, partition, 0)?[0];
        let deadline = shared.env.now() + SCAN_MAX;
        let page = shared.scan_slot(&topology, (service, partition, owner), Vec::new(), deadline).await?;

        let directory = VnodeDirectory::at(shared.env.disk(), "/copies".into())?;
        check_callbacks(&shared.master.services[service], (partition, &directory), &page.entries)?;
    }
    Ok(())
}

/// Changes the cluster, and waits until it has settled.
async fn perform(cluster: &TestCluster, change: Change) {
    let planned = match change {
        Change::Join(node) => {
            cluster.join(node).await;
            cluster.commit().await.map(drop)
        }
        Change::Leave(node) => cluster.leave(node).await.map(drop),
        Change::Split(partitions) => cluster.split(partitions).await.map(drop),
        Change::Kill(node) => {
            cluster.restart(node);
            Ok(())
        }
        Change::PowerFailure => {
            cluster.nodes().into_iter().for_each(|node| cluster.crash(node, CrashMode::LoseAll));
            cluster.nodes().into_iter().for_each(|node| cluster.start(node));
            Ok(())
        }
        Change::RollingRestart => {
            for node in cluster.nodes() {
                cluster.stop(node).await;
                cluster.start(node);
                settle(cluster).await;
            }
            Ok(())
        }
    };
    planned.expect("the voters are up");

    if let Change::Leave(node) = change {
        tokio::select! { biased;
            () = cluster.left(node) => {}
            () = cluster.control().sleep(LEAVE_MAX) => panic!("node {node} can't hand off its vnodes: {}", troubles(cluster)),
        }
    }
    settle(cluster).await;
}

async fn settle(cluster: &TestCluster) {
    let settled = cluster.settle().await;
    check_nodes(cluster);
    settled.unwrap_or_else(|unsettled| panic!("{}; {unsettled}", troubles(cluster)));
}

/// Describes the errors of the nodes' workers, which include those of `export` and `import`.
fn troubles(cluster: &TestCluster) -> String {
    let nodes = cluster.nodes().into_iter().filter_map(|node| cluster.running(node));
    let failures = nodes.flat_map(|node| node.env().workers()).filter_map(|worker| worker.failure);
    Vec::from_iter(failures.map(|failure| failure.message)).join("; ")
}

/// A lane that finds an unannounced change takes its node out of service.
fn check_nodes(cluster: &TestCluster) {
    if let Some(why) = cluster.nodes().into_iter().find_map(|node| cluster.refusal(node)) {
        panic!("{why}");
    }
}
