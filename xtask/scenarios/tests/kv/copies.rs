//! A cluster that starts from snapshots of a linked cluster's disks.

use crate::kv::{
    harness::{FAR, Nodes, with_clusters},
    links::{COMPARED, delete, keep, link, put, set_up, texts},
};
use rondel_core::{
    node::{HostPort, NodeConfig, OutboundHeldError},
    testing::{Shape, ip},
};
use rondel_kv::{KvVnode, VnodeConfig};
use std::time::Duration;

/// The machine on which the snapshot of the eastern node starts.
const ELSEWHERE: u32 = 50;

/// Links two single nodes, of which the eastern has this seed, and takes a snapshot of that one.
fn run(seed_name: Option<&'static str>, scenario: impl AsyncFnOnce(&Nodes, &Nodes)) {
    let advertising = |config: &mut NodeConfig| {
        set_up(config);
        config.advertise = Some(config.listen);
        config.bulk_advertise = Some(config.bulk_listen);
    };
    with_clusters(1, [Shape::of(1); 2], advertising, |[east, west]| async move {
        let seeds = Vec::from_iter(seed_name.map(|name| format!("{name}:7000").parse::<HostPort>().unwrap()));
        seed_name.into_iter().for_each(|name| east.control().set_host(name, &[ip(0)]));
        east.install(0, move |node| {
            node.service::<KvVnode>(VnodeConfig::default()).seed_hosts(seeds.clone())
        });
        east.restart(0);

        link([&east, &west], ["west", "east"]).await;
        put(&east, 0, "order", "paid").await;
        east.control().sleep(COMPARED).await;
        east.control().disk(ELSEWHERE).restore(&east.control().disk(0).snapshot());
        scenario(&east, &west).await;
    });
}

async fn start_elsewhere(east: &Nodes) {
    east.start_copy(ELSEWHERE, 0);
    keep(east, ELSEWHERE).await;
    east.control().sleep(Duration::from_secs(15)).await;
}

/// Deletes the key in the copy, and checks that both other clusters keep it, and their link.
async fn assert_copy_is_harmless(east: &Nodes, west: &Nodes) {
    delete(east, ELSEWHERE, "order").await;
    put(west, FAR, "reply", "sent").await;
    east.control().sleep(COMPARED).await;

    assert_eq!(texts(west, FAR, "order").await, ["paid"]);
    assert_eq!(texts(east, 0, "order").await, ["paid"]);
    assert_eq!(texts(east, 0, "reply").await, ["sent"]);
}

#[test]
fn a_copy_sends_nothing_and_drops_its_links_without_ending_those_of_the_original() {
    run(None, async |east, west| {
        start_elsewhere(east).await;
        let copy = east.node(ELSEWHERE).await;
        assert_eq!(copy.check_outbound(), Err(OutboundHeldError::Undecided));
        assert_copy_is_harmless(east, west).await;

        east.node(0).await.operator().confirm_copy(false).await.unwrap_err();
        copy.operator().remove_link("west").await.unwrap_err();
        copy.operator().confirm_copy(false).await.unwrap();
        assert!(!copy.operator().has_links());
        east.control().sleep(Duration::from_secs(5)).await;
        east.kill(ELSEWHERE);
        start_elsewhere(east).await;
        let copy = east.node(ELSEWHERE).await;
        assert_eq!(copy.check_outbound(), Err(OutboundHeldError::Copy));

        copy.operator().confirm_move().await.unwrap_err();
        copy.operator().confirm_copy(true).await.unwrap();
        assert_eq!(copy.check_outbound(), Ok(()));
        put(east, 0, "later", "text").await;
        east.control().sleep(COMPARED).await;
        assert_eq!(texts(west, FAR, "later").await, ["text"]);
    });
}

#[test]
fn a_copy_with_the_names_of_its_original_is_refused_by_the_linked_cluster() {
    run(Some("db.prod"), async |east, west| {
        east.control().net().partition(&[&[0], &[ELSEWHERE]]);
        start_elsewhere(east).await;

        assert_eq!(east.node(ELSEWHERE).await.check_outbound(), Err(OutboundHeldError::Undecided));
        assert_copy_is_harmless(east, west).await;
    });
}

#[test]
fn a_moved_cluster_resumes_after_a_confirmation_or_by_itself_if_it_has_kept_its_names() {
    for seed_name in [None, Some("db.prod")] {
        run(seed_name, async |east, west| {
            east.kill(0);
            seed_name.into_iter().for_each(|name| east.control().set_host(name, &[ip(ELSEWHERE)]));
            start_elsewhere(east).await;
            put(east, ELSEWHERE, "moved", "text").await;

            if seed_name.is_none() {
                east.control().sleep(COMPARED).await;
                assert_eq!(texts(west, FAR, "moved").await, [""; 0]);
                east.node(ELSEWHERE).await.operator().confirm_move().await.unwrap();
            }
            east.control().sleep(2 * COMPARED).await;
            assert_eq!(texts(west, FAR, "moved").await, ["text"]);
        });
    }
}
