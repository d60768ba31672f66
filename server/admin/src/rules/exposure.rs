//! The diagnostic rule for nodes that serve other hosts without a login.

use super::{Finding, Severity::Note};
use crate::api::status::NodeStatus;
use std::collections::BTreeSet;

pub(crate) const REMEDY: &str = "run `rondel security enable --closed` once your users exist, bind these listeners to 127.0.0.1, \
    or admit only trusted hosts with a firewall";
/// A finding names this many nodes, and counts the others.
const NAMES_MAX: usize = 3;

/// Returns one finding for all nodes. It is only a note, because a node can't see the firewall in front of it.
pub(super) fn finding(nodes: &[&NodeStatus]) -> Option<Finding> {
    let open = nodes.iter().filter(|node| !node.open_listeners.is_empty());
    let mut names = Vec::from_iter(open.map(|node| node.name.as_str()));
    names.sort_unstable();
    let subject = match names.len() {
        0 => return None,
        1 => format!("{} serves", names[0]),
        2..=NAMES_MAX => format!("{} serve", names.join(", ")),
        count => format!("{} and {} more serve", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    };

    let listeners =
        BTreeSet::from_iter(nodes.iter().flat_map(|node| &node.open_listeners).map(String::as_str));
    let power = if listeners.contains("listen.admin") {
        "read data and change the cluster"
    } else {
        "read, change and delete data"
    };
    let listeners = Vec::from_iter(listeners).join(", ");
    Some(Finding::new(
        (Note, "no-login"),
        format!("{subject} other hosts without a login"),
        format!("Security is not enforced, so anyone who reaches {listeners} can {power}."),
        REMEDY,
    ))
}

#[cfg(test)]
mod tests {
    use crate::{api::status::tests::sample, rules::findings};

    #[test]
    fn open_nodes_share_one_finding_that_names_their_listeners() {
        let mut status = sample();
        for number in 2..=6 {
            let mut node = status.node.clone();
            node.name = format!("node{number}");
            node.open_listeners = vec!["listen.admin".into()];
            status.others.push(node);
        }

        let found = Vec::from_iter(findings(&status).into_iter().filter(|it| it.rule == "no-login"));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].what, "node2, node3, node4 and 2 more serve other hosts without a login");
        assert!(found[0].why.contains("reaches listen.admin can"), "{found:?}");
    }
}
