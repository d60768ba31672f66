//! The keys that hold a large value. A replica receives all siblings, so even a small put of such a key is a large write.

use crate::sim::combined::{
    ledger::{Key, Version, Versions},
    swarm::DataKind,
};
use std::time::Duration;

/// The large values that the clients have sent.
#[derive(Default)]
pub(super) struct LargeSiblings(Vec<LargeSibling>);

struct LargeSibling {
    key: (DataKind, Key),
    version: Version,
    /// When the first write whose context covers it has succeeded.
    replaced_at: Option<Duration>,
}

impl LargeSiblings {
    /// Records a large value before it is sent.
    pub(super) fn add(&mut self, key: (DataKind, Key), version: Version) {
        self.0.push(LargeSibling { key, version, replaced_at: None });
    }

    /// Records that a write has replaced these versions.
    pub(super) fn replace(&mut self, versions: &Versions, now: Duration) {
        for sibling in self.0.iter_mut().filter(|sibling| versions.contains(&sibling.version)) {
            sibling.replaced_at.get_or_insert(now);
        }
    }

    /// Whether the key may have held a large value at any time after `since`.
    pub(super) fn was_held(&self, key: (DataKind, Key), since: Duration) -> bool {
        self.0.iter().any(|sibling| sibling.key == key && sibling.replaced_at.is_none_or(|at| at > since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_of_a_large_value_is_large_and_only_until_that_is_replaced() {
        let second = Duration::from_secs;
        let key = (DataKind::Objects, 0);
        let mut siblings = LargeSiblings::default();
        siblings.add(key, 41);
        siblings.replace(&Versions::from([40]), second(1));

        assert!(siblings.was_held(key, second(2)));
        assert!(!siblings.was_held((DataKind::Objects, 1), second(2)));
        assert!(!siblings.was_held((DataKind::Lww, 0), second(2)));

        siblings.replace(&Versions::from([41]), second(3));
        assert!(siblings.was_held(key, second(2)));
        assert!(!siblings.was_held(key, second(3)));
    }
}
