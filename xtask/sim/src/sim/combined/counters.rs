//! Counters with the history of many restarts, which must keep their sums when they are folded.
//!
//! One map lives through all episodes, and is folded in the runs that collect tombstones. The script `folding` ends
//! with a fold of a second map, during increments, a removal and a fault.

use super::{
    driver::Driver,
    node::Node,
    site::{CheckResult, LIVENESS_MAX, eventually, failed, within},
};
use rondel_core::{
    causal::{Actor, Dot, Incarnation},
    proto::Wire as _,
    request::{Need, Options},
};
use rondel_dt::{Change, Context, Facts, Field, Key, Kind, MapChange, Value};
use std::time::Duration;

/// The grace period during the last fold.
pub(super) const SHORT_GRACE: Duration = Duration::from_secs(12);
const RESTARTS: u64 = 20;
/// Each old share exceeds all increments of a run, so no increment with an unknown outcome can hide a wrong fold.
const SHARE: i64 = 10_000;
const OLD_SUM: i128 = SHARE as i128 * RESTARTS as i128;
const STEP: Duration = Duration::from_secs(2);
/// The steps that a fold takes without a fault.
const STEPS: u64 = 18;

impl Driver {
    pub(super) async fn create_old_counters(&mut self, name: &str) -> CheckResult {
        let change = Change::Map(MapChange::new().count("kept", SHARE).count("removed", SHARE));
        let mut facts = Facts::default();
        for restart in 0..RESTARTS {
            facts.change_as(
                Dot { actor: Actor { incarnation: Incarnation(restart), birth: 1 }, counter: 1 },
                &change,
            );
        }

        let node = self.site.first_node().await?;
        eventually(&self.control, async || {
            // With an owner that is not ready, the restore would sum the shares itself.
            read(&node, name).await?;
            let quorums = (all_owners(), all_owners());
            node.dt
                .restore_with_history(&key(name), facts.encode(), (false, false), quorums)
                .await
                .map(drop)
                .map_err(failed("writing counters"))
        })
        .await
    }

    /// Checks the map that nobody updates. Every episode that destroys all its replicas also restores it.
    pub(super) async fn check_idle_counters(&mut self) -> CheckResult {
        let node = self.site.first_node().await?;
        match eventually(&self.control, async || read(&node, "idle").await).await? {
            [Some(OLD_SUM), Some(OLD_SUM)] => Ok(()),
            sums => Err(format!("two idle counters of {OLD_SUM} read {sums:?}")),
        }
    }

    pub(super) async fn check_folding(&mut self) -> CheckResult {
        self.allow_folding().await?;
        self.create_old_counters("busy").await?;

        let mut nodes = self.site.cluster.nodes();
        let victim = nodes.swap_remove(self.rng.index(nodes.len()));
        let [fault_at, read_at] = [(); 2].map(|()| self.rng.below(STEPS));
        let mut context = Context::default();
        let mut sums = OLD_SUM..=OLD_SUM;

        for step in 0..LIVENESS_MAX.as_secs() / STEP.as_secs() {
            let number = self.pick(&nodes);
            let node = self.site.node(number).await?;
            let map = node.dt.map(key("busy"));

            match step {
                _ if step == fault_at && self.rng.chance(0.5) => self.site.cluster.restart(victim),
                _ if step == fault_at => self.site.cluster.isolate(victim),
                _ if step == fault_at + 2 => self.site.cluster.heal(),
                _ => {}
            }
            if step == read_at {
                (_, context) = map.fields().await.map_err(failed("reading counters"))?;
            } else if step == read_at + 1 {
                let removal = MapChange::new().remove("removed", Kind::Counter);
                eventually(&self.control, async || {
                    map.update(removal.clone(), Some(&context)).await.map_err(failed("a removal"))
                })
                .await?;
            }

            let outcome =
                within(&self.control, STEP, map.update(MapChange::new().count("kept", 1), None)).await;
            sums = sums.start() + i128::from(matches!(outcome, Some(Ok(_))))..=sums.end() + 1;
            self.control.sleep(STEP).await;

            if step > STEPS && is_folded(&node).await {
                self.site.settle().await?;
                return match eventually(&self.control, async || read(&node, "busy").await).await? {
                    [Some(kept), None] if sums.contains(&kept) => self.check_idle_counters().await,
                    found => {
                        Err(format!("after a fold, a counter in {sums:?} and a removed one read {found:?}"))
                    }
                };
            }
        }
        let status = self.site.first_node().await?.cluster.operator().collection_status();
        Err(format!("the counters are not folded: {status:?}"))
    }

    /// Restarts the nodes with a short grace period, and removes what prevents a fold.
    async fn allow_folding(&mut self) -> CheckResult {
        let nodes = self.site.cluster.nodes();
        for number in &nodes {
            self.run.overrides.lock().entry(*number).or_default().has_short_grace = true;
        }
        self.site.kill(&nodes);
        self.site.start(&nodes);
        self.site.settle().await?;

        let cluster = self.site.first_node().await?.cluster.clone();
        for removed in cluster.operator().removed().await {
            eventually(&self.control, async || {
                cluster.operator().forget_removed(removed.node).await.map_err(failed("forgetting a node"))
            })
            .await?;
        }
        for link in cluster.operator().links().await {
            eventually(&self.control, async || {
                cluster.operator().remove_link(&link.name).await.map_err(failed("removing a link"))
            })
            .await?;
        }
        if cluster.operator().collection_status().is_linked {
            // A restart right after a skip leaves steady time behind, until a confirmation period has passed.
            let lag =
                Duration::from_millis(cluster.env().unix_ms().saturating_sub(cluster.env().passed_ms()));
            self.control.skip_time(Duration::from_hours(31 * 24) + lag);
        }
        Ok(())
    }
}

/// Returns the sums of both fields.
async fn read(node: &Node, name: &str) -> CheckResult<[Option<i128>; 2]> {
    let (fields, _) = node
        .dt
        .map(key(name))
        .with_options(all_owners())
        .fields()
        .await
        .map_err(failed("reading counters"))?;
    let sum = |name| match fields.get(&Field::new(name, Kind::Counter))? {
        Value::Counter(sum) => Some(*sum),
        _ => None,
    };
    Ok(["kept", "removed"].map(sum))
}

/// Whether the busy map's version vector has the actor of a fold.
async fn is_folded(node: &Node) -> bool {
    let vector = node.dt.version_vector(&key("busy"), all_owners()).await.ok().flatten();
    vector.is_some_and(|vector| vector.iter().any(|(actor, _)| actor.birth == 1 << 63))
}

fn all_owners() -> Options {
    Options { need: Need::All, owners: Need::All, ..Options::default() }
}

fn key(name: &str) -> Key {
    Key::new("default", "counters", name).expect("the names are short")
}
