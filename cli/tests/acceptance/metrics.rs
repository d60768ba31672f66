//! A node's Prometheus metrics.

use crate::harness::{Node, eventually, rondel};

/// The page that tells operators of every metric.
const PAGE: &str = include_str!("../../../docs/reference/metrics.md");

#[test]
fn a_node_reports_every_metric_of_its_store_that_the_page_has() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    for key in ["one", "two", "three"] {
        rondel(["kv", "put", "b", key, "a value", "--hosts", node.pb()]).ok();
    }
    let names = PAGE.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let names: Vec<_> = names.filter(|name| name.starts_with("rondel_core_store_")).collect();
    assert!(names.len() > 25, "{names:?}");
    let text = node.metrics();
    for name in names {
        assert!(text.contains(&format!("# TYPE {name} ")), "{name} is not in {text}");
    }
    let exported = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    for name in exported.filter(|name| name.starts_with("rondel_")) {
        assert!(PAGE.contains(&format!("`{name}")), "the page's generator has not found {name}");
    }
    for name in ["resident_memory_bytes", "cpu_seconds_total", "open_fds", "max_fds"] {
        assert!(text.contains(&format!("\nprocess_{name} ")), "{name} is not in {text}");
    }
    assert!(text.contains("\nrondel_serving 1\n") && text.contains("\nrondel_disk_full 0\n"), "{text}");
    for counted in ["group_batches_count", "group_bytes_sum", "sync_seconds_count", "written_bytes_total"] {
        let name = format!("rondel_core_store_{counted} ");
        eventually("what was put is counted", || {
            let text = node.metrics();
            let value = text.lines().find_map(|line| line.strip_prefix(&*name)).unwrap();
            (value.parse::<f64>().unwrap() >= 3.0).then_some(())
        });
    }
}

/// Otherwise huge pages would fill up memory that the node has released.
#[cfg(target_os = "linux")]
#[test]
fn a_node_takes_memory_in_small_pages() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(folder.path(), &[]);
    node.serves();
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process().pid())).unwrap();
    assert!(status.lines().any(|line| line == "THP_enabled:\t0"), "{status}");
}
