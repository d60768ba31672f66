//! A pure model of the writes to each key in a pair run, and of the responses that are valid.
//!
//! Each key has one sequential writer, so it has few versions, and the model knows which ones each write replaced. A response
//! must reflect every write that was acknowledged before the request, as long as a node with that write is reachable. A write
//! acknowledged by d replicas may be missing only if d of the nodes that can hold it are unreachable or have since lost their
//! disks (docs/internals/replication.md, the fault model).

use super::few::BitSet;
use crate::sim::history::SiblingId;
use std::{collections::BTreeMap, fmt, time::Duration};

/// A key of the run, by its number.
pub(super) type Key = u32;

/// One write of a key. Its number is its place among the writes of the key.
#[derive(Debug, Clone)]
pub(super) struct Write {
    /// The index term of its value, or `None` for a delete.
    pub(super) group: Option<u8>,
    /// The writes that it replaces, and what these had replaced.
    pub(super) replaces: BitSet,
    /// The siblings that its writer had seen. A retried write can have a second sibling, which nothing has replaced.
    pub(super) context: Vec<SiblingId>,
    pub(super) began: Duration,
    pub(super) told: WriteOutcome,
    /// The nodes that may have had the write when it was acknowledged.
    pub(super) holders: BitSet,
    /// How many of these have it for certain.
    pub(super) copies: u32,
}

impl fmt::Display for Write {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, replaces, began, told, holders, copies, .. } = self;
        let what = if group.is_some() { "a value" } else { "a delete" };
        write!(out, "{what} at {:.3} s", began.as_secs_f64())?;
        if !replaces.is_empty() {
            write!(out, " that replaces {replaces:?}")?;
        }
        match told {
            WriteOutcome::Unknown => write!(out, ", unknown"),
            WriteOutcome::NotDone => write!(out, ", not done"),
            WriteOutcome::Done(at) => {
                write!(out, ", acknowledged at {:.3} s by {copies} or more of {holders:?}", at.as_secs_f64())
            }
        }
    }
}

/// The response to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// No response yet, or an unknown outcome.
    Unknown,
    /// Acknowledged at this time.
    Done(Duration),
    /// Refused, and never applied.
    NotDone,
}

/// The time of a read, and the nodes that its coordinator can reach.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadWindow {
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) heard: BitSet,
}

/// The history of all writes.
#[derive(Debug, Default)]
pub(super) struct Book {
    keys: BTreeMap<Key, Vec<Write>>,
    /// Disks that lost what they had.
    lost: Vec<(Duration, u32)>,
    /// The majority of owners, if every node owns every key. A listing reaches that many or fails.
    most: Option<u32>,
}

/// Whether a key is to be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListExpectation {
    Must,
    May,
    MustNot,
}

impl Book {
    /// A history for a cluster of `owners` nodes, each of which owns every key.
    pub(super) fn of_all(owners: u32) -> Self {
        Self { most: Some(owners / 2 + 1), ..Self::default() }
    }

    /// Records the start of a write, and returns its number.
    pub(super) fn begin(
        &mut self,
        key: Key,
        group: Option<u8>,
        context: Vec<SiblingId>,
        began: Duration,
    ) -> u32 {
        let writes = self.keys.entry(key).or_default();
        let replaces = closure(writes, writes_of(&context));
        writes.push(Write {
            group,
            replaces,
            context,
            began,
            told: WriteOutcome::Unknown,
            holders: BitSet::default(),
            copies: 0,
        });
        u32::try_from(writes.len() - 1).unwrap_or(u32::MAX)
    }

    /// Records the response to a write.
    pub(super) fn end(&mut self, key: Key, write: u32, told: WriteOutcome, holders: BitSet, copies: u32) {
        if let Some(write) = self.keys.get_mut(&key).and_then(|writes| writes.get_mut(write as usize)) {
            (write.told, write.holders, write.copies) = (told, holders, copies);
        }
    }

    /// Notes that a node has lost its disk.
    pub(super) fn lose(&mut self, node: u32, at: Duration) {
        self.lost.push((at, node));
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.keys.keys().copied()
    }

    pub(super) fn writes(&self, key: Key) -> &[Write] {
        self.keys.get(&key).map_or(&[], Vec::as_slice)
    }

    /// The writes of a key in words.
    pub(super) fn story(&self, key: Key) -> String {
        let writes = numbered(self.writes(key)).map(|(number, write)| format!("write {number}: {write}"));
        writes.collect::<Vec<_>>().join("; ")
    }

    /// The holders of a write whose disks have lost it.
    fn lost(&self, write: &Write, look: &ReadWindow) -> BitSet {
        let lost = self.lost.iter().filter(|(at, _)| *at >= write.began && *at <= look.ended);
        lost.map(|(_, node)| *node).collect::<BitSet>() & write.holders
    }

    /// The writes that a read must reflect.
    fn known(&self, writes: &[Write], look: &ReadWindow) -> BitSet {
        let is_known = |write: &Write| {
            let away = write.holders - (look.heard - self.lost(write, look));
            is_done(write, look) && away.len() < write.copies
        };
        numbered(writes).filter(|(_, write)| is_known(write)).map(|(number, _)| number).collect()
    }

    /// The writes that a listing must reflect. These include all that a majority of owners has, whichever nodes are
    /// reachable.
    fn known_to_lists(&self, writes: &[Write], look: &ReadWindow) -> BitSet {
        let is_known = |write: &Write| {
            let left = write.copies.saturating_sub(self.lost(write, look).len());
            is_done(write, look) && self.most.is_some_and(|most| left >= most)
        };
        let most = numbered(writes).filter(|(_, write)| is_known(write)).map(|(number, _)| number);
        self.known(writes, look) | most.collect()
    }

    /// Checks a response with these siblings.
    pub(super) fn fault_of(&self, key: Key, look: &ReadWindow, siblings: &[SiblingId]) -> Option<Fault> {
        let found = writes_of(siblings);
        let writes = self.writes(key);
        for number in found.iter() {
            match writes.get(number as usize) {
                Some(write) if write.told == WriteOutcome::NotDone => return Some(Fault::Refused(number)),
                Some(write) if write.began <= look.ended => {}
                _ => return Some(Fault::Invented(number)),
            }
        }
        let known = self.known(writes, look);
        // A response may omit a tombstone, which is eventually collected with the writes that it superseded.
        let tombstones =
            numbered(writes).filter(|(_, write)| write.group.is_none() && is_possible(write, look));
        let told = closure(writes, found | tombstones.map(|(number, _)| number).collect());
        if let Some(missing) = (known - told).iter().last() {
            return Some(if found.is_empty() { Fault::NotFound(missing) } else { Fault::Old(missing) });
        }
        let replaced = known | replaced_by(writes, known);
        let is_back =
            |sibling: &&SiblingId| replaced.iter().any(|by| writes[by as usize].context.contains(sibling));
        siblings.iter().find(is_back).map(|sibling| Fault::Back(sibling.write))
    }

    /// Whether a key must be listed: among all, or under a term.
    pub(super) fn listed(&self, key: Key, look: &ReadWindow, group: Option<u8>) -> ListExpectation {
        let writes = self.writes(key);
        let stands = |write: &Write| write.group.is_some() && (group.is_none() || write.group == group);
        let known = self.known_to_lists(writes, look);
        let unseats = |by: &Write, number| is_possible(by, look) && by.replaces.has(number) && !stands(by);
        let must = known
            .iter()
            .any(|number| stands(&writes[number as usize]) && !writes.iter().any(|by| unseats(by, number)));
        let replaced = replaced_by(writes, known);
        let may = numbered(writes)
            .any(|(number, write)| stands(write) && is_possible(write, look) && !replaced.has(number));
        match (must, may) {
            (true, _) => ListExpectation::Must,
            (false, true) => ListExpectation::May,
            (false, false) => ListExpectation::MustNot,
        }
    }
}

/// An anomaly in a response, with the number of the write that shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// "Not found", although this write was acknowledged.
    NotFound(u32),
    /// A value that this write has replaced.
    Old(u32),
    /// This write appears beside the acknowledged write that replaced it.
    Back(u32),
    /// This write appears although it was refused.
    Refused(u32),
    /// This write had not been made.
    Invented(u32),
}

impl Fault {
    /// In a word or two.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "\"not found\" for what is there",
            Self::Old(_) => "old values",
            Self::Back(_) => "what was replaced is back",
            Self::Refused(_) => "what was refused is there",
            Self::Invented(_) => "what nobody wrote",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound(write) => write!(out, "says \"not found\", though write {write} was acknowledged"),
            Self::Old(write) => write!(out, "does not know write {write}, which was acknowledged"),
            Self::Back(write) => write!(out, "shows write {write}, which an acknowledged one has replaced"),
            Self::Refused(write) => {
                write!(out, "shows write {write}, of which its writer was told that nothing was done")
            }
            Self::Invented(write) => write!(out, "shows write {write}, which nobody had made"),
        }
    }
}

/// Which writes siblings are of.
fn writes_of(siblings: &[SiblingId]) -> BitSet {
    siblings.iter().map(|sibling| sibling.write).collect()
}

fn numbered(writes: &[Write]) -> impl Iterator<Item = (u32, &Write)> {
    (0..).zip(writes)
}

fn is_done(write: &Write, look: &ReadWindow) -> bool {
    matches!(write.told, WriteOutcome::Done(at) if at < look.began)
}

/// Whether a write may have happened when an answer was given.
fn is_possible(write: &Write, look: &ReadWindow) -> bool {
    write.told != WriteOutcome::NotDone && write.began <= look.ended
}

fn replaced_by(writes: &[Write], by: BitSet) -> BitSet {
    by.iter().fold(BitSet::default(), |all, write| all | writes[write as usize].replaces)
}

/// The given writes, plus all writes that they replaced.
fn closure(writes: &[Write], of: BitSet) -> BitSet {
    of | replaced_by(writes, of)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn nodes(nodes: &[u32]) -> BitSet {
        nodes.iter().copied().collect()
    }

    /// One sibling of each of these writes.
    fn seen(writes: &[u32]) -> Vec<SiblingId> {
        writes.iter().map(|write| SiblingId { write: *write, dot: write.to_string() }).collect()
    }

    fn look(at: u64, heard: &[u32]) -> ReadWindow {
        ReadWindow { began: secs(at), ended: secs(at), heard: nodes(heard) }
    }

    /// Key 1 with a value at second 1, a delete at 3 and a value at 5, each acknowledged by two of three nodes a second
    /// later.
    fn book() -> Book {
        let mut book = Book::default();
        for (number, group) in [(0_u32, Some(7)), (1, None), (2, Some(8))] {
            let before = seen(number.checked_sub(1).as_slice());
            let at = 1 + 2 * u64::from(number);
            assert_eq!(book.begin(1, group, before, secs(at)), number);
            book.end(1, number, WriteOutcome::Done(secs(at + 1)), nodes(&[0, 1, 2]), 2);
        }
        book
    }

    #[test]
    fn an_answer_tells_of_what_was_acknowledged_before() {
        let book = book();
        let fault = |at, found: &[u32]| book.fault_of(1, &look(at, &[0, 1, 2]), &seen(found));
        assert_eq!((fault(1, &[]), fault(1, &[0]), fault(2, &[])), (None, None, None));
        assert_eq!(fault(3, &[0]), None, "the delete is under way");
        assert_eq!(fault(5, &[0]), Some(Fault::Back(0)));
        assert_eq!((fault(5, &[]), fault(5, &[1]), fault(5, &[2])), (None, None, None));
        let twice = [SiblingId { write: 0, dot: "another".into() }, seen(&[2]).remove(0)];
        assert_eq!(book.fault_of(1, &look(9, &[0, 1, 2]), &twice), None, "it was tried twice");
        assert_eq!((fault(7, &[]), fault(7, &[1])), (Some(Fault::NotFound(2)), Some(Fault::Old(2))));
        assert_eq!((fault(4, &[2]), fault(7, &[5])), (Some(Fault::Invented(2)), Some(Fault::Invented(5))));
    }

    #[test]
    fn what_nobody_in_sight_must_have_may_be_missing() {
        let mut book = book();
        let fault = |book: &Book, heard: &[u32]| book.fault_of(1, &look(7, heard), &[]);
        assert_eq!(fault(&book, &[0, 1]), Some(Fault::NotFound(2)), "one copy at least is there");
        assert_eq!(fault(&book, &[0]), None);
        book.lose(1, secs(6));
        assert_eq!(fault(&book, &[0, 1]), None);
        assert_eq!(fault(&book, &[0, 1, 2]), Some(Fault::NotFound(2)));
    }

    #[test]
    fn a_list_asks_most_owners_and_so_meets_what_most_have() {
        let few = look(7, &[2]);
        assert_eq!(book().listed(1, &few, None), ListExpectation::May);
        let mut all = Book { most: Book::of_all(3).most, ..book() };
        assert_eq!(all.listed(1, &few, None), ListExpectation::Must);
        all.lose(0, secs(6));
        assert_eq!(all.listed(1, &few, None), ListExpectation::May);
    }

    #[test]
    fn what_was_refused_is_nowhere() {
        let mut book = book();
        book.end(1, 2, WriteOutcome::NotDone, BitSet::default(), 0);
        let look = look(9, &[0, 1, 2]);
        assert_eq!(book.fault_of(1, &look, &seen(&[2])), Some(Fault::Refused(2)));
        assert_eq!(book.listed(1, &look, None), ListExpectation::MustNot);
    }

    #[test]
    fn lists_and_terms_follow_the_value() {
        let book = book();
        let listed = |at, group| book.listed(1, &look(at, &[0, 1, 2]), group);
        assert_eq!(
            (listed(0, None), listed(1, None), listed(2, None)),
            (ListExpectation::MustNot, ListExpectation::May, ListExpectation::May)
        );
        assert_eq!(
            (listed(5, Some(7)), listed(5, Some(8))),
            (ListExpectation::MustNot, ListExpectation::May)
        );
        assert_eq!(
            (listed(7, None), listed(7, Some(7)), listed(7, Some(8))),
            (ListExpectation::Must, ListExpectation::MustNot, ListExpectation::Must)
        );
    }
}
