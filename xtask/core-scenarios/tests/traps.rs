//! Common mistakes of applications on core, and the errors that they produce.

use super::counter::{Add, Count, Total};
use rondel_core::{
    message,
    node::Builder,
    prelude::{Counter, Mergeable, table},
    proto::Msg,
    request::{Need, RequestError},
    table::Update,
    testing::{Shape, Sim, TestCluster},
    vnode::{Ctx, Refusal, Storage},
    wire,
};
use std::time::Duration;

/// An update that `fn messages` does not name.
#[message(id = 90, reply = u64, write)]
struct Unnamed {}

impl Update<Count> for Unnamed {
    fn update(_: &Msg<Self>, _: &mut Count, _: &mut Ctx<'_, Count>) -> Result<u64, Refusal> {
        Ok(0)
    }
}

#[wire]
#[derive(Default, Mergeable)]
struct Fragile {
    total: Counter,
}

#[table("fragile")]
impl Fragile {
    #[update(1)]
    fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        let total = self.total.add(amount, ctx)?;
        assert!(amount != 13, "thirteen");
        Ok(total)
    }

    #[read]
    fn total(&self) -> u64 {
        self.total.get()
    }
}

fn cluster(sim: &Sim, nodes: u32, app: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> TestCluster {
    TestCluster::new(sim, Shape::of(nodes), app)
}

#[test]
fn a_message_that_was_not_registered_is_refused_at_once_and_named() {
    let sim = Sim::new(311);
    let cluster = cluster(&sim, 1, |node| node.table::<Count>(Storage::Memory));
    sim.run_until(async {
        cluster.form().await;
        let table = cluster.node(0).await.table::<Count>();
        let Err(RequestError::Refused(why)) = table.update("key", Unnamed {}).await else {
            panic!("not refused")
        };
        assert!(why.contains(".on::<Unnamed>()"), "{why}");
        assert_eq!(table.one("key", Unnamed {}).await.unwrap_err(), RequestError::Refused(why));
    });
}

#[test]
fn a_handler_that_panics_is_named_and_has_done_nothing() {
    let sim = Sim::new(314);
    let cluster = cluster(&sim, 3, |node| node.table::<Fragile>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let table = cluster.node(0).await.table::<Fragile>();
        for key in ["a", "b", "c", "d"] {
            assert_eq!(table.add(key, 1).await.unwrap(), 1);
            let error = table.add(key, 13).await.unwrap_err();
            assert_eq!(error.to_string(), "`Add` of `fragile` panicked: thirteen; nothing was done");
            assert!(error.nothing_was_done());
            assert_eq!(table.total(key).need(Need::All).await.unwrap(), 1);
        }
    });
}

#[test]
fn a_node_that_is_shut_down_once_it_has_left_is_no_member_any_more() {
    let sim = Sim::new(312);
    let cluster = cluster(&sim, 4, |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let leaver = cluster.node(3).await;
        leaver.table::<Count>().update("key", Add { amount: 7 }).await.unwrap();
        cluster.leave(3).await.unwrap();
        leaver.left().await;
        leaver.shutdown().await;
        sim.sleep(Duration::from_secs(10)).await;
        let others = cluster.node(0).await;
        assert_eq!(others.status().members.len(), 3);
        assert_eq!(others.table::<Count>().get("key", Total).await.unwrap(), 7);
    });
}
