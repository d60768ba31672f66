//! An expiring cache for a lane, bounded by age and by number of entries.

use rustc_hash::FxHashMap;
use std::{
    collections::VecDeque,
    hash::Hash,
    time::{Duration, Instant},
};

/// The retention time: twice the maximum deadline of a request.
pub(crate) const REMEMBERED_FOR: Duration = Duration::from_secs(120);
/// The maximum number of entries. The oldest is evicted first.
pub(crate) const REMEMBERED_MAX: usize = 65_536;

pub(crate) struct Lately<K, V> {
    items: FxHashMap<K, V>,
    order: VecDeque<(Instant, K)>,
}

impl<K, V> Default for Lately<K, V> {
    fn default() -> Self {
        Self { items: FxHashMap::default(), order: VecDeque::new() }
    }
}

impl<K: Clone + Eq + Hash, V> Lately<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.items.get(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn remember(&mut self, key: K, value: V, now: Instant) {
        self.forget_old(now);
        if self.items.insert(key.clone(), value).is_none() {
            self.order.push_back((now, key));
        }
    }

    /// Evicts expired entries and releases their memory.
    pub(crate) fn tidy_up(&mut self, now: Instant) {
        self.forget_old(now);
        if self.items.len() < self.items.capacity() / 4 {
            self.items.shrink_to_fit();
            self.order.shrink_to_fit();
        }
    }

    /// Evicts expired entries, and makes room for one more.
    fn forget_old(&mut self, now: Instant) {
        while self.order.front().is_some_and(|(at, _)| *at + REMEMBERED_FOR < now)
            || self.order.len() >= REMEMBERED_MAX
        {
            if let Some((_, old)) = self.order.pop_front() {
                self.items.remove(&old);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Instant {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { crate::env::Env::production().now() })
    }

    #[test]
    fn time_and_number_bound_what_is_remembered() {
        let (mut lately, start) = (Lately::default(), now());
        lately.remember(0, 'a', start);
        lately.remember(1, 'b', start + REMEMBERED_FOR);
        assert_eq!(lately.get(&0), Some(&'a'));
        let later = start + REMEMBERED_FOR + Duration::from_nanos(1);
        for number in 2..=REMEMBERED_MAX {
            lately.remember(number, 'c', later);
        }
        assert_eq!(lately.get(&0), None, "its time was up");
        assert_eq!(lately.get(&1), Some(&'b'));
        lately.remember(usize::MAX, 'd', later);
        assert_eq!(lately.get(&1), None, "it was the oldest of too many");
        assert_eq!((lately.items.len(), lately.order.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
    }

    #[test]
    fn what_is_forgotten_takes_no_memory() {
        let (mut lately, start) = (Lately::default(), now());
        for number in 0..1000 {
            lately.remember(number, [0_u8; 100], start);
        }
        lately.tidy_up(start + REMEMBERED_FOR);
        assert_eq!(lately.items.len(), 1000);
        lately.tidy_up(start + REMEMBERED_FOR * 2);
        assert_eq!((lately.items.capacity(), lately.order.capacity()), (0, 0));
    }
}
