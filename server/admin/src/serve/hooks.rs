//! Admin routes that list commit hooks and their failures. A failure may quote a value, so it counts as its bucket's data.

use super::{
    admission::Admitted,
    authorization::{Authorizer, Resources},
    bucket_types::client,
    cluster::{Answer, ErrorResponse, running},
    methods::get,
    node::NodeAdmin,
    status_rpc::{self, AskHookFailures},
};
use crate::api::hooks::{FailedCall, FailedCalls, Hook, HookList};
use axum::{
    Extension, Json, Router,
    extract::{Query, State},
};
use rondel_access::{On, Permission::Get};
use rondel_kv::{Bucket, Props, PropsError};
use rondel_mapreduce::{HookStage, Scripts};
use rondel_server::{Guard, Principal};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

type Context = (Authorizer, Arc<NodeAdmin>);

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route_for_users("/v1/hooks", get(list))
        .route_for_data("/v1/hooks/failures", get(failures))
        .with_state((authorizer.clone(), node))
}

/// A failure as nodes exchange it. Permissions are checked against the exact bytes of its bucket's names.
#[derive(Serialize, Deserialize)]
pub(super) struct FailureReport {
    bucket_type: Vec<u8>,
    bucket: Vec<u8>,
    call: FailedCall,
}

impl FailureReport {
    fn bucket(&self) -> Option<Bucket> {
        Bucket::typed(self.bucket_type.clone(), self.bucket.clone()).ok()
    }
}

/// Returns the recent failures of a node's hooks.
pub(super) fn of_node(name: &str, scripts: &Scripts) -> Vec<FailureReport> {
    let reports = scripts.hook_failures().into_iter().map(|failure| FailureReport {
        bucket_type: failure.bucket.kind().to_vec(),
        bucket: failure.bucket.name().to_vec(),
        call: FailedCall {
            node: name.to_owned(),
            hook: failure.hook,
            bucket_type: text(failure.bucket.kind()),
            bucket: text(failure.bucket.name()),
            key: text(&failure.key),
            message: failure.message,
        },
    });
    reports.collect()
}

/// Returns the recent failures of all nodes, and the names of the members that did not answer.
async fn of_cluster(node: &NodeAdmin) -> Result<(Vec<FailureReport>, Vec<String>), ErrorResponse> {
    let cluster = running(node)?;
    let others = status_rpc::of_others::<Vec<FailureReport>, _>(cluster, AskHookFailures {}).await;
    let members = cluster.status().members.into_iter();
    let missing =
        members.filter(|member| member.node != cluster.node() && !others.contains_key(&member.node));
    let missing = missing.map(|member| member.name).collect();

    let mut reports = node.scripts().map(|scripts| of_node(cluster.name(), scripts)).unwrap_or_default();
    reports.extend(others.into_values().flatten());
    Ok((reports, missing))
}

async fn list(
    State((authorizer, node)): State<Context>,
    Extension(who): Extension<Principal>,
) -> Answer<HookList> {
    let (reports, missing) = of_cluster(&node).await?;
    let buckets = client(&node)?.buckets();
    let access = authorizer.guard().and_then(Guard::access);
    let may_read = |on: On<'_>| access.is_none_or(|access| access.would_allow(&who, &[Get], on));
    let shows_bucket = |bucket: &Bucket| {
        may_read(On::Bucket(bucket)) || authorizer.shows_names(&who, On::Type(bucket.kind()))
    };

    let mut hooks = Vec::new();
    for kind in buckets.types() {
        if authorizer.shows_cluster(&who) || may_read(On::Type(&kind.name)) {
            hooks.extend(own_hooks(&kind.name, None, &kind.props, &Props::default()));
        }
    }
    for (bucket, props) in buckets.with_own_props().iter().filter(|(bucket, _)| shows_bucket(bucket)) {
        let inherited = buckets.type_props(bucket.kind()).unwrap_or_default();
        hooks.extend(own_hooks(bucket.kind(), Some(bucket.name()), props, &inherited));
    }

    let failing: BTreeSet<Bucket> =
        reports.iter().filter_map(FailureReport::bucket).filter(shows_bucket).collect();
    let failing_buckets = failing.iter().map(|bucket| [text(bucket.kind()), text(bucket.name())]).collect();
    Ok(Json(HookList { hooks, failing_buckets, missing }))
}

/// Returns the hooks of each stage in which `props` differ from the `inherited` ones.
fn own_hooks(kind: &[u8], bucket: Option<&[u8]>, props: &Props, inherited: &Props) -> Vec<Hook> {
    let stages = HookStage::ALL.into_iter().filter(|stage| stage.hooks(props) != stage.hooks(inherited));
    let hooks = stages.flat_map(|stage| {
        stage.hooks(props).iter().map(move |name| Hook {
            bucket_type: text(kind),
            bucket: bucket.map(text),
            property: stage.property().into(),
            name: name.to_string(),
        })
    });
    hooks.collect()
}

#[derive(Deserialize)]
struct BucketQuery {
    #[serde(rename = "type")]
    kind: Option<String>,
    bucket: String,
}

async fn failures(
    State((_, node)): State<Context>,
    Extension(admitted): Admitted,
    Query(query): Query<BucketQuery>,
) -> Answer<FailedCalls> {
    let kind = query.kind.unwrap_or_else(|| "default".into());
    let bucket = Bucket::typed(kind, query.bucket).map_err(PropsError::Name)?;
    admitted.authorize(&[Get], On::Bucket(&bucket))?;

    let (mut reports, _) = of_cluster(&node).await?;
    reports.retain(|report| report.bucket().as_ref() == Some(&bucket));
    Ok(Json(FailedCalls { failures: reports.into_iter().map(|report| report.call).collect() }))
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}
