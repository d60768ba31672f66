//! Which records of a file are done, while many are under way at once: where an import can go on that was interrupted.

use std::collections::BTreeSet;

/// The records that have been taken from the file, in their order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Taken {
    /// The first that has not been taken.
    next: u64,
    has_begun: bool,
    under_way: BTreeSet<u64>,
    /// The first that ended without being done.
    given_up: Option<u64>,
}

impl Taken {
    /// Of a file whose first so many records were done before.
    pub(super) fn from(done: u64) -> Self {
        Self { next: done, has_begun: false, under_way: BTreeSet::new(), given_up: None }
    }

    /// The next record is taken; `first` runs if it is the first.
    pub(super) fn begin(&mut self, number: u64, first: impl FnOnce()) {
        if !std::mem::replace(&mut self.has_begun, true) {
            first();
        }
        self.next = number + 1;
        self.under_way.insert(number);
    }

    /// It needs not be tried again, or it does.
    pub(super) fn end(&mut self, number: u64, is_done: bool) {
        self.under_way.remove(&number);
        if !is_done {
            self.given_up = Some(self.given_up.map_or(number, |first| first.min(number)));
        }
    }

    pub(super) fn under_way(&self) -> usize {
        self.under_way.len()
    }

    /// The number of records that have ended or were skipped, or `None` while none is under way.
    pub(super) fn progress(&self) -> Option<u64> {
        (!self.under_way.is_empty()).then(|| self.next - self.under_way.len() as u64)
    }

    /// How many from the beginning of the file are done, without a gap.
    pub(super) fn done(&self) -> u64 {
        let first = self.under_way.first().into_iter().chain(&self.given_up).min();
        first.copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_goes_on_at_the_first_record_that_is_not_done() {
        let mut taken = Taken::from(100);
        assert_eq!(taken.done(), 100);
        (100..110).for_each(|number| taken.begin(number, || ()));
        for done in [101, 102, 100, 104] {
            taken.end(done, true);
        }
        assert_eq!((taken.done(), taken.under_way()), (103, 6));
        taken.end(105, false);
        (0..10).for_each(|number| taken.end(100 + number, true));
        assert_eq!((taken.done(), taken.under_way()), (105, 0));
    }

    #[test]
    fn all_are_done_once_none_is_under_way() {
        let mut taken = Taken::from(0);
        let mut times = 0;
        (0..3).for_each(|number| taken.begin(number, || times += 1));
        (0..3).for_each(|number| taken.end(number, true));
        assert_eq!((taken.done(), times), (3, 1));
    }
}
