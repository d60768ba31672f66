//! Commands that must change no answer to a client.

use crate::sim::combined::{
    archive,
    site::{CheckResult, eventually},
    swarm::{DataKind, operator::Operator, plan::Step},
    workloads::{PLAIN, s3},
};
use serde_json::{Value, json};

/// The rate limits at which the few rows of a run take as long as a large disk's, and the default.
const SLOW_BYTES_PER_S: [u64; 2] = [64, 2_000];
const FAST_BYTES_PER_S: u64 = 64 << 20;

pub(crate) async fn crash_workers(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.site.crash_workers(step.lasts).await;
    Ok(true)
}

pub(crate) async fn repair(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let mut rng = step.rng();
    let partition = rng.chance(0.5).then(|| rng.below(8));
    operator.post("/v1/repair/set-aside", json!({ "restore": true })).await?;
    operator.is_accepted("/v1/repair/now", json!({ "partition": partition })).await
}

/// Starts a full merge of a node's store, and waits for its end.
pub(crate) async fn merge(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    const PATH: &str = "/v1/store/merge";
    let site = operator.site;
    if site.admin_request(step.node, PATH, Some(&json!({}))).await.done().is_none() {
        return Ok(false);
    }

    eventually(operator.control, async || match site.admin_request(step.node, PATH, None).await.done() {
        Some(status) if status["running"] == false => Ok(true),
        _ if !site.cluster.nodes().contains(&step.node) => Ok(true),
        status => Err(format!("the merge does not end: {status:?}")),
    })
    .await
}

/// Slows the transfers down for a while. A node forgets its limit when it restarts.
pub(crate) async fn limit_transfers(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let site = operator.site;
    let limit = async |node, bytes_per_s: u64| {
        let body = json!({ "bytes_per_s": bytes_per_s });
        site.admin_request(node, "/v1/transfers/limit", Some(&body)).await.done().is_some()
    };

    let nodes = site.cluster.nodes();
    let slow = SLOW_BYTES_PER_S[step.rng().index(SLOW_BYTES_PER_S.len())];
    for node in &nodes {
        limit(*node, slow).await;
    }
    operator.control.sleep(step.lasts).await;

    for node in nodes {
        let lift = async || match !site.cluster.nodes().contains(&node) || limit(node, FAST_BYTES_PER_S).await
        {
            true => Ok(()),
            false => Err(format!("node {node} keeps its limit")),
        };
        eventually(operator.control, lift).await?;
    }
    Ok(true)
}

/// Issues a join token that no node uses.
pub(crate) async fn token(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    operator.is_accepted("/v1/cluster/token", json!({})).await
}

pub(crate) async fn finalize(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    // This enables registers, which the fault budget rules out for a run whose data needs none.
    if operator.site.run.scenario.has_registers {
        operator.post("/v1/cluster/upgrade-transactions", json!({})).await?;
    }
    operator.is_accepted("/v1/cluster/finalize", json!({})).await
}

/// Turns automatic replacement on with a delay that no fault reaches, and declares maintenance.
pub(crate) async fn maintenance(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.post("/v1/cluster/auto-replace", json!({ "after_s": 3_600 })).await?;
    let is_declared = operator.is_accepted("/v1/cluster/maintenance", json!({ "maintenance": true })).await?;
    operator.control.sleep(step.lasts).await;

    operator.post("/v1/cluster/maintenance", json!({ "maintenance": false })).await?;
    operator.post("/v1/cluster/auto-replace", json!({ "after_s": null })).await?;
    Ok(is_declared)
}

pub(crate) async fn probe_staleness(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    operator.is_accepted("/v1/staleness/probe", json!({ "seconds": 1 })).await
}

pub(crate) async fn collect_s3_garbage(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.is_accepted("/v1/s3/gc", json!({ "now": step.rng().chance(0.5), "force": false })).await
}

/// Asks to give up the lost versions of a key that has none, however many of its owners are down.
pub(crate) async fn forget_lost(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let bucket = if operator.plan.data.contains(&DataKind::Archive) { archive::BUCKET } else { s3::BUCKET };
    let body = json!({ "bucket": bucket, "key": step.rng().below(2).to_string() });
    match operator.post("/v1/s3/forget-lost", body).await?.done() {
        Some(report) if report["versions"] != 0 => {
            Err(format!("versions that are not lost are dropped: {report}"))
        }
        report => Ok(report.is_some()),
    }
}

/// Sets a limit that no retention reaches, and removes it.
pub(crate) async fn limit_retention(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let is_set = operator.is_accepted("/v1/s3/retention-limit", json!({ "days": 3_650 })).await?;
    operator.control.sleep(step.lasts).await;
    operator.post("/v1/s3/retention-limit", json!({ "days": null })).await?;
    Ok(is_set)
}

/// Tells the cluster the true time.
pub(crate) async fn confirm_time(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    let unix_ms = u64::try_from(operator.control.true_time().as_millis()).unwrap_or(u64::MAX);
    operator.is_accepted("/v1/cluster/confirm-time", json!({ "unix_ms": unix_ms })).await
}

/// Creates, activates and deletes a bucket type that no client uses.
pub(crate) async fn scratch_type(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let mut rng = step.rng();
    let name = format!("scratch-{}", rng.below(2));
    let props: [Value; 3] = [json!({}), json!({ "datatype": "hll" }), json!({ "write_once": true })];

    operator.post("/v1/bucket-types/create", json!({ "name": name, "props": rng.choose(&props) })).await?;
    let is_active = operator.is_accepted("/v1/bucket-types/activate", json!({ "name": name })).await?;
    operator.control.sleep(step.lasts).await;
    operator.post("/v1/bucket-types/delete", json!({ "name": name })).await?;
    Ok(is_active)
}

/// Gives the plain bucket a search index with a schema of its own for a while.
pub(crate) async fn attach_index(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let index = format!("scratch-{}", step.rng().below(2));
    let attachment = json!({ "index": index, "bucket": PLAIN });

    let default = operator.get("/v1/search/schema?name=_yz_default").await.unwrap_or_default();
    operator.post("/v1/search/schema", json!({ "name": index, "xml": default["xml"] })).await?;
    operator.post("/v1/search/create", json!({ "index": index, "schema": index })).await?;
    let is_attached = operator.is_accepted("/v1/search/attach", attachment.clone()).await?;
    operator.control.sleep(step.lasts).await;

    operator.post("/v1/search/detach", attachment).await?;
    operator.post("/v1/search/delete", json!({ "index": index })).await?;
    operator.post("/v1/search/schema/delete", json!({ "name": index })).await?;
    Ok(is_attached)
}
