//! Mailboxes, memory and sizes are bounded, and a refused call has no effect.

use super::*;

#[test]
fn a_full_mailbox_refuses_further_calls() {
    simulate_with(1, identity, async |bank| {
        let calls = (0..1030).map(|entry| bank.accounts().credit("ada", entry)).collect();
        let replies = bank.queued("ada", calls).await;

        assert_eq!(replies[1024..], vec![Err(EntityError::Overloaded); 6]);
        assert_eq!(bank.entries("ada").await, Vec::from_iter(0..1024));
        assert_eq!(bank.count("refusals_total"), 6);
    });
}

#[test]
fn waiting_calls_hold_at_most_8_mib_per_entity_and_64_mib_per_node() {
    simulate_with(1, identity, async |bank| {
        let accepted = async |key: u32| {
            let key = key.to_string();
            let calls = (0..9).map(|_| bank.accounts().repeat(&key, text(1020 << 10), 0)).collect();
            let mut replies = bank.queued(&key, calls).await;
            replies.retain(|reply| *reply != Err(EntityError::Overloaded));
            assert!(replies.iter().all(Result::is_ok));
            replies.len()
        };
        assert_eq!(join_all((0..9).map(accepted)).await.iter().sum::<usize>(), 64);
        assert_eq!(accepted(0).await, 8);
    });
}

#[test]
fn memory_pressure_evicts_the_least_recently_used_instances() {
    simulate_with(
        1,
        |node| node.entity_memory(1 << 20),
        async |bank| {
            for key in 0..30 {
                bank.run("busy", &[Pad(50_000)]).await;
                bank.run(&key.to_string(), &[Book(key), Pad(50_000)]).await;
                bank.sim.sleep(MOMENT / 4).await;
            }
            bank.sim.sleep(MOMENT * 2).await;

            assert!(bank.node().live_entities() <= 20);
            assert!(bank.count("memory_bytes") <= 1 << 20);
            assert!(bank.count("evictions_total") >= 11);
            assert_eq!(["0", "29"].map(|key| bank.world().hosts(key).len()), [0, 1]);
            assert_eq!(bank.world().instances.iter().filter(|it| it.key == "busy").count(), 1);
            assert_eq!(bank.run("0", &[Book(1)]).await, 2);
        },
    );
}

#[test]
fn a_turn_that_exceeds_a_size_limit_fails_without_an_effect() {
    simulate_with(1, identity, async |bank| {
        let accounts = bank.accounts();
        let too_much = [
            vec![Pad(257 << 10)],
            vec![Mail(2 << 20); 2],
            vec![credit("bob", 1); 16_385],
            vec![credit(&text(1025), 1)],
        ];
        for script in too_much {
            assert_fails(accounts.run("ada", [vec![Book(1)], script].concat()).await, "");
        }
        assert_fails(accounts.credit(text(1025), 1).await, "key");
        assert_fails(accounts.repeat("ada", text(1025 << 10), 0).await, "argument");
        assert_fails(accounts.repeat("ada", text(1025), 1024).await, "reply");
        assert_fails(accounts.repeat("ada", text(17), 1024).request_id("id").await, "reply");
        assert!(bank.stored_keys().await.is_empty());

        accounts.repeat("ada", text(1023 << 10), 1).await.unwrap();
        accounts.repeat("ada", text(15), 1024).request_id("id").await.unwrap();
        bank.run(&text(1024), &[Pad(255 << 10), Mail(255 << 10)]).await;
        bank.run("ada", &vec![credit("bob", 1); 1024]).await;
        bank.drain().await;
        assert_eq!(bank.entries("bob").await.len(), 1024);
    });
}
