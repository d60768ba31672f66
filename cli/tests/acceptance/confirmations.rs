//! Commands name the members that lack a change, and those that wait can time out.

use crate::harness::{Dev, eventually, rondel};

#[test]
fn a_change_names_the_member_that_is_down_and_a_wait_for_it_times_out() {
    let dev = Dev::start(4);
    let address = dev.address("node1", "admin");
    let admin = |line: &str| rondel(line.split(' ').chain(["--admin", &address]));
    admin("security add-user alice").ok();
    admin("bucket-type create t --activate").ok();
    // On a busy machine a node may be taken for down for a moment, and then the deletion is refused.
    let deletion = eventually("a deletion", || {
        Some(admin("bucket-type delete t --wait --timeout 1s"))
            .filter(|it| it.err.contains("refuses requests"))
    });
    deletion.fails(5, &["timed out while waiting for the collection"]);

    dev.steer("stop", "node4").ok();

    admin("quota set --bucket b objects=5").warns(&["down or cut off", "node4"]);
    let removal = admin("security del-user alice");
    assert_eq!(removal.err.matches("node4").count(), 1, "{removal:?}");
    removal.ok();
    admin("log level debug").fails(1, &["have not confirmed the change: node4"]);

    admin("repair now --timeout 1s").fails(5, &["timed out", "node4"]);
    for step in ["leave node4", "plan", "commit"] {
        admin(&format!("cluster {step}")).ok();
    }
    admin("cluster decommission node4 --timeout 1s").fails(5, &["timed out", "node4 to leave"]);
}
