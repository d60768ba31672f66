//! The failover: an S3 bucket replicates to a second cluster, its user moves there, and returns.
//!
//! Both clusters have faults and lifecycle rules, and mirror deletes. The user puts, deletes, and undoes either by
//! deleting the current version by its id. Background work must change nothing that the user sees, except that each
//! cluster expires one key. The other cluster may show only what the user has seen, and at rest the same.

mod route;
mod side;

pub(super) use route::Route;

use super::{
    driver::Driver,
    ledger::{Key, Version},
    site::{CheckResult, Site},
};
use crate::sim::plan::small;
use futures_util::future::{join3, try_join};
use parking_lot::Mutex;
use rondel_core::{env::Rng, testing::Shape};
use route::RouteState;
use side::Side;
use std::{cell::Cell, collections::BTreeSet, sync::Arc, time::Duration};

const BUCKET: &str = "replicated";
const KEYS: Key = 3;
/// The number of the second cluster's first node.
const WEST: u32 = 210;
const REQUESTS_PER_PHASE: usize = 12;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A step of the clocks after which the lifecycle rules are due for all versions.
const LIFECYCLE_DUE: Duration = Duration::from_hours(3 * 24);

/// The number of the object that a get returns, if any.
type Shown = Option<Version>;

/// What the user knows of a key.
#[derive(Debug)]
struct KeyHistory {
    /// What the user's last request has left. `None` while a request of the other cluster may still override it.
    intended: Option<Shown>,
    /// What a cluster that lags may show: all that was intended since the last rest. `None` while that is unknown.
    permitted: Option<BTreeSet<Shown>>,
}

struct User {
    rng: Rng,
    keys: Vec<KeyHistory>,
    /// The number of the last object, and that of the last one for which the lifecycle rules are due.
    last_put: Version,
    last_aged: Version,
}

impl Driver {
    /// Runs the failover on a settled cluster. It skips days.
    pub(super) async fn check_failover(&mut self) -> CheckResult {
        let other = Site::form(&self.run, Shape { nodes: 3, ..self.run.scenario.shape }, WEST).await;
        let mut side = |name, site: &Arc<Site>, destination, expiring_key| Side {
            name,
            site: site.clone(),
            expiring_key,
            route: Route::connect(site, destination, self.rng.fork()),
            rng: Mutex::new(self.rng.fork()),
        };
        let east = &side("east", &self.site, &other, 1);
        let west = &side("west", &other, &self.site, 2);

        let keys = (0..KEYS).map(|_| KeyHistory::at_rest(None)).collect();
        let mut user = User { rng: self.rng.fork(), keys, last_put: 0, last_aged: 0 };
        user.fail_over_and_back(east, west).await?;

        other.kill(&other.cluster.nodes());
        Ok(())
    }
}

impl KeyHistory {
    fn at_rest(shown: Shown) -> Self {
        Self { intended: Some(shown), permitted: Some([shown].into()) }
    }

    fn intend(&mut self, shown: Shown) {
        self.intended = Some(shown);
        self.permitted.iter_mut().for_each(|permitted| _ = permitted.insert(shown));
    }
}

impl User {
    async fn fail_over_and_back(&mut self, east: &Side, west: &Side) -> CheckResult {
        for side in [east, west] {
            side.site.correct_clocks().await?;
            side.create_bucket().await?;
        }
        east.replicate().await?;
        let replicates_back = self.rng.chance(0.5);
        if replicates_back {
            west.replicate().await?;
        }

        self.work(east, west).await?;
        self.age([east, west]).await?;
        self.work(east, west).await?;

        // The failover leaves a backlog behind, which arrives later.
        east.set_route(RouteState::Cut);
        self.keys.fill_with(|| KeyHistory { intended: None, permitted: None });
        self.work(west, east).await?;

        if !replicates_back {
            west.replicate().await?;
        }
        self.rest([east, west]).await?;
        self.work(east, west).await?;
        self.rest([east, west]).await?;
        self.clean_up([east, west]).await
    }

    /// Sends requests to `active` while both clusters have faults.
    async fn work(&mut self, active: &Side, standby: &Side) -> CheckResult {
        active.set_route(RouteState::Lossy);
        let is_over = Cell::new(false);
        let requests = async {
            let outcome = self.send_requests(active, standby).await;
            is_over.set(true);
            outcome
        };

        let (outcome, (), ()) =
            join3(requests, active.suffer_faults(&is_over), standby.suffer_faults(&is_over)).await;
        outcome
    }

    async fn send_requests(&mut self, active: &Side, standby: &Side) -> CheckResult {
        for _ in 0..REQUESTS_PER_PHASE {
            active.site.run.control.sleep(self.rng.between(Duration::ZERO, PAUSE_MAX)).await;
            let key = small(&mut self.rng, KEYS);
            self.change(active, key).await?;

            let key = small(&mut self.rng, KEYS);
            let (here, there) = try_join(active.read(key), standby.read(key)).await?;
            let history = &self.keys[key as usize];
            self.expect(active, key, here, history.intended.map(|intended| [intended].into()).as_ref())?;
            self.expect(standby, key, there, history.permitted.as_ref())?;

            match self.rng.index(12) {
                0 => active.apply_lifecycle().await?,
                1 => standby.apply_lifecycle().await?,
                2 => standby.set_route(RouteState::Lossy),
                _ => {}
            }
        }
        Ok(())
    }

    async fn change(&mut self, side: &Side, key: Key) -> CheckResult {
        let history = &mut self.keys[key as usize];
        match self.rng.index(10) {
            // Where a key expires, a get can't tell which object an undo has uncovered.
            ..4 if key != side.expiring_key => {
                side.undo(key).await?;
                if history.intended.is_some() && history.permitted.is_some() {
                    // A cluster that lacks the uncovered object shows nothing until that arrives.
                    history.intend(None);
                    history.intend(side.read(key).await?);
                } else {
                    history.intended = None;
                }
            }
            4..6 => {
                side.delete(key, None).await?;
                history.intend(None);
            }
            _ => {
                self.last_put += 1;
                side.put(key, self.last_put).await?;
                history.intend(Some(self.last_put));
            }
        }
        Ok(())
    }

    /// Checks that a cluster shows one of the `permitted` states, or has rightly expired one.
    fn expect(
        &self,
        side: &Side,
        key: Key,
        shown: Shown,
        permitted: Option<&BTreeSet<Shown>>,
    ) -> CheckResult {
        let Some(permitted) = permitted else { return Ok(()) };
        let may_expire =
            key == side.expiring_key && permitted.iter().flatten().any(|number| *number <= self.last_aged);
        if permitted.contains(&shown) || shown.is_none() && may_expire {
            return Ok(());
        }
        Err(format!("{} shows {shown:?} for key {key}, and not one of {permitted:?}", side.name))
    }

    /// Makes the lifecycle rules due for all versions, and applies them.
    async fn age(&mut self, sides: [&Side; 2]) -> CheckResult {
        for side in sides {
            side.site.settle().await?;
        }
        self.last_aged = self.last_put;
        sides[0].site.run.control.skip_time(LIFECYCLE_DUE);

        for side in sides {
            side.site.correct_clocks().await?;
            side.apply_lifecycle().await?;
        }
        Ok(())
    }

    /// Delivers both backlogs, and checks that the clusters agree with the user and with each other.
    async fn rest(&mut self, sides: [&Side; 2]) -> CheckResult {
        for side in sides {
            side.site.settle().await?;
            side.drain().await?;
        }

        for key in 0..KEYS {
            let shown = [sides[0].read(key).await?, sides[1].read(key).await?];
            let unexpired = shown[usize::from(sides[0].expiring_key == key)];
            let intended = self.keys[key as usize].intended.unwrap_or(unexpired);

            for (side, shown) in sides.into_iter().zip(shown) {
                self.expect(side, key, shown, Some(&[intended].into()))
                    .map_err(|wrong| format!("at rest, {wrong}"))?;
            }
            self.keys[key as usize] = KeyHistory::at_rest(intended);
        }
        Ok(())
    }

    /// Lets the lifecycle rules remove all that they may, which excludes the objects that are set aside.
    async fn clean_up(&mut self, sides: [&Side; 2]) -> CheckResult {
        let before = [sides[0].set_aside().await?, sides[1].set_aside().await?];
        self.age(sides).await?;

        for (side, before) in sides.into_iter().zip(before) {
            if let Some(serial) = before.difference(&side.set_aside().await?).next() {
                return Err(format!(
                    "a lifecycle rule of {} has removed {serial:x}, which was set aside",
                    side.name
                ));
            }
        }
        self.rest(sides).await
    }
}
