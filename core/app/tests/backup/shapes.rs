//! The bytes of a backup are read only if they are intact, and only as the types that wrote them.

use super::{new_cluster, restore, simulate};
use crate::bank::{self, Account, Job, TOTAL, Visits, VisitsCalls as _};
use rondel_core::{
    backup::{FormatError, RestoreError, verify},
    prelude::*,
    register::{EarlierValue, Register},
    task::{Next, Run, Task},
};
use std::io::Cursor;

/// The bank with its opening balances, the failed task `charge` and its one visit. Every release must restore this file.
const FORMAT_1: &[u8] = include_bytes!("format-1.backup");

#[test]
fn a_damaged_or_truncated_backup_is_refused_before_anything_is_written() {
    simulate(1, async |sim| {
        for at in 0..FORMAT_1.len() {
            let mut damaged = FORMAT_1.to_vec();
            damaged[at] ^= 1;
            assert!(verify(&mut &damaged[..]).await.is_err(), "byte {at}");
            assert!(matches!(verify(&mut &FORMAT_1[..at]).await, Err(FormatError::Truncated)), "{at} bytes");
        }
        assert!(verify(&mut &FORMAT_1.repeat(2)[..]).await.is_err());

        let (_new, node) = new_cluster(sim, 0, bank::add_services).await;
        assert!(restore(&node, &FORMAT_1[..FORMAT_1.len() - 1]).await.is_err());
        assert_eq!(node.table::<Visits>().count("charge").await, Ok(0));

        restore(&node, FORMAT_1).await.unwrap();
        assert_eq!(bank::total(&node).await, Ok(TOTAL));
    });
}

#[test]
fn changed_types_without_a_conversion_are_named_and_can_be_left_out() {
    simulate(1, async |sim| {
        let (_new, node) = new_cluster(sim, 0, |node| {
            node.register::<Unrelated>().table::<Unrelated>(Durable).task::<Unrelated>()
        })
        .await;
        let mut without = Vec::new();
        for name in ["jobs", "visits", "accounts"] {
            let error = node.restore(&mut Cursor::new(FORMAT_1), &without).await.unwrap_err();
            assert!(
                matches!(error, RestoreError::UnknownShape { service, .. } if service == name),
                "{error}"
            );
            without.push(name.to_owned());
        }

        let (_new, node) =
            new_cluster(sim, 10, |node| node.register::<Account>().table::<Visits>(Durable)).await;
        assert!(matches!(restore(&node, FORMAT_1).await, Err(RestoreError::UnknownService { .. })));
        node.restore(&mut Cursor::new(FORMAT_1), &["jobs".into()]).await.unwrap();
        assert_eq!(bank::total(&node).await, Ok(TOTAL));
    });
}

#[test]
fn changed_types_are_converted() {
    simulate(1, async |sim| {
        let (_new, node) =
            new_cluster(sim, 0, |node| node.register::<Cents>().table::<Cents>(Durable).task::<Cents>())
                .await;
        restore(&node, FORMAT_1).await.unwrap();

        assert_eq!(node.table::<Cents>().cents("charge").await, Ok(100));
        assert_eq!(node.registers::<Cents>().get("0").await.unwrap().unwrap().value.cents(), 100);
        assert_eq!(node.tasks::<Cents>().get("charge").await.unwrap().unwrap().task.unwrap().cents(), 700);
    });
}

#[wire]
#[derive(Default, Mergeable)]
struct RatedVisits {
    visits: Visits,
    stars: Greatest<u8>,
}

#[table("visits")]
impl RatedVisits {
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Visits>(|visits| Self { visits, ..Self::default() })
            .until_all_upgraded(|rated| rated.visits);
    }

    #[update(2)]
    fn rate(&mut self, stars: u8) -> u8 {
        self.stars.put(stars);
        *self.stars.get()
    }
}

#[test]
fn a_cluster_that_was_founded_with_too_old_a_release_restores_after_its_upgrade() {
    simulate(1, async |sim| {
        let later = |node: rondel_core::node::Builder| node.table::<RatedVisits>(Durable);
        let (_old, node) = super::old_cluster(sim, later).await;
        node.table::<RatedVisits>().rate("ada", 5).await.unwrap();
        let backup = super::back_up(&node).await.unwrap();

        let (new, node) = new_cluster(sim, 10, |node| node.table::<Visits>(Durable)).await;
        assert!(restore(&node, &backup).await.is_err());
        for number in new.nodes() {
            new.upgrade(number, later).await.unwrap();
        }

        let node = new.node(10).await;
        restore(&node, &backup).await.unwrap();
        assert_eq!(node.table::<RatedVisits>().rate("ada", 1).await, Ok(5));
    });
}

/// Takes the place of each of the bank's types. The bytes of an account would be valid for it.
#[wire]
#[derive(Default, Mergeable)]
struct Unrelated {
    low: Greatest<u32>,
    high: Greatest<u32>,
}

#[table("visits")]
impl Unrelated {
    #[update(1)]
    fn raise(&mut self, low: u32) -> bool {
        self.low.put(low)
    }
}

impl Register for Unrelated {
    const NAME: &'static str = "accounts";
}

impl Task for Unrelated {
    const NAME: &'static str = "jobs";

    async fn run(self, _: &Cluster, _: &Run) -> Result<Next<Self>, BoxError> {
        Ok(Next::Done)
    }
}

/// Takes the place of each of the bank's types, and converts them.
#[wire]
#[derive(Default, Mergeable)]
struct Cents {
    amount: Greatest<u128>,
}

impl Cents {
    fn of(units: u64) -> Self {
        let mut cents = Self::default();
        cents.amount.put(u128::from(units) * 100);
        cents
    }
}

#[table("visits")]
impl Cents {
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Visits>(|visits| Self::of(visits.count()));
    }

    #[read]
    fn cents(&self) -> u128 {
        *self.amount.get()
    }
}

impl Register for Cents {
    const NAME: &'static str = "accounts";

    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<Account>().map(|account| Self::of(account.balance))
    }
}

impl Task for Cents {
    const NAME: &'static str = "jobs";

    async fn run(self, _: &Cluster, _: &Run) -> Result<Next<Self>, BoxError> {
        Ok(Next::Done)
    }

    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<Job>().map(|_| Self::of(7))
    }
}
