//! Full outboxes push back and drain, and an operator sees and changes single sends.

use super::{operating::next::Savings, *};
use rondel_core::task::TaskState;

#[test]
fn entities_that_answer_each_other_drain_their_full_outboxes() {
    simulate(async |bank| {
        let volley =
            |from: &str, to: &str| bank.accounts().run(from, vec![Volley(to.into()); 1_500]).into_future();
        let replies = join_all([volley("ada", "bob"), volley("bob", "ada"), volley("eve", "ada")]).await;
        assert_eq!(replies, vec![Ok(Ok(0)); 3]);

        bank.drain().await;
        let counts = join_all(["ada", "bob", "eve"].map(async |key| bank.entries(key).await.len())).await;
        assert_eq!(counts, [4_500, 3_000, 1_500]);
        assert_eq!(bank.tasks(TaskFilter::Failed).await, []);
    });
}

#[test]
fn a_full_outbox_refuses_calls_that_send_and_defers_no_other() {
    simulate(async |bank| {
        bank.world().declined = vec![1];
        bank.run("ada", &vec![credit("bob", 1); 1_024]).await;
        assert_eq!(
            bank.accounts().run("ada", vec![Book(1), credit("eve", 2)]).await,
            Err(EntityError::Overloaded)
        );
        assert_eq!(bank.run("ada", &[Book(2)]).await, 1);

        // The instance ends, so the backlog comes from the index.
        bank.until(0, async || bank.world().hosts("ada").len()).await;
        let backlog = bank.node().task_type(Account::NAME).unwrap().backlog().await.unwrap().unwrap();
        assert!(backlog.sends == 1_024 && backlog.send_age >= Account::IDLE, "{backlog:?}");
    });
}

#[test]
fn a_fan_out_costs_each_receiver_no_more_than_a_small_one_does() {
    simulate(async |bank| {
        let bytes_per_send = async |hub: &str, receivers: u64| {
            let script = Vec::from_iter((0..receivers).map(|key| credit(&format!("{hub}/{key}"), 1)));
            let before = bank.bytes_sent();
            bank.run(hub, &script).await;
            bank.until(receivers, async || bank.world().attempts.len() as u64).await;
            bank.world().attempts.clear();
            (bank.bytes_sent() - before) / receivers
        };

        bytes_per_send("leases", 300).await;
        // One small fan-out costs half as much as another, depending on where its entities live.
        let mut small = 0;
        for hub in 0..16 {
            small += bytes_per_send(&format!("small{hub}"), 25).await / 16;
        }
        let receivers = std::env::var("ENTITY_RECEIVERS").map_or(1_100, |count| count.parse().unwrap());
        let large = bytes_per_send("large", receivers).await;
        assert!(
            large <= small * 3 / 2,
            "{large} bytes for each of {receivers} sends, and {small} for each of 25"
        );
    });
}

#[test]
fn a_hub_confirms_the_answers_to_its_fan_out_while_it_serves_calls() {
    // The greedy hub confirms each answer four times, so its outbox has no room for all.
    for hub in ["hub", "greedy"] {
        simulate(async |bank| {
            let script = Vec::from_iter((0..1_400).map(|key| Rally(format!("leaf/{key}"), 2)));
            bank.run(hub, &script).await;

            let own_ticks = std::cell::Cell::new(0);
            let answers = async || {
                own_ticks.set(own_ticks.get() + 1);
                bank.accounts().tick(hub).await.unwrap().parse::<u64>().unwrap() - own_ticks.get()
            };
            bank.until(1_400, answers).await;

            let discarded = bank.count("turns_total{outcome=\"failed\"}");
            assert!(if hub == "hub" { discarded == 0 } else { (1..700).contains(&discarded) }, "{discarded}");
        });
    }
}

#[test]
fn an_operator_lists_retries_and_cancels_single_sends() {
    simulate(async |bank| {
        let tasks = bank.node().task_type(Account::NAME).unwrap();
        bank.world().declined = vec![1, 4];
        bank.run("ada", &[credit("bob", 1), credit("bob", 2), credit("bob", 3), credit("eve", 4)]).await;
        let pending = async || tasks.pending("ada").await.unwrap();
        bank.until(2, async || {
            pending().await.iter().filter(|work| work.state == Some(TaskState::Failed)).count()
        })
        .await;

        let listed = pending().await;
        let id_of = |text: &str| listed.iter().find(|work| work.kind.to_string() == text).unwrap().id;
        assert_eq!(
            tasks.cancel_work("ada", id_of("send to accounts/bob: credit(arg0: 2)"), false).await,
            Ok(true)
        );
        assert_eq!(
            tasks.cancel_work("ada", id_of("send to accounts/bob: credit(arg0: 2)"), false).await,
            Ok(false)
        );
        assert_eq!(pending().await.len(), 3);

        bank.world().declined.clear();
        assert_eq!(tasks.retry_work("ada", id_of("send to accounts/bob: credit(arg0: 1)")).await, Ok(true));
        bank.until(1, async || pending().await.len()).await;
        assert_eq!(bank.entries("bob").await, [1, 3]);
        assert!(bank.entries("eve").await.is_empty());
    });
}

#[test]
fn a_cancel_spares_the_work_that_still_has_attempts() {
    simulate(async |bank| {
        bank.world().declined = vec![1, 2, WOKE];
        bank.run("ada", &[credit("eve", 1)]).await;
        bank.until(1, async || bank.tasks(TaskFilter::Failed).await.len()).await;

        let tasks = bank.node().task_type(Account::NAME).unwrap();
        bank.run("ada", &[credit("bob", 2), WakeInSecs(0)]).await;
        bank.until(3, async || {
            tasks.pending("ada").await.unwrap().iter().filter(|work| work.attempts > 0).count()
        })
        .await;
        assert_eq!(tasks.cancel("ada").await, Ok(true));

        bank.world().declined.clear();
        bank.drain().await;
        assert_eq!(
            join_all(["ada", "bob", "eve"].map(|key| bank.entries(key))).await,
            [vec![WOKE], vec![2], vec![]]
        );
    });
}

#[test]
fn a_release_that_lacks_the_method_of_a_stored_send_says_so() {
    simulate(async |bank| {
        bank.world().declined = vec![1];
        bank.run("ada", &[credit("bob", 1), Volley("bob".into())]).await;
        bank.until(1, async || bank.tasks(TaskFilter::Failed).await.len()).await;
        let missing = async |node| {
            let backlog = bank
                .cluster
                .node(node)
                .await
                .task_type(Account::NAME)
                .unwrap()
                .backlog()
                .await
                .unwrap()
                .unwrap();
            Vec::from_iter(backlog.missing_methods.into_iter().map(|method| (method.number, method.sender)))
        };

        bank.cluster.upgrade(0, Builder::entity::<Savings>).await.unwrap();
        bank.cluster.settle().await.unwrap();
        assert_eq!(missing(0).await, [(8, "ada".into())]);
        assert_eq!(missing(1).await, []);
    });
}
