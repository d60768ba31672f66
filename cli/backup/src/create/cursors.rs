//! The cursors that a backup leaves to its successor. The model in `model.rs` shows why each rule is needed.
//!
//! * The cursors precede the listing, or no backup would list a write between the two.
//! * A key is saved if any member lists it, since the others may have yet to get the write.
//! * A member that misses any part of a backup keeps its old cursor, since it alone may have a write.
//! * When that member returns, all members list from the cursors of the last backup that missed nobody. Meanwhile a
//!   backup may have saved an older version of a key whose newest only the absent member holds.
//!
//! A cluster hands out cursors only once it is finalized, because a member that went back to 0.1.5 would not number its
//! writes.

use rondel_server::backup::Cursors;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// This is part of the backup format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SavedCursors {
    /// For each member, the last cursor after which it has taken part in a whole backup.
    latest: Cursors,
    /// The ids of the members that have missed a part of this backup.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    absent: BTreeSet<String>,
    /// With absent members: the cursors of the last backup that had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before_absence: Option<Cursors>,
}

impl SavedCursors {
    /// Returns the cursors from which a backup that has begun at `fresh` lists changes.
    ///
    /// A key that was read while a member was absent may lack a write that only this member has. So all such keys are read
    /// again when it returns.
    pub(super) fn since(&self, fresh: &Cursors) -> &Cursors {
        let has_returned = !self.absent.is_disjoint(&fresh.members());
        self.before_absence.as_ref().filter(|_| has_returned).unwrap_or(&self.latest)
    }

    /// Returns the cursors of the next backup, which has begun at `fresh`, and from which some `members` were `absent`.
    ///
    /// If it `has_scanned`, any key may lack the write of an absent member, whose return therefore needs another scan.
    pub(super) fn next(
        &self,
        fresh: Cursors,
        members: &BTreeSet<String>,
        absent: &BTreeSet<String>,
        has_scanned: bool,
    ) -> Self {
        let present = &fresh.members() - absent;
        let absent = members - &present;

        let earlier = self.before_absence.as_ref().unwrap_or(&self.latest);
        let before_absence = if has_scanned { Cursors::default() } else { earlier.clone() };
        Self {
            latest: fresh.of_members(&present).or(self.latest.clone().of_members(members)),
            before_absence: (!absent.is_empty()).then_some(before_absence),
            absent,
        }
    }
}
