//! The cursors of incremental backups, as a backup stores them.

use super::Backups;
use parking_lot::Mutex;
use rondel_core::{
    proto::id::NodeId,
    request::{ChangeCursors, ScanPlan},
    store::SequenceCursor,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    num::ParseIntError,
    sync::Arc,
    time::Duration,
};

/// How long a backup waits for the voters. It does not depend on them.
const REFRESH_MAX: Duration = Duration::from_secs(2);

/// For each member, a point in the order in which its store has stored its rows. This is part of the backup format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "CursorsJson", into = "CursorsJson")]
pub struct Cursors(ChangeCursors);

/// The incarnation and the number, by the node's id in hexadecimal.
type CursorsJson = BTreeMap<String, (u64, u32)>;

impl Cursors {
    /// Returns the ids of the members that have a cursor.
    #[must_use]
    pub fn members(&self) -> BTreeSet<String> {
        self.0.keys().map(ToString::to_string).collect()
    }

    /// Keeps only the cursors of the members with these ids.
    #[must_use]
    pub fn of_members(mut self, members: &BTreeSet<String>) -> Self {
        self.0.retain(|node, _| members.contains(&node.to_string()));
        self
    }

    /// Adds the cursors of `other` for the members that have none.
    #[must_use]
    pub fn or(self, mut other: Self) -> Self {
        other.0.extend(self.0);
        other
    }
}

impl TryFrom<CursorsJson> for Cursors {
    type Error = ParseIntError;

    fn try_from(json: CursorsJson) -> Result<Self, ParseIntError> {
        let entry = |(node, (incarnation, number)): (String, _)| {
            Ok((NodeId(u128::from_str_radix(&node, 16)?), SequenceCursor { incarnation, number }))
        };
        json.into_iter().map(entry).collect::<Result<_, _>>().map(Self)
    }
}

impl From<Cursors> for CursorsJson {
    fn from(Cursors(cursors): Cursors) -> Self {
        cursors
            .into_iter()
            .map(|(node, cursor)| (format!("{:x}", node.0), (cursor.incarnation, cursor.number)))
            .collect()
    }
}

/// Restricts the scans of one response to changes, and collects the members that were absent from them.
#[derive(Clone)]
pub(super) struct ChangeScope {
    since: Cursors,
    absent: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl ChangeScope {
    pub(super) fn new(since: Cursors) -> Self {
        Self { since, absent: Arc::default() }
    }

    pub(super) fn restrict(&self, plan: ScanPlan) -> ScanPlan {
        let absent = Arc::clone(&self.absent);
        plan.changed_since(self.since.0.clone(), move |node| {
            absent.lock().insert(node);
        })
    }

    pub(super) fn take_absent(&self) -> BTreeSet<String> {
        let absent = mem::take(&mut *self.absent.lock());
        absent.iter().map(ToString::to_string).collect()
    }
}

impl Backups {
    /// Takes the cursors with which a backup begins, or returns `None` if the cluster is not finalized.
    pub async fn take_cursors(&self) -> Option<Cursors> {
        let cluster = self.registry.cluster();
        let cursors = cluster.operator().take_cursors().await?;

        // A scan skips the rows of a bucket type that its node does not know yet, and no later listing would have them.
        let _ = cluster.env().timeout(REFRESH_MAX, cluster.refresh_state(Duration::ZERO)).await;
        Some(Cursors(cursors))
    }
}
