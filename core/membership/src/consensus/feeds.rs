//! Change feeds in the cluster state: one property set per feed.

use super::{DecidedState, PropertySet};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::Lineage, wire};

/// The service whose property sets are the feeds.
pub const FEEDS: &str = "rondel-feeds";

/// A committed feed. Its phase can change, and from format 11 on its retention, owner and metadata.
#[wire(crate = rondel_proto, released = none)]
pub struct FeedRecord {
    pub name: String,
    pub id: u64,
    /// The lineage in which the feed was created.
    pub lineage: Lineage,
    pub service: String,
    /// The code of the service.
    pub code: u32,
    pub prefix: Vec<u8>,
    pub starts_now: bool,
    pub retention_s: u64,
    pub owner: String,
    pub metadata: Vec<u8>,
    pub phase: FeedPhase,
}

/// The stored form of `FeedState`.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub enum FeedPhase {
    Creating,
    Active,
    Expired(String),
}

impl FeedRecord {
    pub fn of_set(set: &PropertySet) -> Option<Self> {
        Some(Msg::<Self>::from_bytes(Bytes::copy_from_slice(&set.properties)).ok()?.to_owned())
    }

    pub fn to_set(&self) -> PropertySet {
        PropertySet::new(1, self.encode().into())
    }

    /// Whether stores mark rows for the feed.
    pub fn is_live(&self) -> bool {
        !matches!(self.phase, FeedPhase::Expired(_))
    }

    /// Whether stores mark this key of the service `code` for the feed.
    pub fn covers(&self, code: u32, key: &[u8]) -> bool {
        self.code == code && self.is_live() && key.starts_with(&self.prefix)
    }
}

impl DecidedState {
    /// Returns the feeds, sorted by name. Those of an earlier lineage are expired: a recovery may have lost writes, and
    /// a dropped branch may have removed their marks.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = FeedRecord> {
        let is_feed =
            |set: &&PropertySet| set.name.split_once('/').is_some_and(|(service, _)| service == FEEDS);
        self.catalog.iter().filter(is_feed).filter_map(FeedRecord::of_set).map(|mut record| {
            if record.is_live() && record.lineage != self.lineage {
                record.phase =
                    FeedPhase::Expired("an operator has recovered the cluster or resolved a fork".into());
            }
            record
        })
    }
}
