//! `rondel cluster fallbacks`, and the refusals of `rondel cluster partitions`.

use crate::harness::{Dev, eventually};

#[test]
fn a_bound_on_fallbacks_is_staged_planned_committed_and_shown() {
    let dev = Dev::start(3);
    let refused = dev.members(&["partitions", "100"]);
    assert!(refused.code != Some(0) && refused.err.contains("a power of two"), "{}", refused.err);
    dev.members(&["partitions", "128"]).ok();
    assert!(dev.members(&["partitions", "64"]).out.contains("withdrawn"));
    for words in [&["fallbacks", "6"][..], &["members"], &["plan"]] {
        let shown = dev.members(words).out;
        assert!(shown.contains("each partition has at most 6 fallbacks"), "{words:?}: {shown}");
    }
    dev.members(&["commit"]).ok();
    eventually("the release of all members", || {
        let shown = dev.members(&["members"]).out;
        (shown.contains("at most 6 fallbacks") && !shown.contains("draining") && !shown.contains("staged:"))
            .then_some(())
    });
    for all in ["all", "ALL", "All"] {
        assert!(dev.members(&["fallbacks", all]).out.contains("staged: every member is a fallback"), "{all}");
    }
}
