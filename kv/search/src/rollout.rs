//! Gossips each node's [`Progress`], and advances its [generations](crate::generations) by that of its peers.
//!
//! The progress travels as an advertised address, which earlier releases relay but do not set. So a member without one
//! may read only the previous segment format, and all nodes keep that format until every member has one.

use crate::{Definitions, generations::Progress, index::Registry, spec::Specs};
use rondel_core::Cluster;
use std::time::{Duration, Instant};

pub(crate) struct Rollout {
    cluster: Cluster,
    advertised: String,
    /// Since when an available member has advertised no progress.
    silent_since: Option<Instant>,
}

impl Rollout {
    /// Tells the members that this node reads the current format.
    pub(crate) fn announce(cluster: &Cluster) -> Self {
        let mut rollout = Self { cluster: cluster.clone(), advertised: String::new(), silent_since: None };
        rollout.advertise(&Progress::default());
        rollout
    }

    pub(crate) async fn run(&mut self, specs: &Specs, registry: &Registry) {
        let mut properties = self.cluster.properties_of(Definitions::SERVICE);
        loop {
            let pause = self.step(specs, registry);
            tokio::select! {
                biased;
                _ = properties.changed() => {}
                () = self.cluster.env().sleep(pause) => {}
            }
        }
    }

    /// Acts on the latest gossip, and returns the pause before the next step.
    pub(crate) fn step(&mut self, specs: &Specs, registry: &Registry) -> Duration {
        if let Some(peers) = self.observe_peers(specs) {
            specs.update(|index| index.advance(registry.is_built(&index.target), &peers));
        }

        let mut progress = Progress { is_mixed: specs.is_mixed(), ..Progress::default() };
        for index in specs.current().values().flatten() {
            index.add_to(&mut progress, registry.is_built(&index.target));
        }
        self.advertise(&progress);

        if progress.active == progress.built { IDLE_PERIOD } else { BUILDING_PERIOD }
    }

    /// Chooses the format, and returns the progress of the available peers. Returns `None` if it is unknown, or if this
    /// node is cut off from most members.
    fn observe_peers(&mut self, specs: &Specs) -> Option<Vec<Progress>> {
        let mut members = self.cluster.routes(GOSSIP_KEY)?.members;
        members.retain(|member| member.name != self.cluster.name());
        let available = || members.iter().filter(|member| member.is_available);
        let peers: Vec<Progress> =
            available().filter_map(|member| serde_json::from_str(member.address.as_ref()?).ok()).collect();

        let now = self.cluster.env().now();
        let is_any_silent = available().any(|member| member.address.is_none());
        self.silent_since = is_any_silent.then(|| self.silent_since.unwrap_or(now));
        let is_mixed = members.iter().any(|member| member.address.is_none())
            && (specs.is_mixed()
                || peers.iter().any(|peer| peer.is_mixed)
                || self.silent_since.is_some_and(|since| now >= since + ANNOUNCED_WITHIN));
        specs.set_mixed(is_mixed);

        let reaches_half = 2 * (available().count() + 1) > members.len();
        (reaches_half && (is_mixed || !is_any_silent)).then_some(peers)
    }

    fn advertise(&mut self, progress: &Progress) {
        let json = serde_json::json!(progress).to_string();
        if json != self.advertised {
            self.cluster.advertise(GOSSIP_KEY, &json);
            self.advertised = json;
        }
    }
}

const GOSSIP_KEY: &str = "search-progress";
/// A node that starts may be available for a moment before its announcement arrives.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(3);
const IDLE_PERIOD: Duration = Duration::from_secs(1);
const BUILDING_PERIOD: Duration = Duration::from_millis(100);
