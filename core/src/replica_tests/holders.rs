//! Which nodes hold a copy of a key.

use super::fixture::{cluster, partition_of_key};
use crate::{
    request::holders::{Holders, check_versions},
    testing::{Shape, Sim},
};
use std::time::Duration;

#[test]
fn only_a_query_that_names_its_partitions_is_narrowed_and_newer_lists_refuse_it() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(5));
    sim.run_until(async {
        cluster.form().await;
        cluster.bound_fallbacks(Some(1)).await.unwrap();
        sim.sleep(Duration::from_secs(12)).await;
        let shared = cluster.node(0).await.shared().clone();
        let topology = shared.topology().unwrap();
        let narrowed = Holders::of(&topology, &[partition_of_key(&shared)]);
        assert_eq!((narrowed.nodes.len(), Holders::of(&topology, &[]).nodes.len()), (4, 5));
        assert!(check_versions(&topology, narrowed.versions.clone()).is_ok());
        cluster.bound_fallbacks(Some(2)).await.unwrap();
        sim.sleep(Duration::from_secs(1)).await;
        assert!(check_versions(&shared.topology().unwrap(), narrowed.versions).is_err());
    });
}
