//! Generates `metrics.md` from the calls that describe metrics, and from those that name workers.

use super::{
    code_list, compare,
    source::{Call, Source, string},
    table, wrap,
};
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "rondel_";

/// Each heading, with the prefixes of its metrics after [`PREFIX`]. The longest prefix decides.
const SECTIONS: [(&str, &[&str]); 11] = [
    ("Node and cluster", &[""]),
    ("Clients", &["admission_", "cli_", "client_", "spool_"]),
    ("Replication and membership", &["core_"]),
    ("Storage", &["core_store_"]),
    ("Consistent keys and transactions", &["core_register_", "core_transaction"]),
    ("Change feeds", &["core_feed"]),
    ("Search", &["search_"]),
    ("MapReduce and scripts", &["mapreduce_", "script_"]),
    ("S3", &["s3_"]),
    ("DynamoDB", &["dynamodb_"]),
    (
        "Applications on core",
        &["core_callback_", "core_entity_", "core_task", "core_vnode", "entity_", "failed_tasks"],
    ),
];

/// The functions whose first argument is the name of a worker.
const WORKER_FUNCTIONS: [&str; 5] =
    ["worker", "start_worker", "start_essential", "spawn_essential", "supervise"];

#[derive(Default)]
struct Metric {
    is_histogram: bool,
    labels: BTreeSet<String>,
    help_texts: BTreeSet<String>,
}

#[test]
fn the_page_has_every_metric_and_worker() {
    let metrics = metrics(&Source::find("", &format!("\"{PREFIX}")));

    let mut blocks = Vec::new();
    for (heading, _) in SECTIONS {
        let own = metrics.iter().filter(|(name, _)| section(name).0 == heading);
        blocks.push(format!("## {heading}"));
        blocks.push(table(["metric", "meaning"], own.map(|(name, metric)| row(name, metric))));
    }
    blocks.push("## Workers".into());
    blocks.push(wrap(&code_list(workers()), ""));

    compare("metrics.md", &blocks);
}

/// A misspelt name would read as 0 for ever.
#[test]
fn a_node_reads_only_metrics_that_exist() {
    let sources = Source::find("", &format!("\"{PREFIX}"));
    let metrics = metrics(&sources);

    // Without a longer prefix, a text may also be the name of a crate or of a log target.
    let is_metric = |text: &String| {
        text.starts_with(PREFIX)
            && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
            && !section(text).1.is_empty()
    };
    let names = sources.iter().flat_map(Source::strings).filter(is_metric);
    let unknown = Vec::from_iter(names.filter(|name| !metrics.contains_key(name)));
    assert!(unknown.is_empty(), "no metric is declared as {unknown:?}");
}

fn metrics(sources: &[Source]) -> BTreeMap<String, Metric> {
    let mut metrics = BTreeMap::<String, Metric>::new();
    for source in sources {
        for Call { name: function, arguments } in source.calls() {
            let kind = function.trim_start_matches("describe_");
            let mut texts = arguments.iter().filter_map(|argument| source.resolve(argument));
            let name = texts.next().filter(|name| name.starts_with(PREFIX));
            let ("counter" | "gauge" | "histogram", Some(name)) = (kind, name) else { continue };

            let metric = metrics.entry(name).or_default();
            metric.is_histogram = kind == "histogram";
            metric.help_texts.extend(texts);
            for argument in &arguments {
                match &argument[..] {
                    [key, _, text] if key.to_string() == "description" => {
                        metric.help_texts.extend(string(text))
                    }
                    [label, _, _, _, ..] => metric.labels.extend(string(label)),
                    _ => {}
                }
            }
        }
    }
    metrics
}

/// Returns the heading for a metric, and the prefix that has decided it.
fn section(name: &str) -> (&'static str, &'static str) {
    let rest = name.trim_start_matches(PREFIX);
    let pairs = SECTIONS
        .into_iter()
        .flat_map(|(heading, prefixes)| prefixes.iter().map(move |prefix| (heading, *prefix)));
    pairs.filter(|(_, prefix)| rest.starts_with(prefix)).max_by_key(|(_, prefix)| prefix.len()).unwrap()
}

fn row(name: &str, metric: &Metric) -> [String; 2] {
    assert_eq!(metric.help_texts.len(), 1, "{name} needs one help text, and has {:?}", metric.help_texts);
    let mut help = metric.help_texts.first().unwrap().clone();
    help[..1].make_ascii_uppercase();

    let labels = Vec::from_iter(metric.labels.iter().map(String::as_str)).join(",");
    let series = if labels.is_empty() { format!("`{name}`") } else { format!("`{name}{{{labels}}}`") };
    [series, if metric.is_histogram { format!("{help} (histogram)") } else { help }]
}

fn workers() -> BTreeSet<String> {
    let shared = Source::read("core/replica/src/worker_names.rs");
    let mut names = BTreeSet::from_iter(shared.strings_by_name.into_values());

    for source in ["worker(", "_essential(", "WORKER"].into_iter().flat_map(|needle| Source::find("", needle))
    {
        let calls = source.calls().into_iter().filter(|call| WORKER_FUNCTIONS.contains(&&*call.name));
        names.extend(calls.filter_map(|call| source.resolve(call.arguments.first()?)));

        let constants = source.strings_by_name.into_iter().filter(|(name, _)| name.ends_with("WORKER"));
        names.extend(constants.map(|(_, worker)| worker));
    }
    names
}
