//! Indexes without a version, which a release adds or changes.

use super::{assert_says, run, upgrade};
use rondel_core::{
    node::Builder,
    prelude::*,
    proto::Msg,
    register::Register,
    request::IndexQuery,
    table::Entry,
    testing::{Shape, Sim, TestCluster},
};

/// Declares a register type and a table, which index their keys under `$field`.
macro_rules! release {
    ($user:ident, $visits:ident $(, $field:literal)?) => {
        #[wire]
        struct $user {}

        impl Register for $user {
            const NAME: &'static str = "users";

            $(fn index(key: &[u8], _: &Msg<Self>, out: &mut Index) {
                out.add($field, key);
            })?
        }

        #[wire]
        #[derive(Default, Mergeable)]
        struct $visits {
            count: Counter,
        }

        #[table("visits")]
        impl $visits {
            #[update(1)]
            fn add(&mut self, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
                self.count.add(1, ctx)
            }

            $(fn entries(&self, key: &[u8], out: &mut Index) {
                out.add($field, &[key, &self.count.get().to_be_bytes()].concat());
            })?
        }
    };
}

release!(User, Visits);
release!(UserByCity, VisitsByCity, b"city");
release!(UserByTown, VisitsByTown, b"town");

fn with<R: Register, E: Entry>(node: Builder) -> Builder {
    node.register::<R>().table::<E>(Durable)
}

async fn write(node: Cluster, keys: std::ops::Range<u8>) {
    for key in keys {
        node.registers().set([key], &User {}).await.unwrap();
        node.table::<Visits>().add([key]).need(Need::All).await.unwrap();
    }
}

/// Returns the numbers of matching registers and entries.
async fn count(node: Cluster, field: &'static str) -> [Result<usize, RequestError>; 2] {
    let query = IndexQuery { field: field.into(), ..IndexQuery::default() };
    let pages = [node.registers::<User>().query(&query).await, node.table::<Visits>().query(&query).await];
    pages.map(|page| Ok(page?.entries.len()))
}

#[test]
fn a_new_index_covers_the_rows_from_before_it_and_from_a_rollback() {
    run(with::<User, Visits>, async |cluster| {
        write(cluster.node(0).await, 0..10).await;
        upgrade(cluster, &[0, 1, 2], with::<UserByCity, VisitsByCity>).await;
        assert_eq!(count(cluster.node(0).await, "city").await, [Ok(10), Ok(10)]);

        upgrade(cluster, &[0, 1, 2], with::<User, Visits>).await;
        write(cluster.node(0).await, 5..20).await;
        upgrade(cluster, &[0, 1, 2], with::<UserByCity, VisitsByCity>).await;
        assert_eq!(count(cluster.node(0).await, "city").await, [Ok(20), Ok(20)]);
    });
}

#[test]
fn a_query_on_a_new_field_is_complete_or_names_a_member_without_the_field() {
    run(with::<UserByCity, VisitsByCity>, async |cluster| {
        write(cluster.node(0).await, 0..20).await;
        upgrade(cluster, &[0], with::<UserByTown, VisitsByTown>).await;

        let [of_registers, of_table] = count(cluster.node(0).await, "town").await;
        assert_says(&of_registers.unwrap_err(), "does not index `town`");
        assert_eq!(of_table, Ok(20));
        assert_eq!(count(cluster.node(1).await, "city").await, [Ok(20), Ok(20)]);

        upgrade(cluster, &[1, 2], with::<UserByTown, VisitsByTown>).await;
        assert_eq!(count(cluster.node(0).await, "town").await, [Ok(20), Ok(20)]);
        assert_eq!(count(cluster.node(0).await, "city").await, [Ok(0), Ok(0)]);
    });
}

#[test]
fn a_coordinator_without_a_matching_row_misses_no_key() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(5), with::<UserByCity, VisitsByCity>);
    sim.run_until(async {
        cluster.form().await;
        write(cluster.node(0).await, 0..1).await;

        // Two of the five nodes hold no replica of the key.
        for node in 0..5 {
            upgrade(&cluster, &[node], with::<UserByTown, VisitsByTown>).await;
            for found in count(cluster.node(node).await, "town").await {
                match found {
                    Ok(keys) => assert_eq!(keys, 1),
                    Err(error) => assert_says(&error, "does not index `town`"),
                }
            }
            assert_eq!(count(cluster.node(node).await, "unused").await, [Ok(0), Ok(0)]);
            upgrade(&cluster, &[node], with::<UserByCity, VisitsByCity>).await;
        }
    });
}

#[test]
fn an_empty_field_of_many_rows_is_refused_only_between_different_builds() {
    run(with::<UserByCity, VisitsByCity>, async |cluster| {
        let users = cluster.node(0).await.registers();
        for key in 0..1_010_u16 {
            users.set(key.to_be_bytes(), &User {}).await.unwrap();
        }
        upgrade(cluster, &[0], with::<UserByTown, VisitsByTown>).await;

        let [of_registers, _] = count(cluster.node(0).await, "unused").await;
        assert_says(&of_registers.unwrap_err(), "may not index `unused`");
        assert_eq!(count(cluster.node(1).await, "unused").await, [Ok(0), Ok(0)]);
    });
}
