//! Checks invariant I2 in the manifests: the allowed dependencies between workspace crates.

use super::Finding;
use anyhow::Context;
use std::path::Path;
use toml::Table;

/// Each restricted package, and the workspace crates that it may depend on.
const MAY_USE: &[(&str, &[&str])] = &[
    ("rondel-macros", &[]),
    ("rondel-proto", &["rondel-macros", "rondel-proto"]),
    ("rondel-pki", &[]),
    ("rondel-locks", &[]),
    ("rondel-env", &[]),
    ("rondel-sim", &["rondel-env"]),
    ("rondel-spool", &["rondel-env"]),
    ("rondel-store", &["rondel-proto", "rondel-env", "rondel-sim", "rondel-store"]),
    ("rondel-ring", &["rondel-proto", "rondel-env"]),
    ("rondel-membership", &["rondel-proto", "rondel-env", "rondel-sim", "rondel-store", "rondel-ring"]),
    // The tests of `rondel-transport` need the certificates of members.
    ("rondel-transport", &["rondel-proto", "rondel-env", "rondel-sim", "rondel-ring", "rondel-membership"]),
    (
        "rondel-replica",
        &[
            "rondel-proto",
            "rondel-env",
            "rondel-sim",
            "rondel-store",
            "rondel-ring",
            "rondel-membership",
            "rondel-transport",
            "rondel-spool",
        ],
    ),
    (
        "rondel-replication",
        &[
            "rondel-proto",
            "rondel-env",
            "rondel-sim",
            "rondel-store",
            "rondel-ring",
            "rondel-membership",
            "rondel-transport",
            "rondel-replica",
        ],
    ),
    (
        "rondel-core",
        &[
            "rondel-proto",
            "rondel-env",
            "rondel-sim",
            "rondel-store",
            "rondel-ring",
            "rondel-membership",
            "rondel-transport",
            "rondel-spool",
            "rondel-replica",
            "rondel-replication",
            "rondel-core",
        ],
    ),
    ("rondel-buckets", &["rondel-core", "rondel-proto"]),
    ("rondel-kv", &["rondel-buckets", "rondel-core", "rondel-proto"]),
    ("rondel-dt", &["rondel-buckets", "rondel-core", "rondel-proto"]),
    // The tests of `rondel-access` need a service.
    ("rondel-access", &["rondel-buckets", "rondel-core", "rondel-kv"]),
    ("rondel-script", &[]),
    (
        "rondel-mapreduce",
        &["rondel-access", "rondel-buckets", "rondel-core", "rondel-kv", "rondel-script", "rondel-search"],
    ),
    ("rondel-s3", &["rondel-core", "rondel-spool"]),
    ("rondel-dynamodb-model", &[]),
    ("rondel-dynamodb", &["rondel-core", "rondel-dynamodb-model"]),
    ("rondel-fulltext", &[]),
    ("rondel-search", &["rondel-buckets", "rondel-core", "rondel-dt", "rondel-fulltext", "rondel-kv"]),
    (
        "rondel-server",
        // The tests of `rondel-server` act as clients.
        &[
            "rondel-access",
            "rondel-kv",
            "rondel-dt",
            "rondel-mapreduce",
            "rondel-search",
            "rondel-s3",
            "rondel-dynamodb",
            "rondel-spool",
            "rondel-buckets",
            "rondel-core",
            "rondel-proto",
            "rondel-pki",
            "rondel-client",
        ],
    ),
    ("rondel-client", &["rondel-pki", "rondel-proto"]),
    // A change of core is tested without compiling the crates above it.
    ("xtask-core-scenarios", &["rondel-core"]),
];

/// Crates that do I/O or run tasks, which the pure crates must not use.
const RUNTIMES: [&str; 4] = ["tokio", "quinn", "axum", "hyper"];

/// Checks one `Cargo.toml`.
pub(super) fn check(path: &Path, text: &str) -> anyhow::Result<Vec<Finding>> {
    let manifest: Table = text.parse().with_context(|| format!("{} is not TOML", path.display()))?;
    let Some(name) =
        manifest.get("package").and_then(|package| package.get("name")).and_then(|name| name.as_str())
    else {
        return Ok(Vec::new());
    };
    let mut findings = Vec::new();
    let mut complain = |dependency: &str, why: String| {
        let line = text.lines().position(|line| line.starts_with(dependency)).map_or(1, |index| index + 1);
        findings.push(Finding { path: path.to_path_buf(), line, text: why });
    };
    if let Some((_, allowed)) = MAY_USE.iter().find(|(bound, _)| *bound == name) {
        for dependency in dependencies(&manifest).filter(|name| name.starts_with("rondel")) {
            if !allowed.contains(&dependency) {
                complain(dependency, format!("I2: {name} depends on {dependency}; it may use {allowed:?}"));
            }
        }
    }
    if matches!(
        name,
        "rondel-proto" | "rondel-macros" | "rondel-pki" | "rondel-fulltext" | "rondel-dynamodb-model"
    ) {
        for dependency in dependencies(&manifest).filter(|name| RUNTIMES.contains(name)) {
            complain(dependency, format!("I1: {name} depends on {dependency}; it does no I/O"));
        }
    }
    Ok(findings)
}

fn dependencies(manifest: &Table) -> impl Iterator<Item = &str> {
    let sections = ["dependencies", "dev-dependencies", "build-dependencies"];
    let tables = sections.into_iter().filter_map(|section| manifest.get(section)?.as_table());
    tables.flat_map(|table| table.keys().map(String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(name: &str, rest: &str) -> Vec<Finding> {
        check(Path::new("x/Cargo.toml"), &format!("[package]\nname = \"{name}\"\n{rest}")).unwrap()
    }

    #[test]
    fn kv_that_uses_dt_is_found_in_any_section() {
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let found = complaints("rondel-kv", &format!("[{section}]\nrondel-dt.workspace = true\n"));
            assert_eq!(found.len(), 1, "{section}");
            assert_eq!(found[0].line, 4);
        }
    }

    #[test]
    fn core_that_uses_an_application_is_found() {
        assert_eq!(complaints("rondel-core", "[dependencies]\nrondel-kv.workspace = true\n").len(), 1);
    }

    #[test]
    fn the_simulator_that_uses_core_is_found() {
        assert_eq!(complaints("rondel-sim", "[dev-dependencies]\nrondel-core.workspace = true\n").len(), 1);
        assert!(complaints("rondel-sim", "[dependencies]\nrondel-env.workspace = true\n").is_empty());
    }

    #[test]
    fn proto_that_uses_a_runtime_is_found() {
        assert_eq!(complaints("rondel-proto", "[dependencies]\ntokio = \"1\"\n").len(), 1);
    }

    #[test]
    fn the_binary_may_use_everything() {
        let all =
            "[dependencies]\nrondel-kv = \"1\"\nrondel-dt = \"1\"\nrondel-core = \"1\"\ntokio = \"1\"\n";
        assert!(complaints("rondel", all).is_empty());
    }

    #[test]
    fn the_workspace_s_own_manifest_is_bound_to_nothing() {
        let text = "[workspace]\nmembers = []\n[workspace.dependencies]\nrondel-dt = \"1\"\n";
        assert!(check(Path::new("Cargo.toml"), text).unwrap().is_empty());
    }
}
