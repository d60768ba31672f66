//! Omits the metric series of deleted search indexes and former members, which the recorder can only set to zero.

use super::node::NodeAdmin;
use std::collections::BTreeSet;

/// Returns the exposition `text` without the series of what no longer exists.
pub(super) fn omit(node: &NodeAdmin, text: &str) -> String {
    let indexes = node.search().map(|search| search.definitions().indexes()).unwrap_or_default();
    let indexes: BTreeSet<String> = indexes.into_iter().map(|index| index.name).collect();
    let members =
        node.cluster().map(|cluster| cluster.members().borrow().members.clone()).unwrap_or_default();
    let members: BTreeSet<String> = members.into_iter().map(|member| member.name).collect();

    let is_retired = |line: &str| {
        only_label(line, "index").is_some_and(|name| !indexes.contains(name))
            || only_label(line, "member").is_some_and(|name| !members.contains(name))
    };
    text.split_inclusive('\n').filter(|line| !is_retired(line)).collect()
}

/// Returns the value of a sample's only label, unless it has escapes.
fn only_label<'a>(line: &'a str, label: &str) -> Option<&'a str> {
    let (_, labels) = line.split_once('{')?;
    let (value, _) = labels.strip_prefix(label)?.strip_prefix("=\"")?.split_once("\"}")?;
    (!value.contains(['\\', '"'])).then_some(value)
}
