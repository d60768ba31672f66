//! The costs of a replicated vnode beside those of a key-value put, on three nodes in one process.
//!
//! The bytes are those of the loopback interface, so run it on a quiet machine or in a network namespace.

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "a command-line tool on real time")]

use futures_util::future::try_join_all;
use nix::time::ClockId;
use rondel_core::{
    env::File,
    prelude::*,
    proto::{Bytes, Wire as _},
};
use rondel_kv::{Bucket, Client, Content, KvVnode, PutOptions, VnodeConfig};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

/// The allocator of the release binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLIENTS: u32 = 64;
const KEYS: u32 = 20_000;
const VALUE: [u8; 1024] = [7; _];
/// The points of 8 bytes in a chunk of 64 KiB.
const POINTS: u32 = 8_192;
const IDLE_KEYS: u32 = 1_000_000;
const IDLE_TIME: Duration = Duration::from_secs(30);

type Value = Latest<Bytes>;
type Chunk = BTreeMap<u32, Greatest<u64>>;

/// Keeps values in memory, and appends their changes to a journal that nothing reads.
struct Values {
    values: BTreeMap<Vec<u8>, Value>,
    journal: Arc<dyn File>,
    unflushed: Vec<u8>,
    syncs: bool,
}

#[derive(Default)]
struct Chunks(BTreeMap<Vec<u8>, Chunk>);

#[vnode("values", state = Durable, n = 3)]
impl Values {
    fn open(syncs: &bool, _: Partition, directory: &VnodeDirectory) -> Result<Self, BoxError> {
        Ok(Self {
            values: BTreeMap::new(),
            journal: directory.open("journal")?,
            unflushed: Vec::new(),
            syncs: *syncs,
        })
    }

    fn flush(&mut self) -> Result<(), BoxError> {
        if self.syncs {
            self.journal.write_at(self.journal.len()?, &self.unflushed)?;
            self.journal.sync()?;
        }
        self.unflushed.clear();
        Ok(())
    }

    #[ask(1)]
    fn set(&mut self, bytes: Bytes, ctx: &mut Ctx) -> Result<(), Refusal> {
        let value = self.values.entry(ctx.key().to_vec()).or_default();
        value.set(bytes, ctx)?;
        self.unflushed.extend_from_slice(&value.encode());
        Ok(())
    }
}

impl Handoff for Values {
    type Value = Value;

    fn export(&self, from: &[u8], page: &mut ExportPage<Value>) -> Result<(), BoxError> {
        page.fill(self.values.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], value: Option<Value>) -> Result<(), BoxError> {
        self.unflushed.extend_from_slice(&value.encode());
        import(&mut self.values, key, value)
    }
}

#[vnode("chunks", state = Memory, n = 3)]
impl Chunks {
    #[ask(1)]
    fn record(&mut self, first: u32, count: u32, ctx: &mut Ctx) {
        let points = Chunk::from_iter((first..first + count).map(|point| (point, Greatest::default())));
        ctx.touch_delta(ctx.key().clone(), &points);
        Mergeable::merge(self.0.entry(ctx.key().to_vec()).or_default(), points);
    }
}

impl Handoff for Chunks {
    type Value = Chunk;

    fn export(&self, from: &[u8], page: &mut ExportPage<Chunk>) -> Result<(), BoxError> {
        page.fill(self.0.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], chunk: Option<Chunk>) -> Result<(), BoxError> {
        import(&mut self.0, key, chunk)
    }
}

fn import<V>(state: &mut BTreeMap<Vec<u8>, V>, key: &[u8], value: Option<V>) -> Result<(), BoxError> {
    match value {
        Some(value) => state.insert(key.to_vec(), value),
        None => state.remove(key),
    };
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    for syncs in [true, false] {
        let directory = tempfile::tempdir()?;
        let nodes = start(directory.path(), syncs).await?;
        compare_writes(&nodes, syncs).await?;
        if !syncs {
            measure_delta(&nodes).await?;
            measure_idle(&nodes).await?;
        }
        for node in nodes {
            node.shutdown().await;
        }
    }
    Ok(())
}

async fn start(directory: &Path, syncs: bool) -> Result<Vec<Cluster>, BoxError> {
    let mut nodes: Vec<Cluster> = Vec::new();
    for name in ["a", "b", "c"] {
        let origin = match nodes.first() {
            Some(founder) => Origin::Join(founder.join_token().ok_or("the founder has no token")?.parse()?),
            None => Origin::Found(Founding { founders: 3, ..Founding::default() }),
        };
        let config = NodeConfig { origin, ..NodeConfig::new(directory.join(name), name) };
        let builder = Cluster::builder(Env::production(), config).service::<KvVnode>(VnodeConfig::default());
        nodes.push(builder.service::<Values>(syncs).service::<Chunks>(()).start().await?);
    }

    try_join_all(nodes.iter().map(Cluster::serving)).await?;
    Ok(nodes)
}

async fn compare_writes(nodes: &[Cluster], syncs: bool) -> Result<(), BoxError> {
    let clients = Vec::from_iter(nodes.iter().map(|node| Client::new(node, rondel_kv::Config::default())));
    let bucket = Bucket::new("values")?;
    let put = async |node: usize, key: String| {
        let content = Content { value: VALUE.to_vec(), ..Content::default() };
        Ok(clients[node]
            .put(&bucket, Some(key.as_bytes()), content, PutOptions::default())
            .await
            .map(drop)?)
    };
    let set = async |node: usize, key: String| {
        Ok(nodes[node].service::<Values>().set(key, VALUE[..].into()).await?)
    };

    let kind = if syncs { "with a synced journal" } else { "in memory" };
    for run in ["warm-up", "run 1", "run 2", "run 3"] {
        let put_cpu = cpu_per_write(run, KEYS, &put).await?;
        let set_cpu = cpu_per_write(run, KEYS, &set).await?;
        println!("{run}: a put takes {put_cpu:.0?}, and the write of a vnode {kind} {set_cpu:.0?}");
    }
    Ok(())
}

async fn measure_delta(nodes: &[Cluster]) -> Result<(), BoxError> {
    const WRITES: u32 = 1_500;

    nodes[0].service::<Chunks>().record("chunk", 0, POINTS).await?;
    let before = loopback_bytes()?;
    for point in 0..WRITES {
        nodes[point as usize % 3]
            .service::<Chunks>()
            .record("chunk", POINTS + point, 1)
            .need(Need::All)
            .await?;
    }
    println!(
        "one point in a chunk of 64 KiB takes {} bytes",
        (loopback_bytes()? - before) / u64::from(WRITES)
    );
    Ok(())
}

async fn measure_idle(nodes: &[Cluster]) -> Result<(), BoxError> {
    let record =
        async |node: usize, key: String| Ok(nodes[node].service::<Chunks>().record(key, 0, 1).await?);
    for keys in [0, IDLE_KEYS] {
        cpu_per_write("idle", keys, &record).await?;
        // Anti-entropy first hashes the new keys.
        tokio::time::sleep(2 * IDLE_TIME).await;

        let before = cpu_time()?;
        let began = Instant::now();
        tokio::time::sleep(IDLE_TIME).await;
        let share = (cpu_time()? - before).div_duration_f64(began.elapsed()) / 3.0;
        println!("with {keys} more keys, an idle node takes {:.2} % of a core", 100.0 * share);
    }
    Ok(())
}

/// Writes new keys through all nodes, and returns the CPU time of each write.
async fn cpu_per_write(
    prefix: &str,
    keys: u32,
    write: &impl AsyncFn(usize, String) -> Result<(), BoxError>,
) -> Result<Duration, BoxError> {
    let client = async |first: u32| {
        for key in (first..keys).step_by(CLIENTS as usize) {
            write(first as usize % 3, format!("{prefix}/{key:07}")).await?;
        }
        Ok::<_, BoxError>(())
    };

    let before = cpu_time()?;
    try_join_all((0..CLIENTS).map(client)).await?;
    // The time includes the next round of anti-entropy.
    tokio::time::sleep(Duration::from_secs(11)).await;
    Ok((cpu_time()? - before) / keys.max(1))
}

fn cpu_time() -> Result<Duration, BoxError> {
    Ok(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?.into())
}

fn loopback_bytes() -> Result<u64, BoxError> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let received = devices.split_once("lo:").and_then(|(_, counts)| counts.split_whitespace().next());
    Ok(received.ok_or("there is no loopback interface")?.parse()?)
}
