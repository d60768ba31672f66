//! Linearizable registers on simulated clusters (docs/internals/consensus.md).

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod blocks;
mod deltas;
mod losses;
mod moves;
mod requests;
mod rules;
mod salvage;
mod splits;
mod voters;

use rondel_core::{
    message,
    node::Builder,
    proto::Msg,
    register::{Alter, Draft, Operations, Register, RegisterError, Registers},
    testing::{Shape, Sim, TestCluster},
    vnode::Refusal,
    wire,
};
use std::time::Duration;

const KEY: &str = "key";
/// Long enough for failure detection and gossip.
const DETECTED: Duration = Duration::from_secs(15);
/// A write returns once a majority has it. The other owners have it this much later.
const REPLICATED: Duration = Duration::from_secs(1);
/// Long enough for a tombstone to be collected.
const COLLECTED: Duration = Duration::from_secs(13 * 60);

#[wire]
#[derive(PartialEq, Eq)]
struct Number {
    value: u64,
    ttl_ms: Option<u64>,
}

#[message(id = 1, reply = u64, write)]
struct Increment {}

/// An increment that is refused from this Unix time on.
#[message(id = 2, reply = u64, write)]
struct IncrementBefore {
    unix_ms: u64,
}

impl Register for Number {
    const NAME: &'static str = "numbers";

    fn operations(on: &mut Operations<Self>) {
        on.add::<Increment>();
        on.add::<IncrementBefore>();
    }

    fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }
}

impl Alter<Number> for Increment {
    fn alter(_: &Msg<Self>, draft: &mut Draft<'_, Number>) -> Result<u64, Refusal> {
        let value = draft.value().map_or(0, |held| held.value.to_native()) + 1;
        draft.set(&number(value));
        Ok(value)
    }
}

impl Alter<Number> for IncrementBefore {
    fn alter(before: &Msg<Self>, draft: &mut Draft<'_, Number>) -> Result<u64, Refusal> {
        if draft.unix_ms() >= before.unix_ms.to_native() {
            return Err(Refusal::Because("too late".into()));
        }
        Increment::alter(&Msg::new(&Increment {}), draft)
    }
}

fn number(value: u64) -> Number {
    Number { value, ttl_ms: None }
}

/// Runs a scenario without anti-entropy, which would repair the replicas that it leaves behind on purpose.
fn run<T>(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster) -> T) -> T {
    run_with(nodes, Builder::without_anti_entropy, scenario)
}

fn run_with<T>(
    nodes: u32,
    set_up: fn(Builder) -> Builder,
    scenario: impl AsyncFnOnce(&TestCluster) -> T,
) -> T {
    run_configured(nodes, set_up, |_, _| (), scenario)
}

/// As [`run`], with values in the log, where a flipped bit costs one row. A run file would correct the bit.
fn run_with_values_in_log<T>(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster) -> T) -> T {
    run_configured(
        nodes,
        Builder::without_anti_entropy,
        |_, config| config.store.log.value_bytes_min = 64,
        scenario,
    )
}

fn run_configured<T>(
    nodes: u32,
    set_up: fn(Builder) -> Builder,
    configure: fn(u32, &mut rondel_core::node::NodeConfig),
    scenario: impl AsyncFnOnce(&TestCluster) -> T,
) -> T {
    let sim = Sim::new(1);
    let application = move |node: Builder| set_up(node.register::<Number>());
    let cluster = TestCluster::with_config(&sim, Shape::of(nodes), application, configure);
    let outcome = sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await
    });
    assert_eq!(sim.panicked_work(), 0);
    outcome
}

async fn numbers(cluster: &TestCluster, node: u32) -> Registers<Number> {
    let node = cluster.node(node).await;
    node.serving().await.unwrap();
    node.registers()
}

async fn set(cluster: &TestCluster, node: u32, value: u64) -> u64 {
    numbers(cluster, node).await.set(KEY, &number(value)).await.unwrap()
}

async fn get(cluster: &TestCluster, node: u32) -> Result<Option<u64>, RegisterError> {
    Ok(numbers(cluster, node).await.get(KEY).await?.map(|found| found.value.value))
}

async fn wait(cluster: &TestCluster, duration: Duration) {
    cluster.control().sleep(duration).await;
}

/// Returns the owners of [`KEY`] in slot order. The first is its coordinator.
fn owners(cluster: &TestCluster) -> [u32; 3] {
    cluster.owners_of(Number::position(KEY.as_bytes())).try_into().unwrap()
}

/// Writes `value` through `through` while `without` is cut off, and reconnects that node.
async fn set_without(cluster: &TestCluster, through: u32, without: u32, value: u64) {
    wait(cluster, REPLICATED).await;
    cluster.isolate(without);
    wait(cluster, DETECTED).await;
    set(cluster, through, value).await;
    cluster.heal();
    wait(cluster, DETECTED).await;
}
