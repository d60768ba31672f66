//! The admin route that lists change feeds, and the search for their problems.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, running},
    methods::get,
    node::NodeAdmin,
};
use crate::api::feeds::FeedProblem;
use axum::{Extension, Json, Router, extract::State};
use futures_util::future::join_all;
use rondel_core::{
    Cluster,
    feed::{Feed, FeedState, FeedStatus},
    node::ChangeError,
};
use rondel_server::{Principal, feeds::BucketFeed};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a status request waits for a feed's backlog. `rondel doctor` gives the whole request two seconds.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// Earlier releases delivered the S3 outbox through feeds of this service. The store empties and deletes them.
const S3_SERVICE: &str = "s3-heads";

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer).route_for_users("/v1/feeds", get(list)).with_state((authorizer.clone(), node))
}

/// Enables call logs if a webhook or hook from an earlier release lacks them.
pub(super) async fn enable_call_logs(cluster: &Cluster) -> Result<(), ChangeError> {
    if !cluster.feeds().list().iter().any(is_pushed) {
        return Ok(());
    }
    cluster.enable_call_logs().await
}

fn is_pushed(feed: &Feed) -> bool {
    BucketFeed::of(feed.clone()).is_some_and(|feed| feed.spec.target.is_some())
}

/// Returns the problems by the name of their feed.
pub(super) async fn problems(cluster: &Cluster) -> BTreeMap<String, Vec<FeedProblem>> {
    let mut feeds = cluster.feeds().list();
    feeds.retain(|feed| feed.definition().service != S3_SERVICE);
    let problems = join_all(feeds.iter().map(|feed| problems_of(cluster, feed))).await;

    let names = feeds.iter().map(|feed| feed.name().to_owned());
    names.zip(problems).filter(|(_, problems)| !problems.is_empty()).collect()
}

async fn problems_of(cluster: &Cluster, feed: &Feed) -> Vec<FeedProblem> {
    match feed.state() {
        FeedState::Creating => return vec![FeedProblem::Creating],
        FeedState::Expired { reason } => return vec![FeedProblem::Expired { reason }],
        _ => {}
    }

    let status = cluster.env().timeout(BACKLOG_TIMEOUT, feed.status()).await.unwrap_or_default();
    let retention = feed.definition().retention;
    let lagging = (status.oldest > retention / 4).then_some(FeedProblem::Lagging {
        oldest_s: status.oldest.as_secs(),
        retention_s: retention.as_secs(),
    });

    let unlogged = (is_pushed(feed) && !cluster.uses_call_logs())
        .then_some(FeedProblem::NoCallLog { retention_s: retention.as_secs() });
    [status.last_error.map(|_| FeedProblem::Failing), lagging, unlogged].into_iter().flatten().collect()
}

/// A feed's last error may quote a value, so a client sees only the feeds that belong to it.
async fn list(
    State((authorizer, node)): State<(Authorizer, Arc<NodeAdmin>)>,
    Extension(who): Extension<Principal>,
) -> Answer<Value> {
    let mut feeds = BucketFeed::list(running(&node)?);
    feeds.retain(|feed| authorizer.guard().is_none_or(|guard| feed.belongs_to(guard, &who)));

    let feeds = BucketFeed::with_statuses(feeds).await;
    let services = node.require_services()?;
    let describe =
        |(feed, status): (BucketFeed, FeedStatus)| feed.to_json(&feed.visible_status(services, &who, status));
    let feeds: Value = feeds.into_iter().map(describe).collect();
    Ok(Json(json!({ "feeds": feeds })))
}
