//! Admin routes that list and stop MapReduce jobs. Users see their own jobs, and operators all.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    methods::{get, post},
    node::NodeAdmin,
    status_rpc::{self, AskJobs, AskStop},
};
use crate::api::jobs::{Job, JobList, StopJob};
use axum::{
    Extension, Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::{On, Permission::Operate};
use rondel_mapreduce::{JobId, Jobs};
use rondel_server::{Guard, Principal};
use std::{cmp::Reverse, sync::Arc};

type Context = (Authorizer, Arc<NodeAdmin>);

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route_for_users("/v1/jobs", get(list))
        .route_for_users("/v1/jobs/stop", post(stop))
        .with_state((authorizer.clone(), node))
}

/// Returns the jobs that a node coordinates.
pub(super) fn of_node(name: &str, jobs: &Jobs) -> Vec<Job> {
    let jobs = jobs.list().into_iter().map(|job| Job {
        id: job.id.to_string(),
        node: name.to_owned(),
        user: job.user,
        bucket: job.bucket,
        waiting: job.is_waiting,
        phases_done: job.phases_done,
        phases: job.phases,
        keys: job.keys,
        elapsed_ms: u64::try_from(job.elapsed.as_millis()).unwrap_or(u64::MAX),
    });
    jobs.collect()
}

fn local(node: &NodeAdmin) -> Option<&Jobs> {
    Some(node.services()?.map_reduce.as_ref()?.jobs())
}

async fn list(
    State((authorizer, node)): State<Context>,
    Extension(who): Extension<Principal>,
) -> Answer<JobList> {
    let cluster = running(&node)?;
    let others = status_rpc::of_others::<Vec<Job>, _>(cluster, AskJobs {}).await;
    let members = cluster.status().members.into_iter();
    let missing =
        members.filter(|member| member.node != cluster.node() && !others.contains_key(&member.node));
    let missing = missing.map(|member| member.name).collect();
    let mut jobs = local(&node).map(|jobs| of_node(cluster.name(), jobs)).unwrap_or_default();
    jobs.extend(others.into_values().flatten());
    let access = authorizer.guard().and_then(Guard::access);
    if access.is_some_and(|access| !access.would_allow(&who, &[Operate], On::Cluster)) {
        jobs.retain(|job| job.user.is_some() && job.user.as_deref() == who.user());
    }
    jobs.sort_by_key(|job| Reverse(job.elapsed_ms));
    Ok(Json(JobList { jobs, missing }))
}

async fn stop(
    State((authorizer, node)): State<Context>,
    who: Extension<Principal>,
    wanted: Result<Json<StopJob>, JsonRejection>,
) -> Answer<Job> {
    let Json(StopJob { id: text }) = wanted?;
    let Json(JobList { jobs, missing }) = list(State((authorizer, node.clone())), who).await?;
    let not_found = || ErrorResponse {
        status: StatusCode::NOT_FOUND,
        message: match &missing[..] {
            [] => "there is no such job".into(),
            missing => {
                format!("there is no such job, unless it is on {}, which did not answer", missing.join(", "))
            }
        },
        advice: "`rondel jobs` lists the jobs that you may stop",
    };
    let id: JobId = text.trim().parse().map_err(|_| not_found())?;
    let job = jobs.into_iter().find(|job| job.id == id.to_string()).ok_or_else(not_found)?;
    let is_stopped = local(&node).is_some_and(|jobs| jobs.stop(id))
        || status_rpc::of_others::<bool, _>(running(&node)?, AskStop { id: id.0 })
            .await
            .into_values()
            .any(|it| it);
    match is_stopped {
        true => Ok(Json(job)),
        false => Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message: format!("the job has just ended, or {} did not answer", job.node),
            advice: "`rondel jobs` shows whether it still runs",
        }),
    }
}
