//! Tells a cluster that has stayed from one that may be a copy (docs/internals/membership.md).
//!
//! A copy has the certificates, links and outboxes of its original. If a staging copy announced its addresses over a link, a
//! tester who erased a bucket would erase it in production too.
//!
//! So each node records its *home*: where it runs, and on which files. A node that starts elsewhere is *away*, and sends
//! nothing to other systems until it meets a member that is at home, or an operator has decided. One node may thus move
//! without an operator, but a whole cluster may not. A new member begins away too, or a node that joined the copy would
//! vouch for all others.
//!
//! Snapshots of whole volumes that run under the same seed names look like rescheduled pods. A linked cluster catches
//! them: it refuses new addresses from a node that still answers at its old one, and the sender then holds its whole
//! cluster as a suspected copy. They go unnoticed if there is no link, or if the linked cluster can't reach the
//! original.

use super::hosts::{Host, HostPort};
use crate::{
    consensus::{DecidedState, PropertySet},
    dispatch::OutboundHeldError,
    env::Env,
    membership::{
        DataDir,
        gossip::{Address, Facts},
    },
    node::{ChangeError, Cluster, Node, NodeConfig, Operator, StartError},
    store::{RowKey, Store, Write, until_durable},
    topology::{COPY_MARK, CopyMark},
    vnode::service::facts_table,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, id::Position, wire};
use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// A node that is away gossips an address for this listener.
const AWAY_LISTENER: &str = "away-from-home";
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Where a node runs.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default, PartialEq, Eq)]
struct Place {
    /// The advertised IP address. It is empty in the record of a node that has never had a home.
    ip: String,
    /// The host names among the seeds, which identify the deployment while a scheduler changes addresses.
    seeds: Vec<String>,
    /// When the file with the node's identity was created. A copy of the files changes that, and a snapshot does not.
    created_ms: Option<u64>,
}

/// A node's place and its recorded home, as of its start.
pub(in crate::node) struct Home {
    place: Place,
    recorded: Option<Place>,
    pub(in crate::node) is_away: bool,
}

impl Place {
    fn is_same_as(&self, home: &Self) -> bool {
        let has_same_files = self.created_ms.zip(home.created_ms).is_none_or(|(now, then)| now == then);
        has_same_files && (self.ip == home.ip || self.seeds.iter().any(|seed| home.seeds.contains(seed)))
    }
}

impl Home {
    pub(in crate::node) async fn find(
        env: &Env,
        config: &NodeConfig,
        seeds: &[HostPort],
        data: &Arc<DataDir>,
        store: &dyn Store,
        state: &DecidedState,
    ) -> Result<Self, StartError> {
        let files = data.clone();
        let created_ms = env.block(move || files.created_ms()).await?;
        let names = seeds.iter().filter_map(|seed| match seed.host() {
            Host::Name(name) => Some(name.trim_end_matches('.').to_ascii_lowercase()),
            Host::Ip(_) => None,
        });
        let ip = config.advertise.unwrap_or(config.listen).ip();
        let place = Place { ip: ip.to_string(), seeds: names.collect(), created_ms };

        let row = store.read(vec![row_key()]).await?.pop().flatten();
        let recorded = row.and_then(|row| Msg::<Place>::from_bytes(row).ok()).map(|home| home.to_owned());

        let committed = state.member(data.node()).and_then(|member| member.addr.parse::<SocketAddr>().ok());
        let is_at_home = match &recorded {
            Some(home) => place.is_same_as(home),
            // A node that joins a copy must not vouch for it.
            None if data.boot_number() == 1 => state.topology.members.len() <= 1 || !state.is_formed(),
            // Earlier releases recorded no home.
            None => {
                !place.seeds.is_empty() || ip.is_unspecified() || committed.is_none_or(|addr| addr.ip() == ip)
            }
        };
        Ok(Self { place, recorded, is_away: !is_at_home })
    }
}

impl Cluster {
    /// Checks that this cluster may send data to other systems, such as webhooks. A cluster that was started from copied disks
    /// would otherwise act in the name of its original.
    ///
    /// # Errors
    /// [`OutboundHeldError`], which names the remedy.
    pub fn check_outbound(&self) -> Result<(), OutboundHeldError> {
        self.0.shared.check_outbound()
    }
}

impl Operator<'_> {
    /// Declares that the cluster has moved, and no longer runs anywhere else. Its links and deliveries resume.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if the cluster is a confirmed copy.
    pub async fn confirm_move(self) -> Result<(), ChangeError> {
        if self.cluster().check_outbound() == Err(OutboundHeldError::Copy) {
            return Err(ChangeError::Refused(OutboundHeldError::Copy.to_string()));
        }
        self.0.confirm_home(None).await
    }

    /// Declares that the cluster is a copy. It drops its links without telling the linked clusters, which keep theirs with the
    /// original. Its deliveries stay held unless `delivers` is true.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` unless the cluster holds its deliveries. A call that has failed can be repeated.
    pub async fn confirm_copy(self, delivers: bool) -> Result<(), ChangeError> {
        // An operator who has named the wrong cluster must not cost the original its links.
        let Err(held) = self.cluster().check_outbound() else {
            let why = "this cluster holds nothing back: it runs where it always has, or an operator has already decided";
            return Err(ChangeError::Refused(why.into()));
        };

        // A confirmed copy has only links of its own.
        if held != OutboundHeldError::Copy {
            self.0.set_copy_mark(Some(CopyMark::Suspected)).await?;
            self.0.end_all_links().await?;
        }
        self.0.confirm_home((!delivers).then_some(CopyMark::Confirmed)).await
    }
}

impl Node {
    /// Waits until this node is at home, and records its place.
    pub(in crate::node) async fn run_homing(self: Arc<Self>, home: Arc<Home>) {
        // An earlier write could mask a rollback of the store.
        if Cluster(self.clone()).serving().await.is_err() {
            return;
        }

        // Otherwise a restart would pass for the first start after an upgrade.
        if home.is_away && home.recorded.is_none() {
            self.record_home(&Place::default()).await;
        }
        while self.shared.lifecycle.is_away_from_home.load(Relaxed) && !self.meets_member_at_home() {
            self.shared.env.sleep(LOOK_EVERY).await;
        }
        self.come_home();

        if home.recorded.as_ref() != Some(&home.place) {
            self.record_home(&home.place).await;
        }
    }

    pub(in crate::node) async fn set_copy_mark(
        self: &Arc<Self>,
        mark: Option<CopyMark>,
    ) -> Result<(), ChangeError> {
        let (service, name) = COPY_MARK;
        let set = mark.map(|mark| PropertySet::new(1, vec![mark as u8]));
        Cluster(self.clone()).properties_of(service).change(name, |_| Ok(set.clone())).await
    }

    /// Returns what this node adds to its gossiped addresses.
    pub(in crate::node) fn home_gossip(&self) -> Vec<Address> {
        let is_away = self.shared.lifecycle.is_away_from_home.load(Relaxed);
        is_away.then(|| Address { listener: AWAY_LISTENER.into(), addr: String::new() }).into_iter().collect()
    }

    async fn confirm_home(self: &Arc<Self>, mark: Option<CopyMark>) -> Result<(), ChangeError> {
        // On an outdated state, the mark could pass for one that is already set.
        if !Cluster(self.clone()).catch_up().await {
            return Err(ChangeError::Undecided("most voters do not answer".into()));
        }
        self.set_copy_mark(mark).await?;

        // The other members follow once they have heard of it.
        self.come_home();
        Ok(())
    }

    fn meets_member_at_home(&self) -> bool {
        let Some(topology) = self.shared.topology() else { return false };
        let peers = self.shared.peers();

        // A member with a later state may have come home by a decision that this node does not know yet.
        let is_at_home = |facts: &Facts| {
            !facts.services.is_empty()
                && (facts.lineage == topology.lineage && facts.epoch <= topology.epoch)
                && facts.addrs.iter().all(|address| address.listener != AWAY_LISTENER)
        };
        let is_up = |node| peers.get(node).is_some_and(|peer| peer.up);
        self.health.facts().iter().any(|(node, facts)| is_up(node) && is_at_home(facts))
    }

    fn come_home(&self) {
        if self.shared.lifecycle.is_away_from_home.swap(false, Relaxed) {
            self.shared.peers.gossip_due.notify_one();
        }
    }

    async fn record_home(&self, place: &Place) {
        let store = &*self.shared.durable;
        let write = Write { at: row_key(), value: Some(place.encode()) };

        // A stopped store reports its failure elsewhere, and the next start records the place again.
        if let Ok(lsn) = store.apply(vec![write]) {
            _ = until_durable(store, lsn).await;
        }
    }
}

fn row_key() -> RowKey {
    RowKey { table: facts_table(0), position: Position(0), key: Bytes::from_static(b"home") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_excuses_a_new_address_and_nothing_excuses_new_files() {
        let place = |ip: &str, seed: Option<&str>, created_ms| Place {
            ip: ip.into(),
            seeds: seed.into_iter().map(Into::into).collect(),
            created_ms,
        };
        let home = place("10.0.0.1", Some("db-0.prod"), Some(7));

        assert!(place("10.0.0.1", None, None).is_same_as(&home));
        assert!(place("10.0.0.2", Some("db-0.prod"), Some(7)).is_same_as(&home));
        let reordered =
            Place { seeds: vec!["db-1.prod".into(), "db-0.prod".into()], ..place("10.0.0.2", None, Some(7)) };
        assert!(reordered.is_same_as(&home));
        assert!(!place("10.0.0.2", Some("db-0.staging"), Some(7)).is_same_as(&home));
        assert!(!place("10.0.0.1", Some("db-0.prod"), Some(8)).is_same_as(&home));
        assert!(!place("10.0.0.2", None, None).is_same_as(&place("10.0.0.1", None, None)));
    }
}
