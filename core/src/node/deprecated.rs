//! The earlier names of renamed and moved methods.

use super::{
    CatalogUse, ChangeError, Cluster, CollectionStatus, Departure, Explanation, FallbackBound, Fork,
    ForkResolution, GarbageSearchError, HotSpots, LinkChange, LinkError, LinkOffer, LinkStatus, LinkWay,
    NetworkStatus, PlanView, Recovered, RegisterStatus, Repairs, ReplacementPolicy, ReplicaHealth,
    RequestTrace, SalvageError, Salvaged, Transfers, UnsafeStopError, Upgrade,
};
use crate::{
    consensus::{ChangeId, Member, PropertySet, RingChange, Wish},
    env::BoxFuture,
    request::RequestError,
    staleness::{Prediction, Selection},
    transaction::TransactionStatus,
};
use rondel_proto::id::{Lineage, NodeId, Position};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

impl Cluster {
    /// The earlier name of [`mismatched_members`](Self::mismatched_members).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `mismatched_members`")]
    pub fn estranged(&self) -> Vec<NodeId> {
        self.mismatched_members()
    }

    /// The earlier name of [`is_out_of_resources`](Self::is_out_of_resources).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `is_out_of_resources`")]
    pub fn has_run_short(&self) -> bool {
        self.is_out_of_resources()
    }

    /// The earlier name of [`advertise_to_links`](super::Operator::advertise_to_links).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().advertise_to_links`")]
    pub fn reach_for_links(&self, host: Option<IpAddr>) {
        self.operator().advertise_to_links(host)
    }

    /// The earlier name of [`late_writes_since`](super::Operator::late_writes_since).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().late_writes_since`")]
    #[expect(deprecated, reason = "both names are released")]
    pub async fn belated_since(&self, since_ms: u64) -> Option<u64> {
        self.operator().late_writes_since(since_ms).await
    }

    /// The earlier place of [`late_writes_since`](super::Operator::late_writes_since).
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "moved to `operator().late_writes_since`")]
    #[expect(deprecated, reason = "both names are released")]
    pub async fn late_writes_since(&self, since_ms: u64) -> Option<u64> {
        self.operator().late_writes_since(since_ms).await
    }

    /// The earlier name of [`down_within`](super::Operator::down_within).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().down_within`")]
    pub async fn away_within(&self, time: Duration) -> Vec<NodeId> {
        self.operator().down_within(time).await
    }

    /// The earlier name of [`quarantined`](super::Operator::quarantined).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().quarantined`")]
    pub async fn set_aside(&self) -> BTreeMap<NodeId, u64> {
        self.operator().quarantined().await
    }

    /// The earlier name of [`restore_quarantined`](super::Operator::restore_quarantined).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().restore_quarantined`")]
    pub async fn restore_set_aside(&self) -> BTreeMap<NodeId, u64> {
        self.operator().restore_quarantined().await
    }

    /// The earlier name of [`discard_quarantined`](super::Operator::discard_quarantined).
    #[doc(hidden)]
    #[deprecated(since = "0.1.4", note = "renamed to `operator().discard_quarantined`")]
    pub async fn discard_set_aside(&self) -> BTreeMap<NodeId, u64> {
        self.operator().discard_quarantined().await
    }
}

/// Defines methods that forward to those of [`Operator`](super::Operator). `cargo xtask tidy` reads the signatures.
macro_rules! moved_to_operator {
    ($(pub fn $name:ident(&self $(, $arg:ident: $ty:ty)*) $(-> $output:ty)?;)*) => {$(
        #[doc(hidden)]
        #[deprecated(since = "0.1.5", note = "call it on `Cluster::operator()`")]
        pub fn $name(&self $(, $arg: $ty)*) $(-> $output)? {
            self.operator().$name($($arg),*)
        }
    )*};
    ($(pub async fn $name:ident(&self $(, $arg:ident: $ty:ty)*) -> $output:ty;)*) => {$(
        #[doc(hidden)]
        #[deprecated(since = "0.1.5", note = "call it on `Cluster::operator()`")]
        pub async fn $name(&self $(, $arg: $ty)*) -> $output {
            self.operator().$name($($arg),*).await
        }
    )*};
}

impl Cluster {
    moved_to_operator! {
        pub fn has_stepped_aside(&self) -> bool;
        pub fn replacement_policy(&self) -> ReplacementPolicy;
        pub fn replica_health(&self) -> ReplicaHealth;
        pub fn member_faults(&self) -> Vec<String>;
        pub fn catalog_use(&self) -> CatalogUse;
        pub fn fork(&self) -> Option<Fork>;
        pub fn on_other_lineage(&self) -> Vec<NodeId>;
        pub fn is_unconfirmed(&self) -> bool;
        pub fn is_rolled_back(&self) -> bool;
        pub fn link_remarks(&self) -> Vec<(String, String)>;
        pub fn advertise_to_links(&self, host: Option<IpAddr>);
        pub fn has_links(&self) -> bool;
        pub fn expired_link_offers(&self) -> Vec<PropertySet>;
        pub fn departure(&self) -> Option<Departure>;
        pub fn limit_transfers(&self, bytes_per_s: u64);
        pub fn fallback_bound(&self) -> Option<FallbackBound>;
        pub fn register_loss_number(&self) -> u64;
        pub fn register_token_bound(&self) -> u64;
        pub fn register_status(&self) -> RegisterStatus;
        pub fn collection_status(&self) -> CollectionStatus;
        pub fn explain(&self, trace: &RequestTrace, latency: Duration) -> BoxFuture<Explanation>;
        pub fn local_hot_spots(&self) -> HotSpots;
        pub fn network(&self) -> NetworkStatus;
        pub fn probe_network(&self);
        pub fn state_format(&self) -> Option<u32>;
        pub fn lost_ranges(&self) -> Vec<RangeInclusive<Position>>;
        pub fn upgrades(&self) -> Vec<Upgrade>;
        pub fn transaction_status(&self) -> TransactionStatus;
    }

    moved_to_operator! {
        pub async fn replace_members_after(&self, after: Option<Duration>) -> Result<(), ChangeError>;
        pub async fn set_maintenance(&self, is_maintenance: bool) -> Result<(), ChangeError>;
        pub async fn may_stop(&self, node: NodeId) -> Result<(), UnsafeStopError>;
        pub async fn remove_property_sets(&self, sets: &[PropertySet]) -> Result<(), ChangeError>;
        pub async fn resolve_fork(&self, keep: NodeId, is_dry_run: bool) -> Result<ForkResolution, ChangeError>;
        pub async fn exclude_earlier_releases(&self) -> Result<(), ChangeError>;
        pub async fn exclude_releases_without_coverage(&self) -> Result<(), ChangeError>;
        pub async fn exclude_releases_without_scale(&self) -> Result<(), ChangeError>;
        pub async fn require_format(&self, format: u32) -> Result<(), ChangeError>;
        pub async fn recover(&self) -> Result<Recovered, ChangeError>;
        pub async fn confirm_voters(&self) -> Result<Vec<NodeId>, ChangeError>;
        pub async fn quarantined(&self) -> BTreeMap<NodeId, u64>;
        pub async fn restore_quarantined(&self) -> BTreeMap<NodeId, u64>;
        pub async fn discard_quarantined(&self) -> BTreeMap<NodeId, u64>;
        pub async fn related_lineages(&self) -> BTreeSet<Lineage>;
        pub async fn offer_link(&self, name: &str) -> Result<String, LinkError>;
        pub async fn offer_link_for(&self, name: &str, way: LinkWay) -> Result<String, LinkError>;
        pub async fn offer_link_of(&self, name: &str, offer: &LinkOffer) -> Result<String, LinkError>;
        pub async fn accept_link(&self, name: &str, token: &str) -> Result<(), LinkError>;
        pub async fn accept_link_again(&self, name: &str, token: &str) -> Result<(), LinkError>;
        pub async fn remove_link(&self, name: &str) -> Result<bool, LinkError>;
        pub async fn change_link(&self, name: &str, change: LinkChange) -> Result<(), LinkError>;
        pub async fn links(&self) -> Vec<LinkStatus>;
        pub async fn sets_of_linked_clusters(&self) -> Result<BTreeSet<String>, LinkError>;
        pub async fn new_join_token(&self) -> Result<String, ChangeError>;
        pub async fn stage(&self, wish: Wish) -> Result<(), ChangeError>;
        pub async fn clear_staged(&self) -> Result<(), ChangeError>;
        pub async fn staged(&self) -> Vec<Wish>;
        pub async fn plan(&self) -> Result<PlanView, ChangeError>;
        pub async fn planned(&self) -> Option<PlanView>;
        pub async fn planned_lack_of_room(&self) -> Option<NodeId>;
        pub async fn commit(&self, plan: Option<ChangeId>) -> Result<(), ChangeError>;
        pub async fn commit_accepting_loss(&self, plan: Option<ChangeId>) -> Result<Vec<u16>, ChangeError>;
        pub async fn removed(&self) -> Vec<Member>;
        pub async fn forget_removed(&self, node: NodeId) -> Result<(), ChangeError>;
        pub async fn transfers(&self) -> Transfers;
        pub async fn stage_partitions(&self, count: u32) -> Result<(), ChangeError>;
        pub async fn stage_fallbacks(&self, count: Option<u8>) -> Result<(), ChangeError>;
        pub async fn stage_ring_change(&self, change: RingChange) -> Result<(), ChangeError>;
        pub async fn staged_ring_changes(&self) -> Vec<RingChange>;
        pub async fn upgrade_transactions(&self) -> Result<(), ChangeError>;
        pub async fn lost_registers(&self) -> Vec<u16>;
        pub async fn planned_register_loss(&self) -> Vec<u16>;
        pub async fn accept_register_loss(&self) -> Result<Vec<u16>, ChangeError>;
        pub async fn raise_register_tokens(&self, floor: u64) -> Result<(), ChangeError>;
        pub async fn has_garbage(&self, services: &[&str], prefix: &[u8]) -> Result<bool, GarbageSearchError>;
        pub async fn hot_spots(&self) -> HotSpots;
        pub async fn down_within(&self, time: Duration) -> Vec<NodeId>;
        pub async fn repairs(&self) -> Repairs;
        pub async fn repair_now(&self, partition: Option<u16>) -> Repairs;
        pub async fn predict_staleness(&self, selection: Selection) -> Result<Prediction, RequestError>;
        pub async fn salvage(&self, directories: Vec<PathBuf>) -> Result<Salvaged, SalvageError>;
        pub async fn use_new_layouts(&self) -> Result<(), ChangeError>;
    }
}
