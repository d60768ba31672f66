//! Decides whether a task yields to other tasks, so that their items join its batch.

/// How many lone items may pass between two yields that test for load.
const SKIPS_MAX: u8 = 31;

/// The yield policy of a task that works in batches.
///
/// Each yield polls the sockets and may wake another thread, which a lone client pays for with every request. So after a yield
/// that has brought nothing, a growing number of lone items goes ahead without one.
#[derive(Debug, Default)]
pub struct YieldBackoff {
    skips: u8,
    skips_left: u8,
}

impl YieldBackoff {
    /// Returns whether to yield before a batch that has this many items so far. If so, call [`Self::yielded`] afterwards.
    pub fn should_yield(&mut self, items: usize) -> bool {
        if items > 1 || self.skips_left == 0 {
            return true;
        }
        self.skips_left -= 1;
        false
    }

    /// Records the size of a batch after its yields.
    pub fn yielded(&mut self, items: usize) {
        self.skips = if items > 1 { 0 } else { (2 * self.skips + 1).min(SKIPS_MAX) };
        self.skips_left = self.skips;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the yields before 1,000 batches, each of which begins with one item and grows to `items` during a yield.
    fn yields(backoff: &mut YieldBackoff, items: usize) -> usize {
        let mut yields = 0;
        for _ in 0..1_000 {
            if backoff.should_yield(1) {
                backoff.yielded(items);
                yields += 1;
            }
        }
        yields
    }

    #[test]
    fn yields_are_rare_without_load_and_resume_with_it() {
        let mut backoff = YieldBackoff::default();
        assert!(yields(&mut backoff, 1) < 40);
        assert!(backoff.should_yield(2));
        assert!(yields(&mut backoff, 2) >= 1_000 - usize::from(SKIPS_MAX));
    }
}
