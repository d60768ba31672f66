//! A cache of the causal contexts that a benchmark has seen.

use bytes::Bytes;
use std::{cell::RefCell, collections::BTreeMap};

/// Capacity of the cache. Puts to further keys are blind writes.
const KEYS_MAX: usize = 1 << 20;

/// The latest causal context of each key.
#[derive(Debug, Default)]
pub(super) struct Contexts(RefCell<BTreeMap<u64, Bytes>>);

impl Contexts {
    /// Returns the context for a put to `key`.
    pub(super) fn of(&self, key: u64) -> Option<Bytes> {
        self.0.borrow().get(&key).cloned()
    }

    /// Remembers the context of an answer.
    pub(super) fn saw(&self, key: u64, context: &Bytes) {
        let mut seen = self.0.borrow_mut();
        if seen.len() < KEYS_MAX || seen.contains_key(&key) {
            // Copy it, since a slice would keep the whole response alive.
            seen.insert(key, Bytes::copy_from_slice(context));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_context_counts() {
        let contexts = Contexts::default();
        assert_eq!(contexts.of(1), None);
        contexts.saw(1, &Bytes::from_static(b"a"));
        contexts.saw(1, &Bytes::from_static(b"b"));
        assert_eq!((contexts.of(1), contexts.of(2)), (Some(Bytes::from_static(b"b")), None));
    }
}
