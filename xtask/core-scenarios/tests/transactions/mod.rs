//! Transactions on simulated clusters (docs/internals/consensus.md).

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod availability;
mod crashes;
mod queues;
mod reads;
mod requests;
mod round_trips;
mod rules;
mod snapshots;

use futures_util::future::{join, join_all};
use rondel_core::{
    Cluster, message,
    node::Builder,
    proto::Msg,
    register::{Alter, Draft, Operations, Register, RegisterError, Registers},
    request::{IndexQuery, IndexRange},
    testing::{
        Link, Shape, Sim, TestCluster,
        breakpoints::{Breakpoint, Interruption, Stage},
    },
    transaction::{Committed, Transaction, TransactionError},
    vnode::{Index, Refusal},
    wire,
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a pending record to expire.
const EXPIRED: Duration = Duration::from_secs(4);
/// Long enough for the sweeper to clean up, and to report that.
const SWEPT: Duration = Duration::from_secs(16);

const ROUND_TRIP: Duration = Duration::from_millis(40);

type Outcome = Result<Committed, TransactionError>;

#[wire]
struct Account {
    balance: i64,
    ttl_ms: Option<u64>,
}

/// Adds to a balance, and replies with the sum. It cancels if that is negative, and closes an empty account.
#[message(id = 1, reply = i64, write)]
struct Add {
    amount: i64,
}

impl Register for Account {
    const NAME: &'static str = "accounts";
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Add>();
    }

    fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    fn index(_: &[u8], _: &Msg<Self>, out: &mut Index) {
        out.add(b"all", b"");
    }
}

impl Alter<Account> for Add {
    fn alter(add: &Msg<Self>, draft: &mut Draft<'_, Account>) -> Result<i64, Refusal> {
        let held = draft.value().map_or(0, |held| held.balance.to_native());
        let balance = held.checked_add(add.amount.to_native()).ok_or(Refusal::Because("overflow".into()))?;
        match balance {
            ..0 => draft.cancel(),
            0 => draft.delete(),
            _ => draft.set(&account(balance)),
        }
        Ok(balance)
    }
}

#[wire]
struct Document {
    text: String,
}

impl Register for Document {
    const NAME: &'static str = "documents";
}

fn account(balance: i64) -> Account {
    Account { balance, ttl_ms: None }
}

fn all_accounts() -> IndexQuery {
    IndexQuery { field: "all".into(), ..IndexQuery::default() }
}

/// Three nodes, with 10 in each of the accounts `a` and `b`. Requests go to the first node.
struct Bank {
    cluster: TestCluster,
    node: Cluster,
    accounts: Registers<Account>,
}

impl Bank {
    async fn through(cluster: &TestCluster, index: usize) -> Self {
        let node = cluster.node(cluster.nodes()[index]).await;
        Self { cluster: cluster.clone(), accounts: node.registers(), node }
    }

    fn transfer(&self, from: &str, to: &str, amount: i64) -> Transaction {
        let mut transaction = self.node.transaction();
        transaction.alter(&self.accounts, from, &Add { amount: -amount });
        transaction.alter(&self.accounts, to, &Add { amount });
        transaction
    }

    async fn add(&self, key: &str, amount: i64) {
        self.accounts.alter(key, &Add { amount }).await.unwrap();
    }

    async fn balance(&self, key: &str) -> i64 {
        self.accounts.get(key).await.unwrap().map_or(0, |found| found.value.balance)
    }

    async fn balances(&self) -> [i64; 2] {
        [self.balance("a").await, self.balance("b").await]
    }

    async fn read_together(&self, keys: &[&str]) -> Vec<i64> {
        let mut read = self.node.read_together();
        let steps: Vec<_> = keys.iter().map(|key| read.get(&self.accounts, key)).collect();
        let values = read.run().await.unwrap();
        steps
            .into_iter()
            .map(|step| values.get(step).unwrap().map_or(0, |found| found.value.balance))
            .collect()
    }

    async fn listed(&self) -> usize {
        self.accounts.query(&all_accounts()).await.unwrap().entries.len()
    }

    fn pause(&self, stage: Stage, key: &str) -> Breakpoint {
        self.node.breakpoint(stage, key, Interruption::Pause)
    }

    fn start(&self, transaction: Transaction) -> tokio::sync::oneshot::Receiver<Outcome> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        self.node.env().spawn("client", async move { _ = sender.send(transaction.commit().await) });
        outcome
    }

    /// Makes every round trip between nodes take [`ROUND_TRIP`], and lets the connections adapt.
    async fn spread_over_zones(&self) {
        let link = Link { latency_min: ROUND_TRIP / 2, latency_max: ROUND_TRIP / 2, ..Link::perfect() };
        self.cluster.control().net().set_links(link);
        self.wait(SECOND * 10).await;
    }

    /// Runs a transaction up to a breakpoint, and lets its other requests finish.
    async fn stop_at(&self, mut at: Breakpoint, transaction: Transaction) -> Stopped {
        let outcome = self.start(transaction);
        at.reached().await;
        self.wait(SECOND / 10).await;
        Stopped { at, outcome }
    }

    async fn wait(&self, duration: Duration) {
        self.cluster.control().sleep(duration).await;
    }

    /// Returns the intents, before-images and committed records on all running nodes.
    fn leftovers(&self) -> u64 {
        let nodes = self.cluster.nodes().into_iter().filter_map(|node| self.cluster.running(node));
        nodes
            .map(|node| node.operator().transaction_status())
            .map(|status| status.intents + status.before_images + status.committed_records)
            .sum()
    }
}

/// A transaction that has reached a breakpoint.
struct Stopped {
    at: Breakpoint,
    outcome: tokio::sync::oneshot::Receiver<Outcome>,
}

impl Stopped {
    async fn resume(self) -> Outcome {
        drop(self.at);
        self.outcome.await.unwrap()
    }

    async fn resume_after(self, bank: &Bank, pause: Duration) -> Outcome {
        bank.wait(pause).await;
        self.resume().await
    }
}

/// Runs a scenario on a cluster that has not enabled transactions.
fn run(scenario: impl AsyncFnOnce(&Bank)) {
    run_on(Shape::of(3), scenario);
}

fn run_on(shape: Shape, scenario: impl AsyncFnOnce(&Bank)) {
    run_with(shape, |node| node, scenario);
}

/// Runs a scenario on a cluster in the first format, which does not leave the protocol of 0.1.4 by itself.
fn run_unfinalized(scenario: impl AsyncFnOnce(&Bank)) {
    run_with(Shape::of(3), Builder::unfinalized, scenario);
}

fn run_with(shape: Shape, adjust: fn(Builder) -> Builder, scenario: impl AsyncFnOnce(&Bank)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, shape, move |node| {
        adjust(node).register::<Account>().register::<Document>().transactions()
    });

    sim.run_until(async {
        cluster.form().await;
        let bank = Bank::through(&cluster, 0).await;
        bank.add("a", 10).await;
        bank.add("b", 10).await;
        scenario(&bank).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Runs a scenario on a cluster that has enabled transactions.
fn run_enabled(scenario: impl AsyncFnOnce(&Bank)) {
    run(async |bank| {
        bank.node.enable_transactions().await.unwrap();
        scenario(bank).await;
    });
}

#[test]
fn a_range_of_registers_has_the_values_of_a_transaction() {
    run(async |bank| {
        bank.transfer("a", "b", 3).commit().await.unwrap();
        let range = IndexRange::new("all").reverse();
        let page = bank.accounts.range_values(&range).await.unwrap();
        assert_eq!(Vec::from_iter(page.values.iter().map(|(_, found)| found.value.balance)), [13, 7]);
        assert_eq!(bank.accounts.range_count(&range).await.unwrap(), 2);
    });
}

#[test]
fn a_reverse_range_of_registers_is_refused_without_a_majority_of_upgraded_owners() {
    run(async |bank| {
        for (node, is_refused) in [(1, false), (2, true)] {
            bank.cluster.install(node, |node| {
                node.register::<Account>().register::<Document>().without_descending_queries()
            });
            bank.cluster.restart(node);
            bank.wait(SWEPT).await;

            match bank.accounts.range_values(&IndexRange::new("all").reverse()).await {
                Ok(page) => assert!(!is_refused && page.values.len() == 2),
                Err(error) => assert!(is_refused && format!("{error:?}").contains("Refused("), "{error}"),
            }
        }
    });
}
