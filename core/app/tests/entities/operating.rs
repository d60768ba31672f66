//! Watches, indexes, change handlers, upgrades and backups apply to entities.

use super::{account::Vault, *};
use rondel_core::{feed::Change, register::Versioned, request::IndexQuery};
use std::{cell::Cell, io::Cursor};
use tokio::io::AsyncReadExt as _;

#[test]
fn a_watch_an_index_and_a_change_handler_follow_the_state() {
    async fn record(node: Cluster, change: Change<Versioned<Account>>) -> Result<(), BoxError> {
        account::world(&node).changes.push((change.key.into(), change.value.map(|it| it.value.entries)));
        Ok(())
    }

    simulate_with(
        3,
        |node| node.on_entity_change::<Account>("changes", record),
        async |bank| {
            let query = IndexQuery { field: "overdrawn".into(), ..IndexQuery::default() };
            let mut watch = bank.accounts_at(1).entries("ada").watch();
            assert_eq!(watch.next().await, Some(vec![]));

            let steps = [
                (Book(-1), Some(vec![-1]), vec!["ada"]),
                (WakeInSecs(1), Some(vec![-1, WOKE]), vec![]),
                (credit("ada", -WOKE), Some(vec![-1, WOKE, -WOKE]), vec!["ada"]),
                (Delete, None, vec![]),
            ];
            for (id, (step, entries, overdrawn)) in steps.into_iter().enumerate() {
                bank.run_once("ada", id, &[step]).await;
                assert_eq!(watch.next().await.unwrap(), entries.clone().unwrap_or_default());
                bank.until(Some((b"ada".to_vec(), entries)), async || bank.world().changes.last().cloned())
                    .await;

                let page = bank.accounts().states().query(&query).await.unwrap();
                assert_eq!(Vec::from_iter(page.entries.into_iter().map(|entry| entry.key)), overdrawn);
            }
        },
    );
}

/// The next release of [`Account`], with another field and another method.
pub(super) mod next {
    use super::{Account, WOKE};
    use rondel_core::prelude::*;

    #[wire]
    #[derive(Default)]
    pub(in super::super) struct Savings {
        pub(in super::super) earlier: Account,
        pub(in super::super) rate: u32,
    }

    #[entity("accounts")]
    impl Savings {
        fn layouts(on: &mut Layouts<Self>) {
            on.was::<Account>(|earlier| Self { earlier, rate: 0 }).until_all_upgraded(|new| new.earlier);
        }

        #[call(3)]
        pub(in super::super) fn credit(&mut self, entry: i64) {
            self.earlier.entries.push(entry);
        }

        #[call(7)]
        pub(in super::super) fn set_rate(&mut self, rate: u32) {
            self.rate = rate;
        }

        /// The successor of `credit`, which fills the new field once it may.
        #[call(12)]
        pub(in super::super) fn credit_and_count(&mut self, entry: i64, cx: &mut Turn<Self>) -> u64 {
            self.credit(entry);
            self.rate += u32::from(cx.all_upgraded());
            self.earlier.entries.len() as u64
        }

        #[wake]
        fn wake(&mut self) {
            self.credit(WOKE);
        }
    }
}

#[test]
fn a_rolling_upgrade_keeps_state_timers_sends_and_replies() {
    use next::{Savings, SavingsCalls as _};

    simulate(async |bank| {
        let cluster = &bank.cluster;
        bank.world().declined = vec![9];
        bank.run("bob", &[Book(1), WakeInSecs(3600), credit("eve", 9)]).await;
        bank.accounts().credit("ada", 0).request_id("id").await.unwrap();
        bank.until(1, async || bank.tasks(TaskFilter::Failed).await.len()).await;

        // The host goes second, so that each release calls the other.
        let host = bank.host("ada");
        let order = [(host + 1) % 3, host, (host + 2) % 3];
        for node in order {
            bank.accounts_at(order[2]).credit("ada", 1).await.unwrap();
            assert_eq!(bank.accounts_at(order[2]).entries("ada").await.unwrap().last(), Some(&1));
            cluster.upgrade(node, Builder::entity::<Savings>).await.unwrap();
            cluster.settle().await.unwrap();

            let savings = cluster.node(node).await.entities::<Savings>();
            savings.credit("ada", 2).await.unwrap();
            let refused = savings.set_rate("ada", 5).await;
            assert!(matches!(refused, Err(EntityError::NotUpgraded(_))), "{refused:?}");
        }

        let node = bank.node();
        node.operator().use_new_layouts().await.unwrap();
        for number in order {
            bank.until(0, async || cluster.node(number).await.operator().upgrades().len()).await;
        }
        let savings = node.entities::<Savings>();
        savings.set_rate("ada", 5).await.unwrap();
        savings.credit("ada", 0).request_id("id").await.unwrap();

        node.task_type(Account::NAME).unwrap().retry("bob").await.unwrap();
        bank.sim.skip_time(Duration::from_hours(1));
        bank.drain().await;
        for (key, entries, rate) in
            [("ada", vec![0, 1, 2, 1, 2, 1, 2], 5), ("bob", vec![1, WOKE], 0), ("eve", vec![9], 0)]
        {
            let state = savings.states().get(key).await.unwrap().unwrap();
            assert_eq!((state.earlier.entries, state.rate), (entries, rate));
        }
        assert!(cluster.upgrade(0, Builder::entity::<Account>).await.is_err());
    });
}

#[test]
fn a_backup_during_transfers_restores_each_of_them_whole() {
    simulate_with(3, Builder::entity::<Vault>, async |bank| {
        bank.run("sleeper", &[WakeInSecs(3600)]).await;
        let next_amount = Cell::new(1);
        let is_over = Cell::new(false);
        let transfers = (0..4).map(async |teller| {
            let mut rng = bank.sim.rng(&format!("teller {teller}"));
            while !is_over.get() {
                let amount = next_amount.replace(next_amount.get() + 1);
                let send =
                    if teller == 0 { Deposit(amount) } else { credit(&rng.below(8).to_string(), amount) };
                bank.run(&rng.below(8).to_string(), &[Book(-amount), send]).await;
                bank.sim.sleep(MOMENT / 50).await;
            }
        });

        // The narrow pipe stalls the backup, while further transfers commit.
        let (mut output, mut input) = tokio::io::duplex(256);
        let mut backup = Vec::new();
        let write = async move { bank.node().back_up(&mut output).await.unwrap() };
        let read = async {
            while input.read_buf(&mut backup).await.unwrap() > 0 {
                bank.sim.sleep(MOMENT / 50).await;
            }
            is_over.set(true);
        };
        join(join(write, read), join_all(transfers)).await;
        (0..3).for_each(|node| bank.cluster.kill(node));

        let mut restored = Bank::new(&bank.sim, 3, Builder::entity::<Vault>);
        restored.cluster = restored.cluster.numbered_from(10);
        restored.cluster.form().await;
        restored.node().restore(&mut Cursor::new(backup), &[]).await.unwrap();
        restored.until(1, async || restored.tasks(TaskFilter::All).await.len()).await;

        // Amounts are unique, so a lost and a repeated transfer can't cancel out.
        let mut entries =
            restored.node().entities::<Vault>().states().get("vault").await.unwrap().unwrap().entries;
        let mut scan = restored.accounts().states().scan();
        while let Some((_, account)) = scan.next().await.unwrap() {
            entries.extend(account.entries);
        }
        entries.sort_by_key(|entry| entry.abs());
        assert_eq!(entries.chunks(2).find(|transfer| transfer.iter().sum::<i64>() != 0), None);

        bank.sim.skip_time(Duration::from_hours(1));
        restored.until(vec![WOKE], async || restored.entries("sleeper").await).await;
    });
}
