//! `rondel dev --s3`: enables S3 in a local cluster, and provides a master key and a user with an access key.

use super::{layout::Layout, supervisor::Supervisor};
use crate::{
    cluster_file::{ClusterFile, S3Key},
    commands::{
        cluster::{change, get},
        s3::key,
    },
    config::{self, Flags},
    failure::failure,
    output::shell_word,
    rt,
    targets::AdminHosts,
};
use anyhow::Context as _;
use rondel_admin::api::{
    access_keys::{AccessKeys, AddKey, NewKey},
    bucket_types::BucketTypes,
    security::{ChangeRole, Grant, RoleAction, Roles},
};
use rondel_node::{config::KEYS, files::write_private};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file in the cluster's directory that sets the environment variables for S3 clients.
pub(super) const VARIABLES_FILE: &str = "s3.env";
/// The user who owns the key, and may create buckets.
const USER: &str = "dev";
const KEY_FILE_KEY: &str = "s3.key_file";
const REGION_KEY: &str = "s3.region";
/// How long the nodes may take to reach each other, and to learn of the key.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the environment variable that gives nodes the cluster's key file, and creates the file if it is missing.
/// Returns `None` without S3, or if the user has configured another file.
///
/// Unlike `--set`, a variable also suits a node that restarts after the binary was replaced by an earlier release.
pub(super) fn provide_key_file(
    layout: &Layout,
    settings: &[String],
) -> anyhow::Result<Option<(String, PathBuf)>> {
    let Some(path) = layout.key_file() else { return Ok(None) };
    let flags = Flags { config: env::var_os("RONDEL_CONFIG").map(PathBuf::from), set: settings.to_vec() };
    if config::read(&flags)?.get(KEY_FILE_KEY).is_some() {
        return Ok(None);
    }

    if !path.exists() {
        key::generate(&path)?;
    }
    Ok(KEYS.iter().find(|key| key.name == KEY_FILE_KEY).map(|key| (key.variable(), path)))
}

/// Makes a cluster with S3 listeners usable, and returns the content of [`VARIABLES_FILE`]. The key of an earlier run
/// stays in use for as long as the cluster has it. `settings` are the nodes' `KEY=VALUE` assignments.
pub(super) async fn prepare(
    supervisor: &Supervisor,
    dir: &Path,
    settings: &[String],
) -> anyhow::Result<Option<String>> {
    let cluster = supervisor.cluster();
    let Some(address) = cluster.nodes.first().and_then(|node| node.s3.as_ref()) else { return Ok(None) };
    let hosts = AdminHosts::of_local(dir);
    enable(&hosts).await?;
    let key = match cluster.s3_key.clone() {
        Some(key) if has_key(&hosts, &key).await? => key,
        _ => create_key(&hosts).await?,
    };
    await_key(&cluster, &key).await?;
    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", key.s3_access_key.clone()),
        ("AWS_SECRET_ACCESS_KEY", key.s3_secret_key.clone()),
        ("AWS_REGION", region(settings).to_owned()),
        ("AWS_DEFAULT_REGION", region(settings).to_owned()),
    ];
    let variables = variables.map(|(name, value)| format!("export {name}={}\n", shell_word(&value))).concat();
    let file = dir.join(VARIABLES_FILE);
    write_private(&file, variables.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
    supervisor.publish_s3_key(key);
    Ok(Some(variables))
}

/// Enables S3. That is refused until all members have connected to each other, which may be after they are ready.
async fn enable(hosts: &AdminHosts) -> anyhow::Result<()> {
    let deadline = rt::now() + SPREAD_TIMEOUT;
    while let Err(error) = change::<Value>(hosts, "/v1/s3/enable", &json!({})).await {
        let types: BucketTypes = get(hosts, "/v1/bucket-types").await?;
        let is_permanent = types.bucket_types.iter().any(|kind| kind.name == "s3");
        if is_permanent || rt::now() >= deadline {
            return Err(error);
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn has_key(hosts: &AdminHosts, key: &S3Key) -> anyhow::Result<bool> {
    let known: AccessKeys = get(hosts, "/v1/security/keys").await?;
    Ok(known.keys.iter().any(|known| known.id == key.s3_access_key))
}

async fn create_key(hosts: &AdminHosts) -> anyhow::Result<S3Key> {
    if !get::<Roles>(hosts, "/v1/security/roles").await?.roles.contains_key(USER) {
        let user = ChangeRole {
            r#do: RoleAction::Add,
            name: USER.into(),
            is_group: false,
            password: None,
            groups: None,
            options: BTreeMap::new(),
        };
        change::<Value>(hosts, "/v1/security/role", &user).await?;
    }
    let grant = Grant {
        permissions: vec!["riak_core.set_bucket".into()],
        r#type: "s3".into(),
        bucket: None,
        whose: vec![USER.into()],
        revoke: false,
    };
    change::<Value>(hosts, "/v1/security/grant", &grant).await?;
    let key: NewKey = change(hosts, "/v1/security/add-key", &AddKey::new(USER, None)).await?;
    let secret = key.secret.context("the node has not returned the key's secret")?;
    Ok(S3Key { s3_access_key: key.id, s3_secret_key: secret })
}

/// Waits until every node knows the key, and so the changes before it too.
async fn await_key(cluster: &ClusterFile, key: &S3Key) -> anyhow::Result<()> {
    let deadline = rt::now() + SPREAD_TIMEOUT;
    for node in &cluster.nodes {
        while !has_key(&AdminHosts::of_address(&node.admin), key).await? {
            if rt::now() >= deadline {
                return Err(failure(
                    format!("{} has not learned of the access key", node.name),
                    "see its log",
                ));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns the region of nodes with these assignments.
fn region(settings: &[String]) -> &str {
    let assignments = settings.iter().filter_map(|assignment| assignment.split_once('='));
    let given = assignments.rev().find(|(key, _)| key.trim() == REGION_KEY).map(|(_, value)| value.trim());
    let default = || KEYS.iter().find(|key| key.name == REGION_KEY).map(|key| key.default);
    given.filter(|region| !region.is_empty()).or_else(default).unwrap_or_default()
}
