//! `rondel dev --s3` and `--dynamodb`: enables these APIs, and provides a master key and a user with an access key.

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

/// The user who owns the key, and may create buckets and tables.
const USER: &str = "dev";
const KEY_FILE_KEY: &str = "s3.key_file";
const REGION_KEY: &str = "s3.region";
/// How long the nodes may take to reach each other, and to learn of the key.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An API of AWS that a local cluster can serve.
pub(super) struct AwsApi {
    /// Its name in admin routes, in grants, and in the file `NAME.env` that sets the variables for its clients.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) example: &'static str,
}

const S3: AwsApi = AwsApi { name: "s3", title: "S3", example: "aws s3 mb s3://photos" };
const DYNAMODB: AwsApi = AwsApi { name: "dynamodb", title: "DynamoDB", example: "aws dynamodb list-tables" };

/// Returns the APIs of a cluster, each with its address on the first node. The first address serves them all.
pub(super) fn served(cluster: &ClusterFile) -> Vec<(AwsApi, &String)> {
    let apis = cluster.nodes.iter().take(1).flat_map(|node| [(S3, &node.s3), (DYNAMODB, &node.dynamodb)]);
    apis.filter_map(|(api, address)| Some((api, address.as_ref()?))).collect()
}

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

/// Makes the [`served`] APIs usable, and returns the commands that set their variables. The key of an earlier run
/// stays in use for as long as the cluster has it. `settings` are the nodes' `KEY=VALUE` assignments.
pub(super) async fn prepare(
    supervisor: &Supervisor,
    dir: &Path,
    settings: &[String],
) -> anyhow::Result<Option<String>> {
    let cluster = supervisor.cluster();
    let apis = served(&cluster);
    let Some((_, address)) = apis.first() else { return Ok(None) };
    let hosts = AdminHosts::of_local(dir);
    let file_of = |api: &AwsApi| dir.join(format!("{}.env", api.name));

    for (api, _) in &apis {
        enable(&hosts, api).await.with_context(|| format!("cannot set up {}", api.title))?;
    }
    let key = match cluster.s3_key.clone() {
        Some(key) if has_key(&hosts, &key).await? => key,
        _ => create_key(&hosts).await?,
    };

    // A restart must not restore a grant that was revoked on purpose.
    let is_new_key = cluster.s3_key.as_ref() != Some(&key);
    for (api, _) in apis.iter().filter(|(api, _)| is_new_key || !file_of(api).exists()) {
        allow_creation(&hosts, &cluster, api).await?;
    }
    await_nodes(&cluster, async |node| has_key(node, &key).await).await?;

    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", key.s3_access_key.clone()),
        ("AWS_SECRET_ACCESS_KEY", key.s3_secret_key.clone()),
        ("AWS_REGION", region(settings).to_owned()),
        ("AWS_DEFAULT_REGION", region(settings).to_owned()),
    ];
    let variables = variables.map(|(name, value)| format!("export {name}={}\n", shell_word(&value))).concat();
    for file in apis.iter().map(|(api, _)| file_of(api)) {
        write_private(&file, variables.as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    supervisor.publish_s3_key(key);
    Ok(Some(variables))
}

/// Enables an API. That is refused until all members have connected to each other, which may be after they are ready.
async fn enable(hosts: &AdminHosts, api: &AwsApi) -> anyhow::Result<()> {
    let deadline = rt::now() + SPREAD_TIMEOUT;
    while let Err(error) = change::<Value>(hosts, &format!("/v1/{}/enable", api.name), &json!({})).await {
        let types: BucketTypes = get(hosts, "/v1/bucket-types").await?;
        let is_permanent = types.bucket_types.iter().any(|kind| kind.name == api.name);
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
    let key: NewKey = change(hosts, "/v1/security/add-key", &AddKey::new(USER, None)).await?;
    let secret = key.secret.context("the node has not returned the key's secret")?;
    Ok(S3Key { s3_access_key: key.id, s3_secret_key: secret })
}

/// Lets the user create buckets or tables.
async fn allow_creation(hosts: &AdminHosts, cluster: &ClusterFile, api: &AwsApi) -> anyhow::Result<()> {
    let grant = Grant {
        permissions: vec!["riak_core.set_bucket".into()],
        r#type: api.name.into(),
        bucket: None,
        whose: vec![USER.into()],
        revoke: false,
    };
    change::<Value>(hosts, "/v1/security/grant", &grant).await?;

    let has_grant = async |node: &AdminHosts| {
        let known: Roles = get(node, "/v1/security/roles").await?;
        Ok(known.roles.get(USER).is_some_and(|user| user.grants.contains_key(api.name)))
    };
    await_nodes(cluster, has_grant).await
}

/// Waits until every node knows of a change, and so of the changes before it too.
async fn await_nodes(
    cluster: &ClusterFile,
    knows: impl AsyncFn(&AdminHosts) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = rt::now() + SPREAD_TIMEOUT;
    for node in &cluster.nodes {
        while !knows(&AdminHosts::of_address(&node.admin)).await? {
            if rt::now() >= deadline {
                return Err(failure(
                    format!("{} has not learned of the access key and its grants", node.name),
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
