//! Removed keys leave all replicas and stay away, and a vnode's files meet the simulator's power failures.

use super::SECOND;
use rondel_core::{
    prelude::*,
    proto::{Msg, Wire as _},
    ring::position_of,
    testing::{Link, Shape, Sim, TestCluster, check_handoff},
};
use std::{
    collections::BTreeMap,
    panic::catch_unwind,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

const GRACE: Duration = Duration::from_secs(60);
/// Long enough for markers that have just missed a first look.
const COLLECTED_WITHIN: Duration = Duration::from_secs(450);
const KEYS: usize = 40;

#[wire]
#[derive(Default, PartialEq, Mergeable)]
struct Balance {
    deposits: Counter,
    withdrawals: Counter,
}

type Balances = BTreeMap<Vec<u8>, Balance>;

#[derive(Clone, Default)]
struct Probe {
    vnodes: Arc<Mutex<Vec<Weak<Mutex<Balances>>>>>,
    omits_sync: bool,
    omits_removals: bool,
    /// If set, it counts the removals, and all but the first fail.
    failing_removals: Arc<Mutex<Option<usize>>>,
}

struct Accounts {
    balances: Arc<Mutex<Balances>>,
    directory: VnodeDirectory,
    probe: Probe,
}

fn is_settled(balance: &Balance) -> bool {
    balance.deposits.get() == balance.withdrawals.get()
}

#[vnode("accounts", state = Durable, n = 3, marker = is_settled)]
impl Accounts {
    fn open(probe: &Probe, _: Partition, directory: &VnodeDirectory) -> Result<Self, BoxError> {
        let saved = directory.read("balances")?.filter(|saved| !saved.is_empty());
        let saved = saved.map(|saved| Msg::<Balances>::from_bytes(saved.into())).transpose()?;

        let balances = Arc::new(Mutex::new(saved.map(|saved| saved.to_owned()).unwrap_or_default()));
        probe.vnodes.lock().unwrap().push(Arc::downgrade(&balances));
        Ok(Self { balances, directory: directory.clone(), probe: probe.clone() })
    }

    fn flush(&mut self) -> Result<(), BoxError> {
        if self.probe.omits_removals && self.balances().is_empty() {
            return Ok(());
        }
        let saved = self.balances().encode();
        if !self.probe.omits_sync {
            return Ok(self.directory.replace("balances", &saved)?);
        }
        let file = self.directory.open("balances")?;
        file.set_len(0)?;
        Ok(file.write_at(0, &saved)?)
    }

    #[ask(1)]
    fn deposit(&mut self, amount: u64, ctx: &mut Ctx) -> Result<u64, Refusal> {
        self.balances().entry(ctx.key().to_vec()).or_default().deposits.add(amount, ctx)
    }

    #[ask(2)]
    fn balance(&self, ctx: &Ctx) -> u64 {
        self.balances().get(&ctx.key()[..]).map_or(0, |it| it.deposits.get() - it.withdrawals.get())
    }

    /// Empties the accounts of a branch, and returns their number.
    #[partition(3)]
    #[reads(prefix)]
    fn close(&mut self, branch: String, ctx: &mut Ctx) -> Result<u64, Refusal> {
        let mut closed = Vec::new();
        for (key, balance) in self.balances().iter_mut().filter(|(key, _)| key.starts_with(branch.as_bytes()))
        {
            balance.withdrawals.add(balance.deposits.get() - balance.withdrawals.get(), ctx)?;
            closed.push(key.clone());
        }

        let count = closed.len() as u64;
        ctx.touch(closed);
        Ok(count)
    }

    fn balances(&self) -> MutexGuard<'_, Balances> {
        self.balances.lock().unwrap()
    }
}

impl Handoff for Accounts {
    type Value = Balance;

    fn export(&self, from: &[u8], page: &mut ExportPage<Balance>) -> Result<(), BoxError> {
        page.fill(self.balances().range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], balance: Option<Balance>) -> Result<(), BoxError> {
        if let Some(balance) = balance {
            self.balances().insert(key.to_vec(), balance);
            return Ok(());
        }

        if let Some(removals) = self.probe.failing_removals.lock().unwrap().as_mut() {
            *removals += 1;
            if *removals > 1 {
                return Err("the test keeps this marker".into());
            }
        }
        self.balances().remove(key);
        Ok(())
    }
}

impl Probe {
    /// Returns the values of all replicas for the keys with a prefix.
    fn values(&self, prefix: &str) -> Vec<Balance> {
        let vnodes = Vec::from_iter(self.vnodes.lock().unwrap().iter().filter_map(Weak::upgrade));
        let entries = vnodes.iter().flat_map(|vnode| vnode.lock().unwrap().clone());
        entries.filter(|(key, _)| key.starts_with(prefix.as_bytes())).map(|(_, balance)| balance).collect()
    }
}

fn with_accounts(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster, &Probe, Service<Accounts>)) {
    let probe = Probe::default();
    let shared = probe.clone();
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let cluster = TestCluster::new(&sim, Shape::of(nodes), move |node| {
        node.reap_after(GRACE).service::<Accounts>(shared.clone())
    });

    sim.run_until(Box::pin(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        scenario(&cluster, &probe, cluster.node(0).await.service()).await;
    }));
}

async fn open_branch(accounts: &Service<Accounts>, branch: &str) {
    for key in 0..KEYS {
        accounts.deposit(format!("{branch}/{key}"), 5).await.unwrap();
    }
}

async fn close_branch(accounts: &Service<Accounts>, branch: &str) {
    let closed = accounts.close(branch.into()).cover().await.unwrap();
    assert_eq!(closed.iter().sum::<u64>(), KEYS as u64);
}

#[test]
fn a_dropped_bucket_leaves_all_replicas_once_every_member_is_back() {
    with_accounts(4, async |cluster, probe, accounts| {
        open_branch(&accounts, "east").await;
        open_branch(&accounts, "west").await;
        cluster.stop(1).await;
        close_branch(&accounts, "east").await;

        let markers = probe.values("east").len();
        cluster.control().sleep(COLLECTED_WITHIN).await;
        assert!(markers >= 2 * KEYS && probe.values("east").len() >= markers);

        cluster.start(1);
        cluster.control().sleep(COLLECTED_WITHIN).await;
        assert_eq!(probe.values("east"), []);
        assert_eq!(probe.values("west").len(), 3 * KEYS);
    });
}

#[test]
fn a_write_after_a_partial_collection_counts_and_other_counters_do_not_grow() {
    with_accounts(3, async |cluster, probe, accounts| {
        let node = cluster.node(0).await;
        let is_neighbour =
            |key: &String| node.partition_of::<Accounts>(key) == node.partition_of::<Accounts>("east");
        let neighbour = (0..u32::MAX).map(|key| format!("west/{key}")).find(is_neighbour).unwrap();
        accounts.deposit(&neighbour, 1).need(Need::All).await.unwrap();
        let neighbour_bytes = probe.values("west")[0].encode().len();

        accounts.deposit("east", 5).await.unwrap();
        accounts.close("east".into()).cover().await.unwrap();
        *probe.failing_removals.lock().unwrap() = Some(0);
        cluster.control().sleep(SECOND).await;
        while probe.values("east").len() == 3 {
            cluster.control().sleep(Duration::from_millis(20)).await;
        }

        assert_eq!(accounts.deposit("east", 1).need(Need::All).await, Ok(1));
        assert_eq!(accounts.balance("east").need(Need::All).await, Ok(1));
        accounts.deposit(&neighbour, 1).need(Need::All).await.unwrap();
        assert_eq!(probe.values("west")[0].encode().len(), neighbour_bytes);
    });
}

#[test]
fn an_older_copy_of_a_directory_brings_back_no_collected_key() {
    with_accounts(4, async |cluster, probe, accounts| {
        // Node 1 then has replicas, and hints for node 2.
        cluster.stop(2).await;
        open_branch(&accounts, "east").await;
        cluster.control().sleep(60 * SECOND).await;
        cluster.stop(1).await;
        let disk = cluster.control().disk(1);
        let image = disk.snapshot();
        cluster.start(1);
        cluster.start(2);
        cluster.settle().await.unwrap();

        close_branch(&accounts, "east").await;
        open_branch(&accounts, "west").await;
        cluster.control().sleep(COLLECTED_WITHIN).await;
        assert_eq!(probe.values("east"), []);
        cluster.stop(1).await;
        disk.restore(&image);

        // The first start may be refused as an earlier run.
        for _ in 0..2 {
            cluster.start(1);
            cluster.control().sleep(5 * SECOND).await;
            cluster.stop(1).await;
        }
        cluster.start(1);
        cluster.control().sleep(30 * SECOND).await;
        assert_eq!(probe.values("east"), []);
        assert_eq!(probe.values("west").len(), 3 * KEYS);
    });
}

#[test]
fn a_write_that_covers_only_some_partitions_does_not_claim_to_have_done_nothing() {
    with_accounts(5, async |cluster, _, accounts| {
        let is_elsewhere = |key: &String| !cluster.owners_of(position_of(&[key.as_bytes()])).contains(&0);
        let key = (0..u32::MAX).map(|key| key.to_string()).find(is_elsewhere).unwrap();
        cluster.owners_of(position_of(&[key.as_bytes()])).into_iter().for_each(|owner| cluster.kill(owner));
        cluster.control().sleep(10 * SECOND).await;

        // One owner suffices, so the only failures are those of partitions without any.
        let error = accounts.close("east".into()).cover().need(Need::Count(1)).await.unwrap_err();
        assert!(!error.nothing_was_done() && error.to_string().contains("only some partitions"), "{error}");
    });
}

#[test]
fn a_node_that_resumes_drops_the_keys_that_it_has_missed() {
    with_accounts(3, async |cluster, _, accounts| {
        let resumed = cluster.node(1).await.service::<Accounts>();
        cluster.pause(1);
        cluster.control().sleep(8 * SECOND).await;
        open_branch(&accounts, "east").await;

        cluster.resume(1);
        close_branch(&resumed, "east").await;
    });
}

#[test]
fn a_write_that_declares_its_reads_needs_a_majority() {
    with_accounts(3, async |cluster, _, accounts| {
        cluster.isolate(0);
        cluster.control().sleep(10 * SECOND).await;

        assert_eq!(accounts.deposit("east/0", 5).await, Ok(5));
        let error = accounts.close("east".into()).cover().await.unwrap_err();
        assert!(matches!(error, RequestError::Unmet { need: 2, have: 1, .. }), "{error}");
    });
}

#[test]
fn check_handoff_finds_a_flush_that_does_not_sync() {
    let check = |omits_sync: bool| {
        let write = async |accounts: &Service<Accounts>, key: &str| accounts.deposit(key, 1).await;
        let read = async |accounts: &Service<Accounts>, key: &str| accounts.balance(key).await;
        check_handoff(1, Probe { omits_sync, ..Probe::default() }, write, read);
    };
    check(false);

    let panic = catch_unwind(|| check(true)).unwrap_err();
    let finding = panic.downcast_ref::<String>().unwrap();
    assert!(finding.contains("`flush` does not sync it"), "{finding}");
}

#[test]
fn check_handoff_finds_a_flush_that_saves_no_removal() {
    let write = async |accounts: &Service<Accounts>, key: &str| accounts.deposit(key, 1).await;
    let check =
        || check_handoff(1, Probe { omits_removals: true, ..Probe::default() }, write, async |_, _| Ok(()));

    let panic = catch_unwind(check).unwrap_err();
    let finding = panic.downcast_ref::<String>().unwrap();
    assert!(finding.contains("has not saved that `import` has removed"), "{finding}");
}
