//! The boundary around an application's code: a panic costs only its call. Also the state that handlers get.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use super::releases::{assert_says, run, upgrade, wait};
use rondel_core::{
    feed::Change, node::Builder, prelude::*, proto::Msg, register::*, request::IndexQuery, task::*,
};
use std::{cell::Cell, collections::BTreeSet, sync::Mutex, time::Duration};

/// The value on which the buggy function panics.
const POISON: u64 = 13;

thread_local! {
    /// The function that has a bug in this test's simulation.
    static BUGGY: Cell<&'static str> = const { Cell::new("") };
}

fn call(function: &str, is_poisoned: bool) {
    assert!(!is_poisoned || BUGGY.get() != function, "a bug in {function}");
}

#[wire]
struct Seat {
    number: u64,
}

#[message(id = 1, reply = (), write)]
struct Book {}

impl Register for Seat {
    const NAME: &'static str = "seats";

    fn operations(on: &mut Operations<Self>) {
        on.add::<Book>();
    }

    fn index(key: &[u8], seat: &Msg<Self>, out: &mut Index) {
        call("index", seat.number == POISON);
        out.add(b"all", key);
    }
}

impl Alter<Seat> for Book {
    fn alter(_: &Msg<Self>, _: &mut Draft<'_, Seat>) -> Result<(), Refusal> {
        call("alter", true);
        Ok(())
    }
}

#[wire]
#[derive(Default)]
struct Numbers {
    all: BTreeSet<u64>,
}

#[table("numbers")]
impl Numbers {
    fn merge(&mut self, other: Self) {
        call("merge", self.all.contains(&POISON) != other.all.contains(&POISON));
        Mergeable::merge(&mut self.all, other.all);
    }

    fn entries(&self, key: &[u8], out: &mut Index) {
        call("index", self.all.contains(&POISON));
        call("index of a merge", self.all.len() > 1);
        out.add(b"all", key);
    }

    #[update(1)]
    fn insert(&mut self, number: u64) -> bool {
        self.all.insert(number)
    }

    #[read]
    fn sum(&self) -> u64 {
        self.all.iter().sum()
    }
}

#[wire]
#[derive(Default, Mergeable)]
struct Renamed {
    numbers: BTreeSet<u64>,
}

#[table("numbers")]
impl Renamed {
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Numbers>(|old| {
            call("layouts", old.all.contains(&POISON));
            Self { numbers: old.all }
        });
    }

    #[update(1)]
    fn put(&mut self, number: u64) -> bool {
        self.numbers.insert(number)
    }

    #[read]
    fn total(&self) -> u64 {
        self.numbers.iter().sum()
    }
}

fn program(node: Builder) -> Builder {
    node.register::<Seat>().table::<Numbers>(Durable)
}

async fn assert_other_keys_work(node: &Cluster) {
    for number in 0..8_u64 {
        node.registers().set(number.to_string(), &Seat { number }).await.unwrap();
        node.table::<Numbers>().insert(number.to_string(), number).need(Need::All).await.unwrap();
    }
}

#[test]
fn a_write_on_which_the_index_or_an_operation_panics_is_refused_with_the_text() {
    run(program, async |cluster| {
        let node = cluster.node(0).await;
        let seats = node.registers::<Seat>();

        BUGGY.set("alter");
        assert_says(
            &seats.alter("a", &Book {}).await.unwrap_err(),
            "`Book` of `seats` panicked: a bug in alter",
        );
        BUGGY.set("index");
        assert_says(
            &seats.set("a", &Seat { number: POISON }).await.unwrap_err(),
            "`index` of `seats` panicked: a bug",
        );
        assert_says(
            &node.table::<Numbers>().insert("a", POISON).await.unwrap_err(),
            "`entries` of `numbers` panicked",
        );

        assert!(seats.get("a").await.unwrap().is_none());
        assert_eq!(node.table::<Numbers>().sum("a").await, Ok(0));
        assert_other_keys_work(&node).await;

        let faults = (0..3).flat_map(|number| cluster.running(number).unwrap().env().callback_faults());
        assert_eq!(faults.map(|faults| faults.panics).sum::<u64>(), 3);
    });
}

#[test]
fn a_merged_entry_on_which_the_index_panics_is_kept_and_indexed_after_the_fix() {
    run(program, async |cluster| {
        BUGGY.set("index of a merge");
        cluster.isolate(0);
        wait(cluster, 15).await;
        for number in 0..2 {
            cluster
                .node(number)
                .await
                .table::<Numbers>()
                .insert("a", 1 + u64::from(number))
                .need(Need::Count(1))
                .await
                .unwrap();
        }
        cluster.heal();
        cluster.settle().await.unwrap();
        assert_eq!(cluster.node(0).await.table::<Numbers>().sum("a").await, Ok(3));

        BUGGY.set("");
        upgrade(cluster, &[0, 1, 2], program).await;
        let query = IndexQuery { field: "all".into(), ..IndexQuery::default() };
        assert_eq!(cluster.node(0).await.table::<Numbers>().query(&query).await.unwrap().entries.len(), 1);
    });
}

#[test]
fn a_merge_that_panics_fails_its_request_and_never_reads_as_an_absent_key() {
    run(program, async |cluster| {
        let node = cluster.node(0).await;
        let numbers = node.table::<Numbers>();
        numbers.insert("a", 1).need(Need::All).await.unwrap();

        BUGGY.set("merge");
        assert!(!numbers.insert("a", POISON).owners(Need::Count(2)).await.unwrap_err().nothing_was_done());
        for number in 0..3 {
            assert_ne!(cluster.node(number).await.table::<Numbers>().sum("a").await, Ok(0));
        }
        assert_other_keys_work(&node).await;

        BUGGY.set("");
        assert_eq!(numbers.sum("a").need(Need::All).await, Ok(1 + POISON));
    });
}

#[test]
fn a_row_whose_conversion_panics_stays_whole_for_the_fix() {
    run(program, async |cluster| {
        cluster.node(0).await.table::<Numbers>().insert("a", POISON).need(Need::All).await.unwrap();
        BUGGY.set("layouts");
        upgrade(cluster, &[0, 1, 2], |node| node.table::<Renamed>(Durable)).await;

        let numbers = cluster.node(0).await.table::<Renamed>();
        numbers.total("a").await.unwrap_err();
        numbers.put("a", 1).await.unwrap_err();
        numbers.put("b", 1).await.unwrap();
        wait(cluster, 130).await;

        BUGGY.set("");
        assert_eq!(numbers.total("a").await, Ok(POISON));
    });
}

/// A node's own state: its name, and the sums that it has reported.
struct Reports(String, Mutex<Vec<u64>>);

#[wire]
struct Report {}

impl Task for Report {
    const NAME: &'static str = "reports";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
        let sum = node.table::<Numbers>().sum(&run.name).await?;
        node.env().sleep(Duration::from_secs(20)).await;

        let Reports(owner, sums) = node.context();
        assert_eq!(owner, node.name());
        sums.lock().unwrap().push(sum);
        Ok(Next::Done)
    }
}

fn reporting(node: Builder) -> Builder {
    let reports = Reports(node.name().into(), Mutex::default());
    let on_change = async |node: Cluster, change: Change<Numbers>| {
        Ok(node.tasks().schedule_after_run(str::from_utf8(&change.key)?, &Report {}, 0).await?)
    };
    program(node).context(reports).task::<Report>().on_change::<Numbers>("reporter", on_change)
}

#[test]
fn changes_during_a_run_cause_one_more_run_which_gets_its_own_nodes_context() {
    run(reporting, async |cluster| {
        wait(cluster, 10).await;
        for number in [1, 2, 4] {
            cluster.node(0).await.table::<Numbers>().insert("a", number).await.unwrap();
            wait(cluster, 5).await;
        }
        wait(cluster, 60).await;

        let sums_of =
            |number| cluster.running(number).unwrap().context::<Reports>().1.lock().unwrap().clone();
        let mut sums: Vec<u64> = (0..3).flat_map(sums_of).collect();
        sums.sort_unstable();
        assert_eq!(sums, [1, 7]);
    });
}
