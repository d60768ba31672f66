//! Configuration drift: reports the settings of a node that the cluster state overrides.

use rondel_core::Cluster;
use rondel_kv::{Client, DEFAULT_TYPE};
use serde_json::Value;

/// The prefix of the configuration keys for the default bucket type's properties.
const OF_DEFAULT_TYPE: &str = "buckets.default.";

/// An explicitly configured key and its value.
pub(crate) type ExplicitSetting = (&'static str, Value);

/// Describes each overridden setting in a sentence without a full stop. Empty before bootstrap.
pub(super) fn differing(said: &[ExplicitSetting], cluster: &Cluster, client: &Client) -> Vec<String> {
    let (status, members) = (cluster.status(), cluster.members().borrow().clone());
    let Some(me) = members.members.iter().find(|member| member.node == cluster.node()) else {
        return Vec::new();
    };
    let default_type = client.types().into_iter().find(|kind| kind.name == DEFAULT_TYPE);
    let decided = |key: &str| match key {
        "node.name" => Some(me.name.clone().into()),
        "node.zone" => Some(me.zone.clone().into()),
        "node.capacity" => Some(me.capacity.into()),
        "cluster.name" => Some(status.cluster.clone()?.into()),
        "cluster.partitions" => Some(status.partitions.into()),
        "cluster.replicas" => Some(status.replicas.into()),
        _ => default_type.as_ref()?.props.to_json().get(key.strip_prefix(OF_DEFAULT_TYPE)?).cloned(),
    };
    match status.cluster {
        Some(_) => told(said, &me.name, decided),
        None => Vec::new(),
    }
}

/// Logs the overridden settings once, when the node is ready.
pub(super) async fn warn(said: Vec<ExplicitSetting>, cluster: Cluster, client: Client) {
    if cluster.serving().await.is_ok() {
        differing(&said, &cluster, &client).iter().for_each(|differs| tracing::warn!("{differs}"));
    }
}

fn told(said: &[ExplicitSetting], node: &str, decided: impl Fn(&str) -> Option<Value>) -> Vec<String> {
    let differs = |(key, said): &ExplicitSetting| {
        let decided = decided(key).filter(|decided| decided != said)?;
        // The setting is the size of a new ring, so a ring that has grown since does not contradict it.
        if *key == "cluster.partitions" && decided.as_u64() > said.as_u64() {
            return None;
        }
        // The key sets the initial size of the ring, and a ring that has been split since agrees with it.
        if *key == "cluster.partitions" && said.as_u64() < decided.as_u64() {
            return None;
        }
        let (said, decided) = (text(said), text(&decided));
        let change = match *key {
            "node.zone" => format!(", or change it with `rondel cluster zone {node} {said}`"),
            "node.capacity" => format!(", or change it with `rondel cluster capacity {node} {said}`"),
            "cluster.partitions" => format!(", or grow the ring with `rondel cluster partitions {said}`"),
            _ => match key.strip_prefix(OF_DEFAULT_TYPE) {
                Some(name) => {
                    format!(", or change it with `rondel bucket-type update default {name}={said}`")
                }
                None => String::new(),
            },
        };
        Some(format!(
            "the configuration says {key} = {said}, but the cluster has {decided}, which takes precedence: \
             correct the configuration{change}"
        ))
    };
    said.iter().filter_map(differs).collect()
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_cluster_has_decided_otherwise_is_told_with_what_to_do() {
        let said: [ExplicitSetting; 4] = [
            ("node.zone", "rack2".into()),
            ("cluster.partitions", 128.into()),
            ("cluster.replicas", 3.into()),
            ("buckets.default.n_val", 2.into()),
        ];
        let decided = |key: &str| match key {
            "node.zone" => Some("rack1".into()),
            "cluster.partitions" => Some(64.into()),
            _ => Some(3.into()),
        };
        assert_eq!(
            told(&[("cluster.partitions", 16.into())], "node1", decided),
            [""; 0],
            "the ring has grown"
        );
        let told = told(&said, "node1", decided);
        assert_eq!(told.len(), 3, "{told:?}");
        assert!(told[0].contains("node.zone = rack2") && told[0].contains("zone node1 rack2`"), "{told:?}");
        assert!(told[1].contains("cluster has 64") && told[1].ends_with("partitions 128`"), "{told:?}");
        assert!(super::told(&[("cluster.partitions", 16.into())], "node1", decided).is_empty());
        assert!(told[2].ends_with("`rondel bucket-type update default n_val=2`"), "{told:?}");
    }
}
