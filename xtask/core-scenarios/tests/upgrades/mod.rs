//! Rolling upgrade of an application to a new schema version, while it serves.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod rolls;

use futures_util::future::join_all;
use rondel_core::{
    Cluster, message,
    node::{Builder, NodeConfig, NodeState},
    proto::{Msg, Wire},
    request::{RequestError, Table},
    store::row::Body,
    table::{Entry, Keyed, Read, Update},
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::{Ctx, Layouts, Refusal, Registry, Storage},
    wire,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

/// The first program's account.
#[wire]
#[derive(Default)]
struct Old {
    balance: u64,
}

/// The next one's.
#[wire]
#[derive(Default, PartialEq)]
struct New {
    balance: u64,
    owner: String,
}

/// Makes the balance at least so much.
#[message(id = 1, reply = u64, write)]
struct Raise {
    to: u64,
}

/// Says whose it is.
#[message(id = 2, write)]
struct Own {
    owner: String,
}

struct Balance;
struct Owner;

impl Entry for New {
    const NAME: &'static str = "accounts";

    fn merge(&mut self, other: Self) {
        self.balance = self.balance.max(other.balance);
        self.owner = std::mem::take(&mut self.owner).max(other.owner);
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Raise>().on::<Own>();
    }

    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Old>(|old| Self { balance: old.balance, owner: String::new() })
            .until_all_upgraded(|new| Old { balance: new.balance });
    }
}

/// The account of the program after that, which does not know the first one any more.
#[wire]
#[derive(Default)]
struct Last {
    balance: u64,
    owner: String,
}

impl Entry for Last {
    const NAME: &'static str = "accounts";

    fn merge(&mut self, other: Self) {
        self.balance = self.balance.max(other.balance);
        self.owner = std::mem::take(&mut self.owner).max(other.owner);
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Raise>();
    }
}

/// That of a program for which all nodes are stopped, as its layout is written at once.
#[wire]
#[derive(Default)]
struct Wide {
    balance: u64,
    owner: String,
    city: String,
}

/// The same once the accounts before it can be forgotten.
#[wire]
#[derive(Default)]
struct WideAlone {
    balance: u64,
    owner: String,
    city: String,
}

/// Programs that write nothing but balances.
macro_rules! balances {
    ($account:ty, $layouts:expr) => {
        impl Entry for $account {
            const NAME: &'static str = "accounts";

            fn merge(&mut self, other: Self) {
                self.balance = self.balance.max(other.balance);
            }

            fn messages(on: &mut Registry<Keyed<Self>>) {
                on.on::<Raise>();
            }

            fn layouts(on: &mut Layouts<Self>) {
                let declare: fn(&mut Layouts<Self>) = $layouts;
                declare(on);
            }
        }
    };
}
balances!(Old, |_| {});
balances!(Wide, |on| {
    on.was::<Old>(|old| Wide { balance: old.balance, ..Wide::default() }).was::<New>(|old| Wide {
        balance: old.balance,
        owner: old.owner,
        city: String::new(),
    });
});
balances!(WideAlone, |_| {});

/// A balance is raised and read in the same way by all programs.
macro_rules! raises {
    ($($account:ty)*) => { $(
        impl Update<$account> for Raise {
            fn update(raise: &Msg<Self>, of: &mut $account, _: &mut Ctx<'_, $account>) -> Result<u64, Refusal> {
                of.balance = of.balance.max(raise.to.to_native());
                Ok(of.balance)
            }
        }

        impl Read<$account> for Balance {
            type Reply = u64;

            fn read(self, account: &$account) -> u64 {
                account.balance
            }
        }
    )* };
}
raises!(Old New Last Wide WideAlone);

impl Update<New> for Own {
    fn update(own: &Msg<Self>, account: &mut New, ctx: &mut Ctx<'_, New>) -> Result<(), Refusal> {
        if !ctx.all_upgraded() {
            return Err(Refusal::Because("accounts have no owners yet".to_owned()));
        }
        own.owner.as_str().clone_into(&mut account.owner);
        Ok(())
    }
}

impl Read<New> for Owner {
    type Reply = String;

    fn read(self, account: &New) -> String {
        account.owner.clone()
    }
}

/// An entry that ends.
#[wire]
#[derive(Default)]
struct Session {
    ends_ms: u64,
}

#[wire]
#[derive(Default)]
struct Visit {
    ends_ms: u64,
    pages: u64,
}

/// Opens a page: it is over after a minute without one.
#[message(id = 1, write)]
struct Open {}

struct Pages;

impl Entry for Session {
    const NAME: &'static str = "visits";
    const ENDS: bool = true;

    fn ends_ms(&self) -> Option<u64> {
        Some(self.ends_ms)
    }

    fn merge(&mut self, other: Self) {
        self.ends_ms = self.ends_ms.max(other.ends_ms);
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Open>();
    }
}

impl Entry for Visit {
    const NAME: &'static str = "visits";
    const ENDS: bool = true;

    fn ends_ms(&self) -> Option<u64> {
        Some(self.ends_ms)
    }

    fn merge(&mut self, other: Self) {
        (self.ends_ms, self.pages) = (self.ends_ms.max(other.ends_ms), self.pages.max(other.pages));
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Open>();
    }

    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Session>(|old| Self { ends_ms: old.ends_ms, pages: 0 })
            .until_all_upgraded(|new| Session { ends_ms: new.ends_ms });
    }
}

impl Update<Session> for Open {
    fn update(_: &Msg<Self>, session: &mut Session, ctx: &mut Ctx<'_, Session>) -> Result<(), Refusal> {
        session.ends_ms = ctx.unix_ms() + 60_000;
        Ok(())
    }
}

impl Update<Visit> for Open {
    fn update(_: &Msg<Self>, visit: &mut Visit, ctx: &mut Ctx<'_, Visit>) -> Result<(), Refusal> {
        (visit.ends_ms, visit.pages) = (ctx.unix_ms() + 60_000, visit.pages + 1);
        Ok(())
    }
}

/// Whether there is a visit, and how many pages it has.
impl Read<Visit> for Pages {
    type Reply = (bool, u64);

    fn read(self, visit: &Visit) -> (bool, u64) {
        (visit.ends_ms != 0, visit.pages)
    }
}

/// Each node has a program, which it runs whenever it starts.
struct Roll {
    cluster: TestCluster,
    programs: Arc<Mutex<BTreeMap<u32, u8>>>,
}

/// Raises a balance through a node that runs this program.
async fn raise(node: &Cluster, release: u8, key: &str, to: u64) -> Result<u64, RequestError> {
    match release {
        1 => node.table::<Old>().update(key, Raise { to }).await,
        2 => node.table::<New>().update(key, Raise { to }).await,
        3 => node.table::<Last>().update(key, Raise { to }).await,
        4 => node.table::<Wide>().update(key, Raise { to }).await,
        _ => node.table::<WideAlone>().update(key, Raise { to }).await,
    }
}

/// Reads a balance through a node that runs this program.
async fn balance(node: &Cluster, release: u8, key: &str) -> Result<u64, RequestError> {
    match release {
        1 => node.table::<Old>().get(key, Balance).await,
        2 => node.table::<New>().get(key, Balance).await,
        3 => node.table::<Last>().get(key, Balance).await,
        4 => node.table::<Wide>().get(key, Balance).await,
        _ => node.table::<WideAlone>().get(key, Balance).await,
    }
}

/// For how long all must know a layout.
const QUIET: Duration = Duration::from_secs(180);
/// Until all know that a node is down, or a start has been refused.
const NOTICED: Duration = Duration::from_secs(20);
/// Until all rows have the committed schema version. They are scanned every minute, and at least twice.
const RENEWED: Duration = Duration::from_secs(300);

impl Roll {
    fn new(sim: &Sim, shape: Shape, release: u8) -> Self {
        Self::with_config(sim, shape, release, |_| ())
    }

    fn with_config(
        sim: &Sim,
        shape: Shape,
        release: u8,
        configure: impl Fn(&mut NodeConfig) + Send + Sync + 'static,
    ) -> Self {
        let programs: BTreeMap<u32, u8> = (0..shape.nodes).map(|node| (node, release)).collect();
        let programs = Arc::new(Mutex::new(programs));
        // A node is configured first, and then gets its application.
        let starts = Arc::new(AtomicU8::new(release));
        let now = starts.clone();
        let application = move |node: Builder| match now.load(Relaxed) {
            1 => node.table::<Old>(Storage::Durable).table::<Session>(Storage::Durable),
            2 => node.table::<New>(Storage::Durable).table::<Visit>(Storage::Durable).upgrade_after(QUIET),
            3 => node.table::<Last>(Storage::Durable).table::<Visit>(Storage::Durable),
            4 => {
                node.table::<Wide>(Storage::Durable).table::<Visit>(Storage::Durable).upgrade_after(QUIET * 2)
            }
            _ => node.table::<WideAlone>(Storage::Durable).table::<Visit>(Storage::Durable),
        };
        // The first commit of a layout must then also raise the format of the cluster state.
        let application = move |node: Builder| application(node.unfinalized());
        let of = programs.clone();
        let cluster = TestCluster::with_config(sim, shape, application, move |node, config| {
            starts.store(of.lock().unwrap()[&node], Relaxed);
            configure(config);
        });
        Self { cluster, programs }
    }

    /// Starts a node anew with a program, and waits until it serves.
    async fn start(&self, node: u32, release: u8) {
        self.restart(node, release);
        self.cluster.node(node).await.serving().await.expect("it serves");
        // The next one is only stopped when this one is known to all.
        self.cluster.control().sleep(Duration::from_secs(5)).await;
    }

    fn restart(&self, node: u32, release: u8) {
        self.programs.lock().unwrap().insert(node, release);
        self.cluster.restart(node);
    }

    async fn new_table(&self, node: u32) -> Table<New> {
        self.cluster.node(node).await.table::<New>()
    }

    /// Raises a balance through a node, and reads it through every node.
    async fn raise(&self, through: u32, key: &str, to: u64) {
        let (node, release) = (self.cluster.node(through).await, self.release_of(through));
        let raised = raise(&node, release, key, to).await;
        assert_eq!(raised, Ok(to), "through node {through}, which runs program {release}");
        for reader in self.cluster.nodes() {
            let Some(node) = self.cluster.running(reader) else { continue };
            let release = self.release_of(reader);
            let read = balance(&node, release, key).await;
            assert_eq!(read, Ok(to), "through node {reader}, which runs program {release}");
        }
    }

    fn release_of(&self, node: u32) -> u8 {
        self.programs.lock().unwrap()[&node]
    }

    /// The bytes that each node keeps for a key, once all is at rest: they are the same everywhere.
    async fn settled(&self, key: &str) -> Vec<u8> {
        self.cluster.settle().await.expect("all comes to rest");
        let mut items = Vec::new();
        for node in self.cluster.nodes() {
            for row in self
                .cluster
                .rows(node)
                .await
                .expect("the node runs")
                .into_iter()
                .filter(|row| row.key == key.as_bytes())
            {
                let RowKind::Item { row: Ok(row), .. } = row.kind else { panic!("{row:?}") };
                let Body::Item(item) = row.body else { panic!("a hole") };
                items.push(item.to_vec());
            }
        }
        items.dedup();
        assert_eq!(items.len(), 1, "all owners hold `{key}` alike");
        items.remove(0)
    }
}

/// Old and new programs serve together, and back again; then all have the new one.
#[test]
fn nodes_are_upgraded_one_by_one_and_no_request_fails() {
    let sim = Sim::new(1);
    let roll = Roll::new(&sim, Shape::of(4), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        let mut balance = 0;
        let mut each = async || {
            for node in roll.cluster.nodes() {
                balance += 1;
                roll.raise(node, "ada", balance).await;
            }
            balance
        };
        each().await;
        for (node, release) in [(0, 2), (1, 2), (0, 1), (0, 2), (2, 2)] {
            roll.start(node, release).await;
            each().await;
        }
        let new = roll.cluster.node(0).await;
        let lacking = new.operator().upgrades().remove(0).lacking;
        assert_eq!(lacking, [roll.cluster.node(3).await.node()], "it has the old program");
        let refused = new.operator().use_new_layouts().await.unwrap_err().to_string();
        assert!(refused.contains(&TestCluster::name_of(3)), "{refused}");
        let early = new.table::<New>().update("ada", Own { owner: "Ada".to_owned() }).await.unwrap_err();
        assert!(early.to_string().contains("no owners yet"), "{early}");

        roll.start(3, 2).await;
        let balance = each().await;
        assert_eq!(roll.settled("ada").await, Old { balance }.encode());
        let new = roll.cluster.node(2).await;
        new.operator().use_new_layouts().await.unwrap();
        assert!(new.operator().upgrades().iter().all(|upgrade| upgrade.is_decided));
        new.table::<New>().update("ada", Own { owner: "Ada".to_owned() }).await.unwrap();
        let balance = each().await;
        for node in roll.cluster.nodes() {
            assert_eq!(roll.new_table(node).await.get("ada", Owner).await.unwrap(), "Ada");
        }
        assert_eq!(roll.settled("ada").await, New { balance, owner: "Ada".to_owned() }.encode());

        roll.restart(1, 1);
        sim.sleep(NOTICED).await;
        let refusal = roll.cluster.refusal(1).expect("there is no way back any more");
        assert!(refusal.contains("`accounts`"), "{refusal}");
        roll.start(1, 2).await;
        each().await;
    });
}

/// Every balance that was acknowledged is there, whatever happened while the cluster changed over.
#[test]
fn nothing_is_lost_while_the_cluster_goes_over_to_the_new_layout() {
    for seed in 0..2 {
        let sim = Sim::new(seed);
        let roll = Roll::new(&sim, Shape::of(5), 1);
        sim.run_until(async {
            roll.cluster.form().await;
            for node in roll.cluster.nodes() {
                roll.start(node, 2).await;
            }
            let killed = u32::try_from(seed).unwrap() % 5;
            let decides = (killed + 1) % 5;
            let changes = async {
                sim.sleep(Duration::from_millis(100 + 50 * seed)).await;
                roll.cluster.node(decides).await.operator().use_new_layouts().await.unwrap();
                if seed % 2 == 0 {
                    roll.cluster.kill(killed);
                    sim.sleep(Duration::from_secs(3)).await;
                    roll.cluster.start(killed);
                }
            };
            let writers = join_all((0..4).map(|writer| write(&roll, &sim, writer, (killed, seed % 2 == 0))));
            let (acknowledged, ()) = tokio::join!(biased; writers, changes);
            for (writer, (balance, owner)) in acknowledged.into_iter().enumerate() {
                let key = format!("key-{writer}");
                assert!(balance > 10 && owner.is_some(), "{balance}, {owner:?}");
                for node in roll.cluster.nodes() {
                    roll.cluster.node(node).await.serving().await.unwrap();
                    let table = roll.new_table(node).await;
                    assert!(
                        table.get(&key, Balance).await.unwrap() >= balance,
                        "seed {seed}, `{key}`, node {node}"
                    );
                    assert_eq!(
                        Some(table.get(&key, Owner).await.unwrap()),
                        owner,
                        "seed {seed}, `{key}`, node {node}"
                    );
                }
            }
            roll.settled("key-0").await;
        });
    }
}

/// Writes one key for some seconds; gives the last balance and the owner that were acknowledged.
async fn write(
    roll: &Roll,
    sim: &Sim,
    writer: u32,
    (killed, is_killed): (u32, bool),
) -> (u64, Option<String>) {
    let (key, until) = (format!("key-{writer}"), sim.now() + Duration::from_secs(1));
    let through = (0..5).cycle().skip(writer as usize).filter(|node| *node != killed);
    let (mut balance, mut owner) = (0, None);
    for (to, node) in (1..).zip(through) {
        let table = roll.new_table(node).await;
        match table.update(&key, Raise { to }).await {
            Ok(_) => balance = to,
            // Its coordinator may have been killed on the way.
            Err(error) => assert!(is_killed && !error.nothing_was_done(), "{error}"),
        }
        let name = format!("{to:09}");
        match table.update(&key, Own { owner: name.clone() }).await {
            Ok(()) => owner = Some(name),
            Err(error) => assert!(!error.nothing_was_done() || owner.is_none(), "{error}"),
        }
        assert!(table.get(&key, Balance).await.expect("a read") >= balance);
        if sim.now() >= until {
            break;
        }
        sim.sleep(Duration::from_millis(1)).await;
    }
    (balance, owner)
}

/// A member that is down may return with the old program, so no version is committed until it is back.
#[test]
fn the_cluster_decides_by_itself_once_all_members_have_known_the_layout_for_a_while() {
    let sim = Sim::new(3);
    let roll = Roll::new(&sim, Shape::of(3), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        roll.start(0, 2).await;
        roll.start(1, 2).await;
        roll.cluster.kill(2);
        sim.sleep(QUIET * 2).await;
        let is_decided = async || {
            !roll.cluster.node(0).await.operator().upgrades().iter().any(|upgrade| !upgrade.is_decided)
        };
        assert!(!is_decided().await);
        roll.raise(0, "ada", 1).await;
        roll.start(2, 1).await;
        roll.raise(2, "ada", 2).await;
        roll.start(2, 2).await;
        sim.sleep(QUIET - Duration::from_secs(60)).await;
        assert!(!is_decided().await, "the time begins anew with each start");
        sim.sleep(Duration::from_secs(120)).await;
        assert!(is_decided().await);
        roll.raise(1, "ada", 3).await;

        // Then the rows are written anew, and the next program need not know the old account.
        sim.sleep(RENEWED).await;
        for node in roll.cluster.nodes() {
            assert_eq!(roll.cluster.node(node).await.operator().upgrades(), []);
            roll.start(node, 3).await;
            roll.raise(node, "ada", 4 + u64::from(node)).await;
        }
        roll.settled("ada").await;
    });
}

/// The member returns with the old program, and cannot receive the writes that it has missed.
#[test]
fn a_layout_is_not_decided_for_while_a_member_is_away() {
    let sim = Sim::new(5);
    let roll = Roll::new(&sim, Shape::of(3), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        roll.start(0, 2).await;
        roll.start(1, 2).await;
        roll.cluster.kill(2);
        sim.sleep(NOTICED).await;
        roll.cluster.node(0).await.operator().use_new_layouts().await.unwrap_err();
        roll.restart(2, 1);
        sim.sleep(NOTICED).await;
        assert_eq!(roll.cluster.refusal(2), None);
    });
}

/// It was cut off just before it had noted a decision, and its next program is one that came after that.
#[test]
fn a_node_that_numbers_its_messages_by_an_old_state_says_so_and_serves_after_another_start() {
    let sim = Sim::new(7);
    let roll = Roll::new(&sim, Shape::of(3), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        for node in 0..3 {
            roll.start(node, 2).await;
        }
        sim.sleep(NOTICED).await;

        // The others decide before they notice the cut. No proposal waits for the voter with the highest id.
        let absent = (0..3).max_by_key(|node| roll.cluster.running(*node).unwrap().node()).unwrap();
        roll.cluster.isolate(absent);
        roll.cluster.node((absent + 1) % 3).await.operator().use_new_layouts().await.unwrap();
        roll.cluster.kill(absent);
        sim.sleep(NOTICED).await;
        roll.cluster.heal();

        roll.restart(absent, 3);
        sim.sleep(NOTICED).await;
        let state = roll.cluster.node(absent).await.state().borrow().clone();
        assert!(matches!(&state, NodeState::Failed(why) if why.contains("start it again")), "{state:?}");
        roll.start(absent, 3).await;
        roll.raise(absent, "ada", 1).await;
    });
}

#[test]
fn a_layout_that_was_decided_for_can_be_dropped_after_a_change_without_a_way_back() {
    let sim = Sim::new(8);
    let roll = Roll::new(&sim, Shape::of(3), 2);
    sim.run_until(async {
        roll.cluster.form().await;
        roll.raise(0, "ada", 1).await;
        roll.cluster.nodes().into_iter().for_each(|node| roll.cluster.kill(node));
        roll.cluster.nodes().into_iter().for_each(|node| roll.restart(node, 4));
        sim.sleep(NOTICED * 2).await;
        roll.raise(0, "ada", 2).await;
        assert!(!roll.cluster.node(0).await.operator().upgrades().is_empty());
        sim.sleep(QUIET * 2 + RENEWED).await;
        for node in roll.cluster.nodes() {
            assert_eq!(roll.cluster.node(node).await.operator().upgrades(), []);
        }
        for node in roll.cluster.nodes() {
            roll.start(node, 5).await;
            roll.raise(node, "ada", 3 + u64::from(node)).await;
        }
    });
}

/// Earlier releases can't start on a directory that has forgotten a layout.
#[test]
fn earlier_layouts_are_remembered_until_earlier_releases_are_excluded() {
    let sim = Sim::new(9);
    let roll = Roll::new(&sim, Shape::of(1), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        roll.raise(0, "ada", 1).await;
        roll.start(0, 4).await;
        sim.sleep(QUIET * 2 - Duration::from_secs(60)).await;
        roll.restart(0, 5);
        sim.sleep(NOTICED).await;
        assert!(roll.cluster.refusal(0).is_some_and(|why| why.contains("`accounts`")));
        roll.start(0, 4).await;
        roll.cluster.node(0).await.operator().use_new_layouts().await.unwrap();
        sim.sleep(RENEWED).await;
        assert_eq!(roll.cluster.node(0).await.operator().upgrades(), []);
        roll.start(0, 5).await;
        roll.raise(0, "ada", 2).await;
    });
}

#[test]
fn entries_that_end_change_their_layout_in_the_same_way() {
    let sim = Sim::new(6);
    let roll = Roll::new(&sim, Shape::of(3), 1);
    sim.run_until(async {
        roll.cluster.form().await;
        roll.start(0, 2).await;
        let pages =
            async |node| roll.cluster.node(node).await.table::<Visit>().get("ada", Pages).await.unwrap();
        roll.cluster.node(1).await.table::<Session>().update("ada", Open {}).await.unwrap();
        assert_eq!(pages(0).await, (true, 0));
        roll.cluster.node(0).await.table::<Visit>().update("ada", Open {}).await.unwrap();
        assert_eq!(pages(0).await, (true, 0), "nobody counts pages yet");
        roll.start(1, 2).await;
        roll.start(2, 2).await;
        let visits = roll.cluster.node(1).await.table::<Visit>();
        visits.update("ada", Open {}).await.unwrap();
        roll.cluster.node(2).await.operator().use_new_layouts().await.unwrap();
        visits.update("ada", Open {}).await.unwrap();
        visits.update("ada", Open {}).await.unwrap();
        assert_eq!(pages(2).await, (true, 2));
        sim.sleep(Duration::from_secs(61)).await;
        assert_eq!(pages(0).await, (false, 0), "it is over");
    });
}

#[test]
fn a_new_cluster_begins_with_the_layout_of_its_program() {
    let sim = Sim::new(4);
    let roll = Roll::new(&sim, Shape::of(3), 2);
    sim.run_until(async {
        roll.cluster.form().await;
        let accounts = roll.new_table(1).await;
        accounts.update("ada", Own { owner: "Ada".to_owned() }).await.unwrap();
        assert_eq!(roll.new_table(2).await.get("ada", Owner).await.unwrap(), "Ada");
        assert_eq!(roll.cluster.node(0).await.operator().upgrades(), []);
    });
}
