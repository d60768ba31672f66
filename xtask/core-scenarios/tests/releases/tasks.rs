//! A task type that gains a field.

use super::{assert_says, run, upgrade, wait};
use rondel_core::{prelude::*, register::EarlierValue, task::*};
use std::cell::RefCell;

thread_local! {
    /// The attempt number and the subject of each run in this test's simulation.
    static SENT: RefCell<Vec<(u32, u64)>> = RefCell::default();
}

macro_rules! mail {
    ($name:ident { $($subject:ident)? } $($conversions:tt)*) => {
        #[wire]
        struct $name {
            to: u64,
            $($subject: u64)?
        }

        impl Task for $name {
            const NAME: &'static str = "mails";

            async fn run(self, _: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
                SENT.with_borrow_mut(|sent| sent.push((run.attempt, 0 $(+ self.$subject)?)));
                Ok(Next::Done)
            }

            $($conversions)*
        }
    };
}

mail!(First {});
mail!(Unconverted { subject });
mail!(Migrating { subject }
    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<First>().map(|old| Self { to: old.to, subject: 0 })
    }
);
mail!(Second { subject }
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<First>(|old| Self { to: old.to, subject: 0 }).until_all_upgraded(|new| First { to: new.to });
    }
);

#[test]
fn a_node_leaves_the_tasks_that_it_cannot_decode_and_runs_them_after_its_upgrade() {
    run(
        |node| node.task::<First>(),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.task_with_workers::<Migrating>(0)).await;
            let mails = cluster.node(0).await.tasks();
            for to in 0..30 {
                mails.schedule(&format!("mail-{to}"), &Migrating { to, subject: 7 }, 0).await.unwrap();
            }

            upgrade(cluster, &[1], |node| node.task::<First>()).await;
            cluster.node(1).await.tasks().schedule("old", &First { to: 1 }, 0).await.unwrap();
            wait(cluster, 20).await;
            assert_eq!(SENT.take(), [(1, 0)]);

            upgrade(cluster, &[1], |node| node.task::<Migrating>()).await;
            wait(cluster, 10).await;
            assert_eq!(SENT.take(), [(1, 7); 30]);
        },
    );
}

#[test]
fn tasks_keep_their_earlier_shape_until_the_commit_and_are_then_rewritten() {
    run(
        |node| node.task::<First>(),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.task_with_workers::<Second>(0)).await;
            let node = cluster.node(0).await;
            let later_ms = node.env().unix_ms() + 240_000;

            node.tasks().schedule("later", &Second { to: 1, subject: 0 }, later_ms).await.unwrap();
            node.tasks().schedule_after_run("now", &Second { to: 1, subject: 0 }, 0).await.unwrap();
            assert_says(
                &node.tasks().schedule("new", &Second { to: 1, subject: 7 }, 0).await.unwrap_err(),
                "node-1",
            );
            wait(cluster, 5).await;
            assert_eq!(SENT.take(), [(1, 0)]);

            assert_says(&cluster.upgrade(1, |node| node.task::<Unconverted>()).await.unwrap_err(), "`later`");
            upgrade(cluster, &[1, 2], |node| node.task::<Second>()).await;
            node.operator().use_new_layouts().await.unwrap();
            wait(cluster, 140).await;

            upgrade(cluster, &[0, 1, 2], |node| node.task::<Unconverted>()).await;
            assert_eq!(SENT.take(), []);
            wait(cluster, 100).await;
            assert_eq!(SENT.take(), [(1, 0)]);
        },
    );
}

#[test]
fn a_node_that_changes_an_unused_type_without_a_conversion_is_reported_and_can_roll_back() {
    run(
        |node| node.task::<First>(),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.task::<Unconverted>()).await;
            let mails = cluster.node(0).await.tasks();
            assert_says(
                &mails.schedule("new", &Unconverted { to: 1, subject: 7 }, 0).await.unwrap_err(),
                "node-1",
            );
            let old = cluster.node(1).await;
            old.tasks().schedule("old", &First { to: 1 }, old.env().unix_ms() + 20_000).await.unwrap();

            wait(cluster, 10).await;
            assert!(format!("{:?}", old.env().workers()).contains("no conversion connects the two: node-0"));

            upgrade(cluster, &[0], |node| node.task::<First>()).await;
            wait(cluster, 15).await;
            assert_eq!(SENT.take(), [(1, 0)]);
        },
    );
}
