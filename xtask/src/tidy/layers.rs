//! Checks invariant I9: the order of the modules in each of core's crates, and the size of every crate and of the product.

use super::{
    Finding,
    source::{Source, Word},
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The most lines of a crate, without its tests and comments.
const CRATE_LINES_MAX: usize = 39_500;

/// The most lines of all crates outside `xtask`, without their tests and comments. The time of a build follows it.
const PRODUCT_LINES_MAX: usize = 291_500;

/// The layers of a crate, lowest first. The modules of one layer may use each other.
type Layers = &'static [&'static [&'static str]];

/// Cargo enforces the order of the crates themselves.
const CRATES: [(&str, Layers); 5] = [
    ("core/ring/src", &[&["ring", "causal", "routing", "staleness"], &["missed", "quorum"], &["caspaxos"]]),
    (
        "core/membership/src",
        &[&["cluster_time", "missed"], &["liveness"], &["consensus", "membership"], &["topology"]],
    ),
    ("core/transport/src", &[&["reply", "score", "window"], &["transport"], &["meters"]]),
    (
        "core/replica/src",
        &[
            &["arrival", "limits", "thread_safe", "worker_names"],
            &["origin"],
            &["metrics"],
            &["mergeable"],
            &["vnode"],
            &["table"],
            &["dispatch", "overload"],
            &["request", "local", "pipe"],
            &["table_pages"],
            &["handoff", "anti_entropy", "reindex"],
        ],
    ),
    (
        "core/src",
        &[
            &["mutant"],
            &["vnode", "later"],
            &["gc", "handler", "maintenance", "merge"],
            // A node starts these services, and each of them adds methods to the node's handle.
            &[
                "node",
                "cause",
                "courier",
                "entity",
                "feed",
                "lease",
                "register",
                "task",
                "testing",
                "transaction",
            ],
            &["backup"],
            &["prelude"],
        ],
    ),
];

/// The files that hold state for a later layer in a node's shared state, and so name that layer's types.
const HOLDERS: [(&str, &str); 2] = [
    ("core/replica/src/dispatch/registers/mod.rs", "request"),
    ("core/replica/src/dispatch/stages.rs", "local"),
];

/// Finds the uses of a later layer, and a module that is in no layer.
pub(super) fn check_order(source: &Source) -> Vec<Finding> {
    let Some((root, layers)) = CRATES.into_iter().find(|(root, _)| source.is_within(root)) else {
        return Vec::new();
    };
    let path = source.path.strip_prefix(root).unwrap_or(&source.path).with_extension("");
    let own = path.iter().next().and_then(|name| name.to_str()).unwrap_or_default();
    if source.is_test || own == "lib" {
        return Vec::new();
    }

    let finding = |line, text| Finding { path: source.path.clone(), line, text };
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let Some(layer) = layer_of(own) else {
        return vec![finding(1, format!("I9: `{own}` needs a layer in xtask/src/tidy/layers.rs"))];
    };

    // In a top-level module, `super` is the crate too.
    let is_top_level = path == Path::new(own) || path == Path::new(own).join("mod");
    let roots: &[&str] = if is_top_level { &["crate", "super"] } else { &["crate"] };
    let is_held = |module: &str| HOLDERS.iter().any(|(file, held)| source.is_within(file) && *held == module);

    let mut used = modules_below(roots, &source.words);
    used.retain(|module| layer_of(&module.text) > Some(layer) && !is_held(&module.text));
    let text =
        |module: &Word| format!("I9: `{own}` is in a layer below `{}`, and must not use it", module.text);
    used.into_iter().map(|module| finding(module.line, text(module))).collect()
}

/// Returns the second segment of each path that begins with one of `roots`, also in a group of imports.
fn modules_below<'a>(roots: &[&str], words: &'a [Word]) -> Vec<&'a Word> {
    let mut modules = Vec::new();
    for (at, start) in words.windows(3).enumerate() {
        if !roots.contains(&&*start[0].text) || start[1].text != "::" {
            continue;
        }

        let mut depth = 0;
        for pair in words[at + 1..].windows(2) {
            let (before, word) = (&*pair[0].text, &pair[1]);
            match &*word.text {
                "{" => depth += 1,
                "}" => depth -= 1,
                _ if depth == 0 || (depth == 1 && matches!(before, "{" | ",")) => modules.push(word),
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
    modules
}

/// Finds the crates that are too large, and a product that is.
pub(super) fn check_sizes(sources: &[Source]) -> Vec<Finding> {
    let mut lines: BTreeMap<&Path, usize> = BTreeMap::new();
    for source in sources {
        if let Some(folder) = source.path.ancestors().find(|folder| folder.ends_with("src")) {
            *lines.entry(folder).or_default() += source.code_lines;
        }
    }

    let of_product = lines.iter().filter(|(folder, _)| !folder.starts_with("xtask"));
    let total: usize = of_product.map(|(_, lines)| lines).sum();
    let text = format!("I9: the product has {total} lines of code, and {PRODUCT_LINES_MAX} are allowed");
    let excess = (total > PRODUCT_LINES_MAX).then(|| Finding { path: "Cargo.toml".into(), line: 0, text });

    lines.retain(|_, lines| *lines > CRATE_LINES_MAX);
    let finding = |(folder, lines): (&Path, usize)| Finding {
        path: PathBuf::from(folder),
        line: 0,
        text: format!("I9: {lines} lines of code, and {CRATE_LINES_MAX} are allowed: split the crate"),
    };
    lines.into_iter().map(finding).chain(excess).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(path: &str, text: &str) -> usize {
        check_order(&Source::parse(Path::new("core/replica/src").join(path), text).unwrap()).len()
    }

    #[test]
    fn each_form_of_path_to_a_later_layer_is_found() {
        assert_eq!(violations("request/read.rs", "use crate::{vnode::{A, B}, reindex::C, handoff};"), 2);
        assert_eq!(violations("request/read.rs", "fn f() { crate::reindex::collect(); }"), 1);
        assert_eq!(violations("request/mod.rs", "use super::reindex;"), 1);
    }

    #[test]
    fn a_namesake_of_a_later_layer_and_the_same_layer_are_allowed() {
        assert_eq!(
            violations("request/read.rs", "use super::reindex; use crate::{vnode::{reindex, handoff}};"),
            0
        );
        assert_eq!(violations("reindex.rs", "use crate::{handoff::Hints, request::Service};"), 0);
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert_eq!(violations("sharding.rs", "struct A;"), 1);
    }

    #[test]
    fn a_crate_is_as_large_as_its_files_without_their_tests() {
        let half = "\n".repeat(CRATE_LINES_MAX / 2 + 1);
        let findings = |paths: [&str; 2]| {
            check_sizes(&paths.map(|path| Source::parse(path.into(), &half).unwrap())).len()
        };

        assert_eq!(findings(["kv/src/a.rs", "kv/src/b/c.rs"]), 1);
        assert_eq!(findings(["kv/src/a.rs", "kv/src/b/tests.rs"]), 0);
        assert_eq!(findings(["kv/src/a.rs", "kv/search/src/a.rs"]), 0);
    }

    #[test]
    fn the_product_is_as_large_as_its_crates_without_the_tools() {
        let tenth = "\n".repeat(PRODUCT_LINES_MAX / 10 + 1);
        let findings = |parent: &str| {
            let source =
                |index| Source::parse(format!("{parent}/{index}/src/lib.rs").into(), &tenth).unwrap();
            check_sizes(&(0..10).map(source).collect::<Vec<_>>()).len()
        };

        assert_eq!(["kv", "xtask"].map(findings), [1, 0]);
    }
}
