//! What a command tells core: the keys that it reads, the delta that it writes, and the loss that it has found.

use super::{SECOND, simulate};
use rondel_core::{
    node::Builder,
    prelude::*,
    ring::{Position, position_of},
    testing::{TestCluster, check_handoff},
};
use std::{
    collections::BTreeMap,
    panic::catch_unwind,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

const KEY: &str = "cpu/1";

type Chunk = BTreeMap<u32, Greatest<u64>>;
type State = Mutex<BTreeMap<Vec<u8>, Chunk>>;
type StateOfNode = (String, Arc<State>);

/// One node's view of what the vnodes of all nodes hold, which a test can change behind core's back.
#[derive(Clone, Default)]
struct Probe {
    node: String,
    vnodes: Arc<Mutex<Vec<StateOfNode>>>,
    starts: Arc<Mutex<Vec<StateOrigin>>>,
}

/// The key `NAME/CHUNK` holds some points of a series.
struct Chunks {
    state: Arc<State>,
    probe: Probe,
}

fn name_of(key: &[u8]) -> Vec<u8> {
    key.iter().copied().take_while(|byte| *byte != b'/').collect()
}

fn position_of_name(key: &[u8]) -> Position {
    position_of(&[&name_of(key)])
}

#[vnode("chunks", state = Memory, n = 3, position = position_of_name)]
impl Chunks {
    fn open(probe: &Probe, _: Partition) -> Result<Self, BoxError> {
        let state = Arc::<State>::default();
        probe.vnodes.lock().unwrap().push((probe.node.clone(), state.clone()));
        Ok(Self { state, probe: probe.clone() })
    }

    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        ctx.touch(Vec::<Vec<u8>>::new());
        if let VnodeEvent::Started(origin) = event {
            self.probe.starts.lock().unwrap().push(origin);
            if origin == StateOrigin::Copied {
                ctx.report_loss();
            }
        }
    }

    /// Sets `count` points from `first` on, and sends the first `sent` of them as a delta.
    #[ask(1)]
    fn record(&mut self, first: u32, count: u32, sent: u32, ctx: &mut Ctx) {
        let points =
            |count: u32| Chunk::from_iter((first..first + count).map(|point| (point, Greatest::default())));
        Mergeable::merge(self.chunks().entry(ctx.key().to_vec()).or_default(), points(count));
        ctx.touch_delta(ctx.key().clone(), &points(sent));
    }

    /// The next three commands are writes that return how many points of the series they see.
    #[ask(2)]
    fn count_blindly(&mut self, ctx: &Ctx) -> u64 {
        self.points(&name_of(ctx.key()))
    }

    #[ask(3)]
    #[reads(key)]
    fn count_chunk(&mut self, ctx: &Ctx) -> u64 {
        self.points(&name_of(ctx.key()))
    }

    #[ask(4)]
    #[reads(prefix = name_of)]
    fn count_series(&mut self, ctx: &Ctx) -> u64 {
        self.points(&name_of(ctx.key()))
    }

    #[partition(5)]
    #[reads(prefix)]
    fn count_all(&self) -> u64 {
        self.points(b"")
    }

    #[ask(6)]
    fn find_damage(&mut self, ctx: &mut Ctx) {
        ctx.report_loss();
    }

    fn points(&self, prefix: &[u8]) -> u64 {
        self.chunks()
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
            .map(|(_, chunk)| chunk.len() as u64)
            .sum()
    }

    fn chunks(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Chunk>> {
        self.state.lock().unwrap()
    }
}

impl Handoff for Chunks {
    type Value = Chunk;

    fn export(&self, from: &[u8], page: &mut ExportPage<Chunk>) -> Result<(), BoxError> {
        page.fill(self.chunks().range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], chunk: Option<Chunk>) -> Result<(), BoxError> {
        match chunk {
            Some(chunk) => self.chunks().insert(key.to_vec(), chunk),
            None => self.chunks().remove(key),
        };
        Ok(())
    }
}

impl Probe {
    /// Returns the number of points that each replica has of a key.
    fn replicas(&self, key: &str) -> Vec<usize> {
        let vnodes = self.vnodes.lock().unwrap();
        vnodes
            .iter()
            .filter_map(|(_, state)| state.lock().unwrap().get(key.as_bytes()).map(Chunk::len))
            .collect()
    }

    /// Empties the vnodes of the node that runs the commands for [`KEY`].
    async fn damage_first_owner(&self, cluster: &TestCluster) {
        let name = cluster.node(first_owner(cluster)).await.name().to_owned();
        for (_, state) in self.vnodes.lock().unwrap().iter().filter(|(node, _)| *node == name) {
            state.lock().unwrap().clear();
        }
    }
}

fn first_owner(cluster: &TestCluster) -> u32 {
    cluster.owners_of(position_of_name(KEY.as_bytes()))[0]
}

/// Runs a scenario with the service of a node that is not the first owner of [`KEY`].
fn with_chunks(scenario: impl AsyncFnOnce(&TestCluster, &Probe, Service<Chunks>)) {
    let probe = Probe::default();
    let shared = probe.clone();
    let release = move |node: Builder| {
        let probe = Probe { node: node.name().into(), ..shared.clone() };
        node.service::<Chunks>(probe)
    };
    simulate(3, release, async |cluster| {
        cluster.control().sleep(15 * SECOND).await;
        let chunks = cluster.node((first_owner(cluster) + 1) % 3).await.service::<Chunks>();
        scenario(cluster, &probe, chunks).await;
    });
}

#[test]
fn a_point_in_a_large_chunk_costs_the_network_only_its_delta() {
    const POINTS: u32 = 6_000;
    const WRITES: u32 = 20;

    with_chunks(async |cluster, probe, chunks| {
        chunks.record(KEY, 0, POINTS, POINTS).need(Need::All).await.unwrap();
        let sent = || (0..3).map(|node| cluster.control().net().sent(node).bytes).sum::<u64>();

        let before = sent();
        for point in POINTS..POINTS + WRITES {
            chunks.record(KEY, point, 1, 1).need(Need::All).await.unwrap();
        }
        let bytes = (sent() - before) / u64::from(WRITES);

        assert!(bytes < 1_000, "{bytes} bytes for each write");
        assert_eq!(probe.replicas(KEY), [(POINTS + WRITES) as usize; 3]);
    });
}

#[test]
fn check_handoff_finds_a_delta_that_omits_a_change() {
    let write = async |chunks: &Service<Chunks>, key: &str| chunks.record(key, 0, 2, 1).await;
    let panic = catch_unwind(|| check_handoff(1, Probe::default(), write, async |_, _| Ok(()))).unwrap_err();
    let finding = panic.downcast_ref::<String>().unwrap();
    assert!(finding.contains("by more or less than its deltas"), "{finding}");
}

#[test]
fn a_command_first_gets_exactly_the_keys_that_it_declares() {
    with_chunks(async |cluster, probe, chunks| {
        chunks.record(KEY, 0, 1, 1).need(Need::All).await.unwrap();
        chunks.record("cpu/10", 0, 10, 10).need(Need::All).await.unwrap();

        probe.damage_first_owner(cluster).await;
        assert_eq!(chunks.count_blindly(KEY).await, Ok(0));
        assert_eq!(chunks.count_chunk(KEY).await, Ok(1));
        assert_eq!(chunks.count_series(KEY).await, Ok(11));
    });
}

#[test]
fn a_declared_read_does_not_wait_for_a_silent_owner() {
    with_chunks(async |cluster, _, chunks| {
        chunks.record(KEY, 0, 1, 1).need(Need::All).await.unwrap();
        cluster.pause(first_owner(cluster));

        let options =
            rondel_core::request::Options { deadline: Duration::from_millis(300), ..Default::default() };
        assert_eq!(chunks.count_chunk(KEY).options(options.clone()).await, Ok(1));
        assert_eq!(chunks.count_all().cover().options(options).await.unwrap().iter().sum::<u64>(), 1);
    });
}

#[test]
fn a_replica_that_reports_a_loss_is_refilled_once() {
    with_chunks(async |cluster, probe, chunks| {
        chunks.record(KEY, 0, 5, 5).need(Need::All).await.unwrap();
        probe.damage_first_owner(cluster).await;
        probe.starts.lock().unwrap().clear();

        chunks.find_damage(KEY).await.unwrap();
        assert_eq!(chunks.count_blindly(KEY).await, Ok(5));
        cluster.control().sleep(SECOND).await;
        assert_eq!(probe.replicas(KEY), [5; 3]);
        assert_eq!(*probe.starts.lock().unwrap(), [StateOrigin::Copied]);
    });
}
