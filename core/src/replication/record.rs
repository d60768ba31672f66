//! Replication links as the cluster's consensus log records them.

use super::message::LinkDoor;
use crate::{
    membership::token::JoinSecret,
    sequence::PropertySet,
    topology::{Member, Topology},
};
use rondel_proto::{Msg, Wire as _, id::Lineage, wire};
use std::collections::BTreeMap;

/// What a cluster has decided of a link.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkRecord {
    pub(crate) secret: JoinSecret,
    /// Milliseconds since 1970.
    pub(crate) offered_ms: u64,
    /// None as long as nobody has taken the offer up.
    pub(crate) with: Option<LinkedCluster>,
}

/// Another cluster.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct LinkedCluster {
    pub(crate) lineage: Lineage,
    /// The other cluster's name.
    pub(crate) cluster: String,
    pub(crate) doors: Vec<LinkDoor>,
}

impl LinkRecord {
    pub(crate) fn of(set: &PropertySet) -> Option<Self> {
        Some(Msg::<Self>::from_bytes(set.properties.clone().into()).ok()?.to_owned())
    }

    pub(crate) fn to_set(&self) -> PropertySet {
        PropertySet::new(1, self.encode().to_vec())
    }

    pub(crate) fn is_with(&self, lineage: Lineage) -> bool {
        self.with.as_ref().is_some_and(|with| with.lineage == lineage)
    }
}

/// What travels over a link, and how fast.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Terms {
    /// Whether the other cluster gets what this one has.
    pub(crate) gives: bool,
    /// Whether this cluster takes what the other one has.
    pub(crate) takes: bool,
    /// Nothing travels at all.
    pub(crate) is_paused: bool,
    /// What each node takes at most; no bound if there is none.
    pub(crate) bytes_per_s: Option<u64>,
    /// The parts of the data that it carries, as the program calls them; none for everything. They never change: what was
    /// deleted in another part is forgotten, and would come back.
    pub(crate) only: Vec<String>,
}

/// [`Terms`] as they are kept: numbers by name, where they differ from the default. A later release may know of more.
#[wire(crate = rondel_proto, released = none)]
struct LinkTerms {
    entries: BTreeMap<String, u64>,
}

const GIVES_NOTHING: &str = "gives nothing";
const TAKES_NOTHING: &str = "takes nothing";
const IS_PAUSED: &str = "is paused";
const BYTES_PER_S: &str = "bytes per second";
/// A part follows.
const ONLY: &str = "only ";

impl Default for Terms {
    /// Everything, both ways.
    fn default() -> Self {
        Self { gives: true, takes: true, is_paused: false, bytes_per_s: None, only: Vec::new() }
    }
}

impl Terms {
    pub(crate) fn of(set: Option<&PropertySet>) -> Self {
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

    /// None if there is nothing to keep.
    pub(crate) fn to_set(&self) -> Option<PropertySet> {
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
pub(crate) struct Linked {
    pub(crate) name: String,
    pub(crate) secret: JoinSecret,
    pub(crate) with: LinkedCluster,
    pub(crate) terms: Terms,
}

/// The clusters that are linked to this one.
pub(crate) fn linked(topology: &Topology) -> Vec<Linked> {
    let link = |set: &PropertySet| {
        let name = set.name.split_once('/')?.1.to_owned();
        let LinkRecord { secret, with, .. } = LinkRecord::of(set)?;
        let terms = Terms::of(topology.link_terms(&name));
        Some(Linked { name, secret, with: with?, terms })
    };
    topology.links().iter().filter_map(link).collect()
}

/// Where the nodes of this cluster are, as other clusters find them.
pub(crate) fn doors_of(topology: &Topology) -> Vec<LinkDoor> {
    let door = |member: &Member| LinkDoor {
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
        let one_way = Terms { takes: false, is_paused: true, bytes_per_s: Some(7), only, ..Terms::default() };
        assert_eq!(Terms::of(one_way.to_set().as_ref()), one_way);
        assert_eq!(Terms::default().to_set(), None);
        assert_eq!(Terms::of(None), Terms::default());
    }
}
