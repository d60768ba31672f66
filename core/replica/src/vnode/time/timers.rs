//! The timers of one lane, which share one sleep.

use crate::env::{BoxFuture, Env};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    time::Instant,
};

pub(crate) struct Timers<K> {
    by_time: BTreeSet<(Instant, K)>,
    by_key: BTreeMap<K, Instant>,
    sleep: Option<(Instant, BoxFuture)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_time: BTreeSet::new(), by_key: BTreeMap::new(), sleep: None }
    }
}

impl<K: Ord + Copy> Timers<K> {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(crate) fn is_set(&self, key: K) -> bool {
        self.by_key.contains_key(&key)
    }

    /// Sets a key's timer, in place of any earlier one.
    pub(crate) fn set(&mut self, key: K, at: Instant) {
        self.cancel(key);
        self.by_key.insert(key, at);
        self.by_time.insert((at, key));
    }

    pub(crate) fn cancel(&mut self, key: K) {
        if let Some(at) = self.by_key.remove(&key) {
            self.by_time.remove(&(at, key));
        }
    }

    /// Removes and returns the timers that are due.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<K> {
        let due = self.by_time.iter().take_while(|(at, _)| *at <= now);
        let due = Vec::from_iter(due.map(|(_, key)| *key));
        due.iter().for_each(|key| self.cancel(*key));
        due
    }

    /// Waits until a timer is due. It may be cancelled.
    pub(crate) async fn wait(&mut self, env: &Env) {
        let Some((first, _)) = self.by_time.first() else { return pending().await };
        self.sleep.take_if(|(until, _)| until != first);

        let (_, sleep) = self.sleep.get_or_insert_with(|| (*first, env.sleep_until(*first)));
        sleep.await;
        self.sleep = None;
    }
}
