//! The Helm chart, rendered by Helm and checked by a node, and the Grafana dashboard.

use crate::harness::{RONDEL, Running, json, skipped};
use rondel_node::config::KEYS;
use std::{collections::BTreeMap, fs, process::Command};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/rondel");

/// Renders the release `rondel` in the namespace `db`, or returns Helm's error.
fn render(values: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("values.yaml");
    fs::write(&path, values).unwrap();
    let mut helm = Command::new("helm");
    helm.args(["template", "rondel", CHART, "--namespace", "db", "--values"]).arg(path);
    let rendered = Running::spawn(&mut helm).ended();
    if rendered.code != Some(0) {
        return Err(rendered.err);
    }
    Ok(rendered.out)
}

/// Returns the pods' literal environment, or Helm's error.
fn environment(values: &str) -> Result<BTreeMap<String, String>, String> {
    let rendered = render(values)?;
    let (_, env) = rendered.split_once(" env:\n").unwrap();
    let (env, _) = env.split_once(" ports:\n").unwrap();
    let variable = |entry: &str| {
        let (name, value) = entry.split_once("name: ")?.1.split_once("value: ")?;
        let value = value.lines().next()?.trim_end_matches('}').trim_matches('"');
        Some((name.trim_end().trim_end_matches(',').to_owned(), value.to_owned()))
    };
    Ok(env.split(" - ").filter_map(variable).collect())
}

fn has_helm() -> bool {
    let found = Command::new("helm").arg("version").output().is_ok();
    if !found {
        skipped("RONDEL_TEST_HELM", "`helm` is not installed");
    }
    found
}

#[test]
fn the_chart_lists_every_configuration_key() {
    let mut keys: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
    keys.sort_unstable();
    let listed = fs::read_to_string(format!("{CHART}/keys.txt")).unwrap();
    assert_eq!(listed.lines().collect::<Vec<_>>(), keys, "update deploy/helm/rondel/keys.txt");
}

#[test]
fn pods_request_half_of_their_memory_limit_by_default() {
    if !has_helm() {
        return;
    }
    for (resources, expected) in [
        ("{}", "3Gi"),
        ("{limits: {memory: 1Gi}}", "0.5Gi"),
        ("{limits: {memory: 8000000000}}", "4000000000"),
        ("{limits: null}", "1Gi"),
        ("{requests: {memory: 5Gi}}", "5Gi"),
    ] {
        let rendered = render(&format!("resources: {resources}")).unwrap();
        let (_, request) = rendered.split_once("cpu: 500m\n").unwrap();
        let request = request.lines().next().unwrap().trim().replace('"', "");
        assert_eq!(request, format!("memory: {expected}"), "{resources}");
    }
}

/// A chart can read only the files in its own directory.
#[test]
fn the_chart_has_the_current_alerts() {
    let copy = fs::read_to_string(format!("{CHART}/files/alerts.yml")).unwrap();
    let is_current = copy == include_str!("../../../deploy/prometheus/alerts.yml");
    assert!(is_current, "copy deploy/prometheus/alerts.yml to deploy/helm/rondel/files");
}

#[test]
fn nested_and_dotted_chart_settings_reach_the_node_and_wrong_ones_fail() {
    if !has_helm() {
        return;
    }
    let settings = "settings:
  store: {cache_bytes: 512MiB, filter_bytes: 1000000000}
  buckets: {default: {allow_mult: false}}
  tls: {names: [a.example, b.example]}
  node: {zone: null}
  log.level: debug";
    let environment = environment(settings).unwrap();
    let config = |verb: &str| {
        // `Running` removes inherited variables whose names begin with RONDEL_.
        let mut command = Command::new("env");
        command.args(environment.iter().map(|(name, value)| format!("{name}={value}")));
        json(&Running::spawn(command.args([RONDEL, "config", verb, "--format", "json"])).ended().ok())
    };
    assert_eq!(config("check")["ok"], true);
    let shown = config("show");
    let set = shown["keys"].as_array().unwrap().iter().filter(|key| key["from"] != "default");
    let set: BTreeMap<_, _> =
        set.map(|key| (key["key"].as_str().unwrap(), key["value"].as_str().unwrap())).collect();
    let expected = [
        ("buckets.default.allow_mult", "false"),
        ("cluster.auto_rebalance", "true"),
        ("log.level", "debug"),
        ("store.cache_bytes", "536870912"),
        ("store.filter_bytes", "1000000000"),
        ("tls.names", "a.example,b.example"),
    ];
    assert_eq!(set, expected.into());

    for (settings, cause) in [
        ("settings: {store: {cache: 1GiB}}", "unknown key store.cache"),
        ("settings: {log: {level: info}, log.level: debug}", "log.level twice"),
        ("settings: {listen.admin: '0.0.0.0:9000'}", "must keep the port 8093"),
        ("replicaCount: 5", "replicaCount"),
        ("backup: {schedule: '@daily'}", "backup.url"),
    ] {
        let error = self::environment(settings).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_chart_opens_the_s3_and_dynamodb_listeners_only_on_request() {
    if !has_helm() {
        return;
    }
    assert!(!environment("{}").unwrap().contains_key("RONDEL_LISTEN_S3"));
    assert_eq!(environment("s3: {enabled: true}").unwrap()["RONDEL_LISTEN_S3"], "0.0.0.0:8080");
    assert!(environment("s3: {keySecretName: keys}").unwrap()["RONDEL_S3_KEY_FILE"].ends_with("/s3.keys"));

    assert!(!environment("{}").unwrap().contains_key("RONDEL_LISTEN_DYNAMODB"));
    assert_eq!(environment("dynamodb: {enabled: true}").unwrap()["RONDEL_LISTEN_DYNAMODB"], "0.0.0.0:8000");
}

/// rustls matches a wildcard only if at least two labels follow it.
#[test]
fn pods_ask_each_other_by_names_that_the_documented_wildcard_matches() {
    if !has_helm() {
        return;
    }
    let environment = environment("tls: {secretName: ours}").unwrap();
    assert_eq!(environment["DOMAIN"], ".rondel-nodes.db.svc");
    assert_eq!(environment["FALLBACK_DOMAIN"], ".rondel-nodes");
    let wildcard = format!("*{}", environment["DOMAIN"].replace(".db.", ".default."));
    assert!(fs::read_to_string(format!("{CHART}/values.yaml")).unwrap().contains(&wildcard));
}

/// In the colour mode `thresholds`, Grafana merges values by threshold and never applies the mappings.
#[test]
fn state_timelines_take_their_colours_from_value_mappings() {
    let dashboard = json(include_str!("../../../deploy/grafana/rondel.json"));
    let timelines =
        dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] == "state-timeline");
    let modes: Vec<_> =
        timelines.map(|panel| panel["fieldConfig"]["defaults"]["color"]["mode"].clone()).collect();
    assert_eq!(modes, ["fixed", "fixed", "fixed"]);
}

#[test]
fn container_examples_publish_ports_only_on_loopback() {
    for text in [
        include_str!("../../../docs/operating/install.md"),
        include_str!("../../../deploy/container/Containerfile"),
    ] {
        let text = text.replace("\\\n", " ");
        let command = text.lines().find(|line| line.contains("podman run")).unwrap();

        assert!(!command.contains("--net"), "{command}");
        assert!(command.split(" -p ").skip(1).all(|port| port.starts_with("127.0.0.1:")), "{command}");
    }
}
