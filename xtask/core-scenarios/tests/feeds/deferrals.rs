//! Changes that a reader puts back, and keys that an operator retries.

use super::*;
use rondel_core::feed::Deferral;

const DELAY: Duration = Duration::from_secs(100);

impl Rig {
    /// Defers the pending change of [`KEY`].
    async fn defer(&self, node: u32, error: &str) {
        let mut deferral = Deferral::new(self.peek(node).await.remove(0).receipt);
        deferral.delay = Some(DELAY);
        deferral.error = error.into();
        self.feed(node).await.defer(&[deferral]).await.unwrap();
    }

    async fn attempts(&self, node: u32) -> Vec<u32> {
        self.peek(node).await.iter().map(|change| change.attempts).collect()
    }
}

#[test]
fn a_deferred_change_is_listed_and_returns_after_its_delay_or_a_write() {
    run(3, async |rig| {
        let [first, second, _] = rig.owners;
        rig.create(of_bits()).await;
        rig.add(first, 1).await;
        rig.defer(first, "once").await;
        assert!(rig.drain(second).await.is_empty());

        rig.wait(DELAY).await;
        assert_eq!(rig.attempts(second).await, [1]);
        rig.defer(second, "twice").await;
        let feed = rig.feed(first).await;
        let failing = feed.failing_keys().await;
        assert!(failing.iter().map(|it| (&it.key[..], it.attempts, &*it.error)).eq([(
            KEY.as_bytes(),
            2,
            "twice"
        )]));
        assert_eq!(feed.status().await.pending, 1);

        rig.add(first, 2).await;
        assert_eq!(rig.attempts(second).await, [0]);
        assert_eq!(feed.failing_keys().await, []);
    });
}

#[test]
fn a_deferral_survives_restarts_and_a_replica_that_has_missed_it() {
    run(3, async |rig| {
        let [first, _, third] = rig.owners;
        rig.create(of_bits()).await;
        rig.add(first, 1).await;
        rig.cut_off(Some(third)).await;
        rig.defer(first, "no").await;

        rig.cluster.restart(first);
        rig.cut_off(None).await;
        assert!(rig.drain(third).await.is_empty());
        rig.wait(DELAY).await;
        assert_eq!(rig.attempts(third).await, [1]);
    });
}

#[test]
fn a_deferred_change_counts_towards_the_retention() {
    run(3, async |rig| {
        let mut definition = of_bits();
        definition.retention = DELAY / 4;
        rig.create(definition).await;
        rig.add(0, 1).await;
        rig.defer(0, "no").await;

        rig.wait(DELAY - DETECTED).await;
        assert!(matches!(rig.feed(0).await.next(&Poll::default()).await, Err(FeedError::Expired { .. })));
    });
}

#[test]
fn a_retry_delivers_a_deferred_or_acknowledged_state_once_more() {
    run(3, async |rig| {
        rig.create(of_bits()).await;
        let feed = rig.feed(0).await;
        assert_eq!(feed.retry(KEY.as_bytes()).await, Ok(false));
        rig.add(0, 1).await;
        rig.defer(0, "no").await;

        for node in [1, 2] {
            assert_eq!(feed.retry(KEY.as_bytes()).await, Ok(true));
            assert_eq!(bits(&rig.drain(node).await), [1]);
            assert!(rig.drain(0).await.is_empty());
        }
    });
}
