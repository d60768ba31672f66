//! Compares the table of actions with the product's admin routes, properties and faults. What has no action needs a reason here.

use super::{
    Selection, SwarmPlan,
    actions::{ACTIONS, Action},
};
use crate::sim::combined::site::{Run, Site};
use http_body_util::Empty;
use hyper::{Request, header::ALLOW};
use rondel_core::{
    env::Rng,
    testing::{Sim, nemesis::Draw},
};
use rondel_kv::Props;
use std::{collections::BTreeSet, sync::Arc};
use tower_service::Service as _;

/// The routes without an action, each group with its reason.
const ROUTES: &[(&str, &[&str])] = &[
    (
        "The simulated nodes have no users and no client listeners. Tests on real processes cover these.",
        &[
            "/v1/security/add-key",
            "/v1/security/ca",
            "/v1/security/certificate",
            "/v1/security/confirm-targets",
            "/v1/security/del-key",
            "/v1/security/grant",
            "/v1/security/reassign",
            "/v1/security/revoke-certificate",
            "/v1/security/role",
            "/v1/security/rotate-ca",
            "/v1/security/source",
            "/v1/security/switch",
            "/v1/quotas",
            "/v1/s3/set-owner",
            "/v1/dynamodb/set-owner",
            "/v1/backup/s3/revive-access",
        ],
    ),
    ("These change only what a node reports.", &["/v1/log/level/set", "/v1/backups"]),
    ("These change nothing.", &["/v1/backup/s3/present-bucket", "/v1/backup/s3/present-versions"]),
    ("The simulated nodes have no script workers, and so no MapReduce.", &["/v1/jobs/stop"]),
    (
        "A kind of data calls the function behind it when it starts.",
        &["/v1/s3/enable", "/v1/dynamodb/enable"],
    ),
    ("The archive calls the function behind it.", &["/v1/s3/resync", "/v1/s3/keys/rotate"]),
    (
        "They need a cluster that was copied or moved, as with `--automation`.",
        &["/v1/cluster/confirm-copy", "/v1/cluster/confirm-move"],
    ),
    (
        "No action yet: they need an accepted loss, a mirrored bucket, or an object of many megabytes.",
        &["/v1/s3/lost-found", "/v1/s3/reinstate", "/v1/backup/s3/extend", "/v1/backup/s3/version"],
    ),
];

/// The faults without an action of their name, each with its reason.
const FAULTS: [(&str, &str); 2] = [
    (
        "roll-back",
        "The members need a calm minute to learn what the disk will forget, so two scripts play it.",
    ),
    (
        "copy",
        "Two processes with one identity are outside the fault model of registers. One-cluster seeds have them.",
    ),
];

/// Returns the paths at which a node's admin listener takes another method than `GET`.
fn changing_routes() -> BTreeSet<String> {
    let plan = SwarmPlan::draw(50, &Selection::default()).unwrap().into_plan(0);
    let scenario = plan.combined.as_ref().unwrap();
    let sim = Sim::new(0);
    let run = Arc::new(Run::new(sim.control(), &plan, scenario));

    sim.run_until(async {
        let site = Site::form(&run, scenario.shape, 0).await;
        let mut router = site.first_node().await.unwrap().admin_router();

        // Only its debug output lists a router's paths. If that changes, the table's own routes are reported as unknown.
        let text = format!("{router:?}");
        let mut changing = BTreeSet::new();
        for path in BTreeSet::from_iter(text.split('"').filter(|part| part.starts_with('/'))) {
            let request =
                Request::options(path.replace(['{', '}', '*'], "")).body(Empty::<bytes::Bytes>::new());
            let Ok(response) = router.call(request.unwrap()).await;
            let methods = response.headers().get(ALLOW).map_or("", |methods| methods.to_str().unwrap());
            if methods.split(',').any(|method| !["", "GET", "HEAD"].contains(&method)) {
                changing.insert(path.to_owned());
            }
        }
        changing
    })
}

#[test]
fn every_route_that_changes_something_has_an_action_or_a_reason() {
    let routes = changing_routes();
    let played =
        BTreeSet::from_iter(ACTIONS.iter().flat_map(|action| action.routes).map(ToString::to_string));
    let excused = BTreeSet::from_iter(ROUTES.iter().flat_map(|(_, routes)| *routes).map(ToString::to_string));

    let listed = &played | &excused;
    assert_eq!(&routes - &listed, BTreeSet::new(), "these need an action, or a reason");
    assert_eq!(&listed - &routes, BTreeSet::new(), "no node has these");
    assert_eq!(&played & &excused, BTreeSet::new(), "these have an action, and need no reason");
}

#[test]
fn every_property_has_an_action() {
    for name in Props::names() {
        Action::named(name).unwrap();
    }
}

#[test]
fn every_fault_has_an_action_or_a_reason() {
    let mut rng = Rng::from_seed(0);
    let draw = Draw { destroyed_max: 1, ..Draw::new(3) };
    for fault in (0..300).flat_map(|_| draw.schedule(&mut rng).0) {
        let is_excused = FAULTS.iter().any(|(name, _)| fault.kind.to_string().starts_with(name));
        assert_ne!(Action::of_fault(&fault.kind).is_some(), is_excused, "{fault}");
    }
}
