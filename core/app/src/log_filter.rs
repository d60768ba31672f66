//! Log filter aliases, which keep filters working after a module has moved. The `rondel` binary uses them too.

const CORE_ALIASES: &[(&str, &str)] = &[
    ("rondel_core::env", "rondel_env"),
    ("rondel_core::store", "rondel_store"),
    ("rondel_core::handoff::exchange", "rondel_core::anti_entropy::exchange"),
    ("rondel_core::handoff::compare", "rondel_core::anti_entropy::compare"),
    ("rondel_core::handoff::settling", "rondel_core::gc::tombstones"),
    ("rondel_core::handoff::forgetting", "rondel_core::gc::pruning"),
    ("rondel_core::handoff::returning", "rondel_core::gc::stale_replica"),
    ("rondel_core::handoff::links", "rondel_core::replication"),
    ("rondel_core::handoff::links::agreeing", "rondel_core::gc::agreeing"),
    ("rondel_core::replication::agreeing", "rondel_core::gc::agreeing"),
    ("rondel_core::handoff::waking", "rondel_core::maintenance::timers"),
    ("rondel_core::handoff::indexing", "rondel_core::maintenance::reindex"),
    ("rondel_core::handoff::renewing", "rondel_core::maintenance::migrate"),
    ("rondel_core::handoff::hints", "rondel_core::handoff::hinted"),
    ("rondel_core::handoff::moving", "rondel_core::handoff::ownership"),
    ("rondel_core::node::returning", "rondel_core::node::lifecycle::stale_check"),
    ("rondel_core::node::look_back", "rondel_core::node::lifecycle::rollback"),
    ("rondel_core::node::addresses", "rondel_core::node::membership::addresses"),
    ("rondel_core::node::control", "rondel_core::node::peers::control"),
    ("rondel_core::node::draining", "rondel_core::node::membership::draining"),
    ("rondel_core::node::forks", "rondel_core::node::consensus::forks"),
    ("rondel_core::node::health", "rondel_core::node::peers::health"),
    ("rondel_core::node::inbound", "rondel_core::node::peers::inbound"),
    ("rondel_core::node::joining", "rondel_core::node::membership::joining"),
    ("rondel_core::node::leaving", "rondel_core::node::membership::leaving"),
    ("rondel_core::node::life", "rondel_core::node::lifecycle::life"),
    ("rondel_core::node::proposing", "rondel_core::node::consensus::proposing"),
    ("rondel_core::node::reluctance", "rondel_core::node::peers::reluctance"),
    ("rondel_core::node::rollback", "rondel_core::node::lifecycle::rollback"),
    ("rondel_core::node::sequence", "rondel_core::node::consensus::driver"),
    ("rondel_core::node::stale_check", "rondel_core::node::lifecycle::stale_check"),
    ("rondel_core::node::start", "rondel_core::node::lifecycle::start"),
    ("rondel_core::node::voting", "rondel_core::node::consensus::voting"),
];

/// The modules of core that log, and whose code is in one of its layers. These apply after all other aliases.
const LAYER_ALIASES: &[(&str, &str)] = &[
    ("rondel_core::anti_entropy", "rondel_replica::anti_entropy"),
    ("rondel_core::dispatch", "rondel_replica::dispatch"),
    ("rondel_core::handoff", "rondel_replica::handoff"),
    ("rondel_core::maintenance::reindex", "rondel_replica::reindex"),
    ("rondel_core::replication", "rondel_replication"),
    ("rondel_core::request", "rondel_replica::request"),
    ("rondel_core::table", "rondel_replica::table"),
    ("rondel_core::transport", "rondel_transport::transport"),
    ("rondel_core::vnode", "rondel_replica::vnode"),
];

/// Whether an event with this target comes from core or one of its layers.
pub(crate) fn is_of_core(target: &str) -> bool {
    target.starts_with("rondel_core") || LAYER_ALIASES.iter().any(|(_, actual)| target.starts_with(actual))
}

/// Returns the filter with the directives that core's aliases and `aliases` imply. The filter's own take precedence.
///
/// An alias is a module path that filters may name, with a path at which all or part of that module's code logs. A
/// directive for the first path, or for any prefix of it, also applies to the second.
#[must_use]
pub fn with_aliases(filter: &str, aliases: &[(&str, &str)]) -> String {
    let filter = expand(filter, CORE_ALIASES.iter().chain(aliases));
    expand(&filter, LAYER_ALIASES.iter())
}

fn expand<'a>(filter: &str, aliases: impl Iterator<Item = &'a (&'a str, &'a str)>) -> String {
    // Span fields may be separated by commas.
    let directives = filter.split(',').map(str::trim).filter(|part| !part.contains(['{', '}']));
    let directives = directives.map(|part| part.split_at(part.find(['=', '[']).unwrap_or(0)));
    let directives: Vec<_> = directives.filter(|(target, _)| !target.is_empty()).collect();
    let mut parts = Vec::new();
    for (alias, actual) in aliases {
        // Without this, an implied directive would override a shorter one that the user wrote for the actual path.
        let is_named = directives.iter().any(|(target, rest)| {
            rest.starts_with('=') && actual.starts_with(target) && !alias.starts_with(target)
        });
        for (target, rest) in &directives {
            let inside = target.strip_prefix(alias).filter(|path| path.is_empty() || path.starts_with("::"));
            let is_around = alias.starts_with(target) && !actual.starts_with(target) && !is_named;
            if let Some(path) = inside.or(is_around.then_some("")) {
                parts.push((target.len(), format!("{actual}{path}{rest}")));
            }
        }
    }
    // Of two directives for the same target, the later one wins.
    parts.sort_by_key(|(target_len, _)| *target_len);
    parts.into_iter().map(|(_, part)| part).chain([filter.to_owned()]).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directive_for_an_old_path_is_repeated_for_the_new_one() {
        let filter = with_aliases("info,rondel_core::handoff::links=debug", &[]);
        assert!(filter.starts_with("rondel_replication=debug,"), "{filter}");
        assert!(filter.ends_with(",info,rondel_core::handoff::links=debug"), "{filter}");
        assert_eq!(with_aliases("old=trace", &[("old", "new")]), "new=trace,old=trace");
    }
}
