//! How commands reach vnodes that keep nothing, or rows in memory.

use super::{Journal, SECOND, add_node, simulate, under_load, with_service};
use futures_util::future::join_all;
use rondel_core::{
    node::Builder,
    prelude::*,
    proto::Msg,
    request::Merge,
    vnode::{Handle, Registry, Stateless, Vnode},
};
use std::{cell::Cell, collections::BTreeSet};

struct Runner(Journal);

#[message(id = 1, reply = u8, write)]
struct Run(u64);

impl Stateless for Runner {}

impl Vnode for Runner {
    const NAME: &'static str = "runner";
    type Config = Journal;

    fn open(journal: &Journal, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(journal.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Run>();
    }
}

impl Handle<Run> for Runner {
    fn handle(&mut self, run: &Msg<Run>, ctx: &mut Ctx<'_>) -> Result<u8, Refusal> {
        self.0.ran(run.to_owned().0);
        Ok(ctx.n())
    }
}

impl Merge for Run {
    fn merge(replies: Vec<Msg<u8>>) -> u8 {
        replies[0].to_owned()
    }
}

struct Cached(Journal);

#[vnode("cached", state = Cache)]
impl Cached {
    fn open(journal: &Journal, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(journal.clone()))
    }

    #[ask(1)]
    fn change(&mut self, command: u64) {
        self.0.ran(command);
    }
}

#[wire]
#[derive(Default, Mergeable)]
struct Visits {
    total: Counter,
}

#[table("visits")]
impl Visits {
    #[update(1)]
    fn add(&mut self, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.total.add(1, ctx)
    }

    #[read]
    fn total(&self) -> u64 {
        self.total.get()
    }
}

#[test]
fn a_write_to_all_replicas_runs_once_on_each_during_a_join() {
    with_service::<Runner>(3, async |cluster, journal| {
        let next = Cell::new(0);
        let step = async |client: u32| {
            let runner = cluster.node(client % 3).await.service::<Runner>();
            let number = next.replace(next.get() + 1);
            match client {
                0 => assert_eq!(runner.all(number.to_string(), Run(number)).await.unwrap().len(), 3),
                _ => _ = runner.quorum(number.to_string(), Run(number)).await.unwrap(),
            }
        };
        under_load(cluster, step, add_node(cluster, 3)).await;

        let runs = journal.entries().runs.clone();
        assert_eq!(BTreeSet::from_iter(&runs).len(), runs.len());
        assert!(runs.len() as u64 <= 3 * next.get());
    });
}

#[test]
fn a_method_that_changes_its_vnode_is_not_hedged() {
    with_service::<Cached>(3, async |cluster, journal| {
        let cached = cluster.node(0).await.service::<Cached>();
        let change_all =
            async || join_all((0..30).map(|key| cached.change(key.to_string(), key).into_future())).await;
        for _ in 0..10 {
            change_all().await;
        }
        journal.entries().runs.clear();

        cluster.pause(1);
        let resume = async {
            cluster.control().sleep(SECOND / 2).await;
            cluster.resume(1);
        };
        let (replies, ()) = tokio::join!(change_all(), resume);
        cluster.control().sleep(SECOND).await;

        assert!(replies.iter().all(Result::is_ok));
        assert_eq!(journal.entries().runs.len(), 30);
    });
}

#[test]
fn a_handler_sees_the_replication_factor_of_its_request() {
    with_service::<Runner>(3, async |cluster, _| {
        let runner = cluster.node(0).await.service::<Runner>();
        for n in 1..=3 {
            assert_eq!(runner.one("key", Run(0)).n(n).await, Ok(n));
        }
    });
}

#[test]
fn a_preference_list_omits_a_node_without_the_service() {
    let journal = Journal::default();
    let shared = journal.clone();
    let release = move |node: Builder| match shared.of(&node) {
        journal if journal.node == "node-1" => node.table::<Visits>(Durable),
        journal => node.table::<Visits>(Durable).service::<Cached>(journal),
    };
    simulate(4, release, async |cluster| {
        let node = cluster.node(0).await;
        for key in (0..40).map(|key| key.to_string()) {
            node.service::<Cached>().change(&key, 0).n(1).await.unwrap();
            let (ran_on, _) = journal.entries().runs.pop().unwrap();
            assert_eq!(node.serves_key::<Cached>(key.as_bytes(), 1)[0].name, ran_on);
        }
    });
}

#[test]
fn members_without_a_service_form_a_cluster_and_move_slots() {
    simulate(
        2,
        |node| node,
        async |cluster| {
            add_node(cluster, 2).await;
            assert_eq!(cluster.seen_up_by(0), [0, 1, 2]);
            assert!(cluster.node(2).await.status().members.iter().all(|member| member.slots > 0));
        },
    );
}

#[test]
fn rows_in_memory_survive_a_rolling_restart() {
    let release = |node: Builder| node.table::<Visits>(Memory);
    simulate(3, release, async |cluster| {
        let keys = Vec::from_iter((0..100).map(|key| key.to_string()));
        for key in &keys {
            cluster.node(0).await.table::<Visits>().add(key).need(Need::All).await.unwrap();
        }

        for number in 0..3 {
            let node = cluster.node(number).await;
            while node.operator().may_stop(node.node()).await.is_err() {
                cluster.control().sleep(SECOND / 4).await;
            }
            drop(node);
            cluster.upgrade(number, release).await.unwrap();
        }

        let visits = cluster.node(2).await.table::<Visits>();
        for key in &keys {
            assert_eq!(visits.total(key).need(Need::Count(1)).await, Ok(1), "{key}");
        }
    });
}

#[test]
fn a_node_that_has_missed_an_owner_of_its_rows_in_memory_is_no_replica() {
    simulate(
        3,
        |node| node.table::<Visits>(Memory),
        async |cluster| {
            cluster.node(0).await.table::<Visits>().add("key").need(Need::All).await.unwrap();
            cluster.isolate(2);
            cluster.restart(2);
            cluster.control().sleep(30 * SECOND).await;
            cluster.heal();

            let first = cluster.node(0).await;
            while first.operator().may_stop(first.node()).await.is_err() {
                cluster.control().sleep(SECOND / 20).await;
            }
            assert_eq!(cluster.rows(2).await.unwrap().iter().filter(|row| row.key == "key").count(), 1);
        },
    );
}
