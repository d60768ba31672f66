//! Replication links as the cluster's consensus log records them.

use super::message::LinkEndpoint;
use crate::{
    consensus::PropertySet,
    membership::token::JoinSecret,
    topology::{Member, Topology},
};
use rondel_proto::{Msg, Wire as _, id::Lineage, wire};
use std::collections::BTreeMap;

/// The committed state of a link.
#[wire(crate = rondel_proto, released = none)]
pub struct LinkRecord {
    pub secret: JoinSecret,
    /// When the link was offered, in milliseconds since 1970.
    pub offered_ms: u64,
    /// `None` until another cluster accepts the offer.
    pub with: Option<LinkedCluster>,
}

/// The cluster at the other end of a link.
#[wire(crate = rondel_proto, released = none)]
pub struct LinkedCluster {
    pub lineage: Lineage,
    /// The other cluster's name.
    pub cluster: String,
    pub doors: Vec<LinkEndpoint>,
}

impl LinkRecord {
    pub fn of(set: &PropertySet) -> Option<Self> {
        Some(Msg::<Self>::from_bytes(set.properties.clone().into()).ok()?.to_owned())
    }

    pub fn to_set(&self) -> PropertySet {
        PropertySet::new(1, self.encode().to_vec())
    }

    pub fn is_with(&self, lineage: Lineage) -> bool {
        self.with.as_ref().is_some_and(|with| with.lineage == lineage)
    }
}

/// A link's settings: direction, rate limit and filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkSettings {
    /// Whether outbound replication is on.
    pub gives: bool,
    /// Whether inbound replication is on.
    pub takes: bool,
    /// Whether replication is paused in both directions.
    pub is_paused: bool,
    /// Inbound rate limit per node; `None` for no limit.
    pub bytes_per_s: Option<u64>,
    /// The application-defined parts of the data to replicate; empty for all. They never change: tombstones outside
    /// them are collected locally, so adding a part could resurrect deleted items.
    pub only: Vec<String>,
}

/// The stored form of [`LinkSettings`]: named numbers for the settings that differ from the default. Later releases may add
/// names.
#[wire(crate = rondel_proto, released = none)]
struct LinkTerms {
    entries: BTreeMap<String, u64>,
}

const GIVES_NOTHING: &str = "gives nothing";
const TAKES_NOTHING: &str = "takes nothing";
const IS_PAUSED: &str = "is paused";
const BYTES_PER_S: &str = "bytes per second";
/// Prefix of an entry that names a replicated part.
const ONLY: &str = "only ";

impl Default for LinkSettings {
    /// Replicates everything in both directions.
    fn default() -> Self {
        Self { gives: true, takes: true, is_paused: false, bytes_per_s: None, only: Vec::new() }
    }
}

impl LinkSettings {
    pub fn of(set: Option<&PropertySet>) -> Self {
        let terms = set.and_then(|set| Msg::<LinkTerms>::from_bytes(set.properties.clone().into()).ok());
        let entries = terms.map(|terms| terms.to_owned().entries).unwrap_or_default();
        Self {
            gives: !entries.contains_key(GIVES_NOTHING),
            takes: !entries.contains_key(TAKES_NOTHING),
            is_paused: entries.contains_key(IS_PAUSED),
            bytes_per_s: entries.get(BYTES_PER_S).copied(),
            only: entries.keys().filter_map(|name| Some(name.strip_prefix(ONLY)?.to_owned())).collect(),
        }
    }

    /// Encodes the settings; `None` if all have their defaults.
    pub fn to_set(&self) -> Option<PropertySet> {
        let Self { gives, takes, is_paused, bytes_per_s, only } = self;
        let flags = [(GIVES_NOTHING, !gives), (TAKES_NOTHING, !takes), (IS_PAUSED, *is_paused)];
        let flags = flags.into_iter().filter(|(_, is_so)| *is_so).map(|(name, _)| (name, 1));
        let entries = flags.chain(bytes_per_s.map(|limit| (BYTES_PER_S, limit)));
        let entries = entries.map(|(name, number)| (name.to_owned(), number));
        let only = only.iter().map(|part| (format!("{ONLY}{part}"), 1));
        let entries: BTreeMap<_, _> = entries.chain(only).collect();
        (!entries.is_empty()).then(|| PropertySet::new(1, LinkTerms { entries }.encode().to_vec()))
    }
}

/// A link to another cluster.
pub struct ClusterLink {
    pub name: String,
    pub secret: JoinSecret,
    pub with: LinkedCluster,
    pub terms: LinkSettings,
}

/// The clusters that are linked to this one.
pub fn linked(topology: &Topology) -> Vec<ClusterLink> {
    let link = |set: &PropertySet| {
        let name = set.name.split_once('/')?.1.to_owned();
        let LinkRecord { secret, with, .. } = LinkRecord::of(set)?;
        let terms = LinkSettings::of(topology.link_terms(&name));
        Some(ClusterLink { name, secret, with: with?, terms })
    };
    topology.links().iter().filter_map(link).collect()
}

/// Returns the addresses and fingerprints by which other clusters reach this cluster's nodes.
pub fn endpoints_of(topology: &Topology) -> Vec<LinkEndpoint> {
    let door = |member: &Member| LinkEndpoint {
        addr: topology.link_addr(member).to_string(),
        fingerprint: member.fingerprint,
    };
    topology.members.values().map(door).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_what_was_kept_of_them() {
        let only = vec!["a b".to_owned(), "c".to_owned()];
        let one_way = LinkSettings {
            takes: false,
            is_paused: true,
            bytes_per_s: Some(7),
            only,
            ..LinkSettings::default()
        };
        assert_eq!(LinkSettings::of(one_way.to_set().as_ref()), one_way);
        assert_eq!(LinkSettings::default().to_set(), None);
        assert_eq!(LinkSettings::of(None), LinkSettings::default());
    }
}
