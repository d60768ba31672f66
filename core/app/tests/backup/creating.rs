//! A backup is complete and has each transaction whole, or it fails.

use super::{DETECTION, back_up, kill_all, new_cluster, old_cluster, restore, simulate};
use crate::bank::{self, Account, TOTAL, Visits, VisitsCalls as _};
use futures_util::future::try_join_all;
use rondel_core::{
    Cluster,
    backup::{BackupError, verify},
    node::Builder,
    register::Register,
    testing::{Link, nemesis::Draw},
    wire,
};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

#[test]
fn backups_during_transfers_and_faults_keep_the_total() {
    const WINDOW: Duration = Duration::from_secs(20);

    let seeds = std::env::var("BACKUP_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        simulate(seed, async |sim| {
            let (old, node) = old_cluster(sim, |node| bank::add_services(node).worker("load", load)).await;
            bank::open_accounts(&node).await.unwrap();

            let faults = Draw { window: WINDOW, ..Draw::new(3) }.schedule(&mut sim.rng("faults"));
            let link = Link::default();
            let mut backups = Vec::new();
            let take_backups = async {
                let mut rng = sim.rng("nodes");
                while backups.len() < 4 {
                    sim.sleep(WINDOW / 6).await;
                    let Some(node) = old.running(*rng.choose(&old.nodes()).unwrap()) else { continue };
                    // A call on a node that is killed may never return.
                    tokio::select! {
                        biased;
                        backup = back_up(&node) => backups.extend(backup),
                        () = sim.sleep(WINDOW) => {}
                    }
                }
            };
            tokio::join!(faults.play(&old, &link), take_backups);
            kill_all(&old);

            for (backup, first) in backups.iter().zip([10, 20, 30, 40]) {
                let (new, node) = new_cluster(sim, first, bank::add_services).await;
                restore(&node, backup).await.unwrap();
                assert_eq!(bank::total(&node).await, Ok(TOTAL), "seed {seed}");
                kill_all(&new);
            }
        });
    }
}

async fn load(node: Cluster) {
    loop {
        if node.uses_transactions() {
            bank::transfer_at_random(&node).await;
        }
        node.env().sleep(Duration::from_millis(40)).await;
    }
}

/// The second entry of each booking.
#[wire]
struct Ledger {
    balance: u64,
}

impl Register for Ledger {
    const NAME: &'static str = "ledgers";
}

#[test]
fn a_transaction_between_the_reads_of_two_register_types_is_not_split() {
    simulate(1, async |sim| {
        let application = |node: Builder| bank::add_services(node).register::<Ledger>();
        let (_old, node) = old_cluster(sim, application).await;
        let book = async |balance| {
            let mut transaction = node.transaction();
            transaction.set(&node.registers(), "ada", &Account { balance });
            transaction.set(&node.registers(), "ada", &Ledger { balance });
            transaction.commit().await.unwrap();
        };
        book(0).await;

        // The narrow pipe stalls the backup at each frame, while further transactions commit.
        let (mut output, mut input) = tokio::io::duplex(16);
        let mut backup = Vec::new();
        let write = async {
            node.back_up(&mut output).await.unwrap();
            drop(output);
        };
        let read = async {
            while input.read_buf(&mut backup).await.unwrap() > 0 {
                book(backup.len() as u64).await;
            }
        };
        tokio::join!(write, read);

        let (_new, node) = new_cluster(sim, 10, application).await;
        restore(&node, &backup).await.unwrap();
        let account = node.registers::<Account>().get("ada").await.unwrap().unwrap();
        let ledger = node.registers::<Ledger>().get("ada").await.unwrap().unwrap();
        assert_eq!(account.value.balance, ledger.value.balance);
    });
}

#[test]
fn the_scan_of_a_snapshot_has_a_key_that_a_later_transaction_has_deleted() {
    simulate(1, async |sim| {
        let (_old, node) = old_cluster(sim, bank::add_services).await;
        bank::open_accounts(&node).await.unwrap();
        let snapshot = node.snapshot().await.unwrap();
        assert!(bank::transfer(&node, 0, 99).await);
        sim.sleep(Duration::from_secs(1)).await;

        let mut scan = snapshot.scan(&node.registers::<Account>());
        let mut accounts = Vec::new();
        while let Some((key, _)) = scan.next().await.unwrap() {
            accounts.push(str::from_utf8(&key).unwrap().parse::<u64>().unwrap());
        }
        accounts.sort_unstable();
        assert_eq!(accounts, (0..TOTAL).collect::<Vec<_>>());
    });
}

#[test]
fn a_backup_needs_two_of_three_nodes_even_if_one_of_them_has_missed_writes() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, bank::add_services).await;
        node.enable_transactions().await.unwrap();
        old.isolate(2);
        sim.sleep(DETECTION).await;
        bank::open_accounts(&node).await.unwrap();
        node.table::<Visits>().add("home", 5).await.unwrap();

        old.kill(1);
        old.heal();
        sim.sleep(DETECTION).await;
        let backup = back_up(&old.node(2).await).await.unwrap();

        old.kill(2);
        let mut partial = Vec::new();
        assert!(node.back_up(&mut partial).await.is_err());
        assert!(verify(&mut &partial[..]).await.is_err());

        let (_new, node) = new_cluster(sim, 10, bank::add_services).await;
        restore(&node, &backup).await.unwrap();
        assert_eq!(bank::total(&node).await, Ok(TOTAL));
        assert_eq!(node.table::<Visits>().count("home").await, Ok(5));
        assert!(node.uses_transactions());
    });
}

#[test]
fn a_backup_of_several_batches_is_complete_while_slots_move() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, bank::add_services).await;
        let keys: Vec<String> = (0..1100).map(|key| key.to_string()).collect();
        bank::open_accounts(&node).await.unwrap();
        for keys in keys.chunks(100) {
            try_join_all(keys.iter().map(|key| node.table::<Visits>().add(key, 1).into_future()))
                .await
                .unwrap();
        }

        old.join(3).await;
        old.commit().await.unwrap();
        assert!(!node.operator().transfers().await.arriving.is_empty());
        let backup = back_up(&node).await.unwrap();
        kill_all(&old);

        let (_new, node) = new_cluster(sim, 10, bank::add_services).await;
        restore(&node, &backup).await.unwrap();
        assert_eq!(bank::total(&node).await, Ok(TOTAL));
        for keys in keys.chunks(100) {
            let counts = keys.iter().map(|key| node.table::<Visits>().count(key).into_future());
            assert_eq!(try_join_all(counts).await.unwrap(), [1; 100]);
        }
    });
}

#[test]
fn keys_with_one_replica_are_saved_and_fail_the_backup_while_a_node_is_down() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, |node| {
            node.table::<Visits>(rondel_core::prelude::Durable).register::<Account>()
        })
        .await;
        let keys: Vec<String> = (0..20).map(|key| format!("single-{key}")).collect();
        node.registers().set("triple", &Account { balance: 100 }).await.unwrap();
        for key in &keys {
            node.table::<Visits>().add(key, 1).n(1).await.unwrap();
            node.registers().n(1).set(key, &Account { balance: 1 }).await.unwrap();
        }
        let backup = back_up(&node).await.unwrap();

        old.kill(2);
        sim.sleep(DETECTION).await;
        let error = back_up(&node).await.unwrap_err();
        assert!(matches!(error, BackupError::Incomplete { service: "visits", .. }), "{error}");
        assert!(bank::total(&node).await.is_err());

        let (_new, node) = new_cluster(sim, 10, bank::add_services).await;
        restore(&node, &backup).await.unwrap();
        assert_eq!(bank::total(&node).await, Ok(120));
        let counts = keys.iter().map(|key| node.table::<Visits>().count(key).n(1).into_future());
        assert_eq!(try_join_all(counts).await.unwrap(), [1; 20]);
    });
}

#[test]
fn a_backup_fails_if_the_only_key_with_one_replica_is_on_a_node_that_is_down() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, |node| node.table::<Visits>(rondel_core::prelude::Durable)).await;
        node.table::<Visits>().add("single", 1).n(1).await.unwrap();

        for down in 0..3 {
            sim.sleep(DETECTION).await;
            old.kill(down);
            sim.sleep(DETECTION).await;
            back_up(&old.node((down + 1) % 3).await).await.unwrap_err();
            old.start(down);
        }
    });
}
