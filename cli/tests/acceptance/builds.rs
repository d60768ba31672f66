//! Builds can be told apart, and a new cluster uses all formats of its build.

use crate::harness::{Node, json, rondel};
use rondel_admin::releases::RELEASES;

#[test]
fn the_version_and_a_nodes_status_name_the_same_commit() {
    let build = json(&rondel(["version", "--format", "json"]).ok());
    assert_eq!(matches!(build["profile"].as_str(), Some("debug" | "edit")), cfg!(debug_assertions));
    assert_eq!(build["formats"]["cluster_state"], rondel_core::membership::forming::FORMAT_READ);

    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();

    // Sources without a history have no commit.
    let suffix = build["commit"].as_str().map(|commit| format!("+{commit}")).unwrap_or_default();
    assert_eq!(node.status()["node"]["release"], format!("{}{suffix}", env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_new_cluster_is_finalized_and_no_command_warns_of_a_downgrade() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    assert_eq!(node.status()["cluster"]["finalized"], true);

    let lock = rondel(["lock", "--hosts", node.pb(), "--admin", node.admin(), "job", "--", "true"]);
    let finalize = rondel(["cluster", "finalize", "--admin", node.admin()]);
    for ended in [&lock, &finalize] {
        assert!(!ended.err.contains("downgrade"), "{ended:?}");
    }
    lock.ok();
    assert_eq!(finalize.ok(), "the cluster is already finalized\n");
}

#[test]
fn the_upgrading_page_has_the_version_and_formats_of_this_build() {
    let build = json(&rondel(["version", "--format", "json"]).ok());
    let kinds = ["data_files", "cluster_state", "backups", "search_indexes"];

    let [_, _, formats @ ..] = release_row(build["version"].as_str().unwrap());
    assert_eq!(formats.map(newest_format), kinds.map(|kind| build["formats"][kind].as_u64().unwrap()));
}

#[test]
fn the_upgrading_page_has_the_commit_and_state_format_of_each_earlier_release() {
    for release in RELEASES {
        let [commit, _, _, cluster_state, ..] = release_row(release.version);

        assert_eq!(commit.trim_matches('`'), release.commit);
        assert_eq!(newest_format(cluster_state), u64::from(release.state_format_max), "{release:?}");
    }
}

/// Returns the cells that follow a version in the manual's table of releases.
fn release_row(version: &str) -> [&'static str; 6] {
    let page = include_str!("../../../docs/operating/upgrading.md");
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {version} |")));
    let row = row.unwrap_or_else(|| panic!("docs/operating/upgrading.md has no row for {version}"));

    row.split_terminator('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap()
}

/// Parses a cell such as `2` or `4 to 6`.
fn newest_format(cell: &str) -> u64 {
    cell.rsplit(' ').next().unwrap().parse().unwrap()
}
