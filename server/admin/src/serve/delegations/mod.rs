//! Admin routes that list delegated work and give it to other users.

mod problems;
mod removal;

pub(super) use problems::{ProblemCache, describe_metrics, publish_metrics};
pub(super) use removal::{name_reuse_warning, remove_user};

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse},
    methods::{get, post},
    node::NodeAdmin,
    security::{JsonBody, Node, bad},
};
use crate::api::delegations::{DelegatedWork, DelegationList, Reassign, Reassignment};
use axum::{Extension, Json, Router, extract::State, http::StatusCode};
use futures_util::future::join_all;
use rondel_access::{AccessError, Permission::Administer, Target};
use rondel_server::{
    Principal,
    delegation::{Delegation, Delegations, PauseCause, WorkKind, WorkOwner},
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(Administer, "/v1/security/delegations", get(list))
        .route(Administer, "/v1/security/reassign", post(reassign))
        .route(Administer, "/v1/security/confirm-targets", post(confirm_targets))
        .with_state(Node { authorizer: authorizer.clone(), node })
}

/// The delegated work of a cluster at one time.
#[derive(Default)]
pub(super) struct Inventory {
    delegations: Option<Delegations>,
    work: Vec<Delegation>,
    /// Why the rules of S3 buckets are missing.
    incomplete: Option<String>,
}

impl Inventory {
    /// Lists the work for the warnings of a command, which must not wait long for S3.
    pub(super) async fn take(node: &NodeAdmin) -> Self {
        Self::take_within(node, WARNING_TIMEOUT).await
    }

    /// Returns a warning for each paused piece of work whose owner exists, or that has none. The removal of a user has
    /// reported the rest.
    pub(super) fn pause_warnings(&self, node: &NodeAdmin) -> Vec<String> {
        let access = node.guard().and_then(|guard| guard.access());
        self.warnings(|work| {
            work.owner.as_ref().zip(access).is_none_or(|(owner, access)| owner.exists(access))
        })
    }

    /// Returns each piece of work with its present state.
    pub(super) fn describe_all(&self) -> Vec<DelegatedWork> {
        self.work.iter().map(|work| self.describe(work)).collect()
    }

    /// Returns a warning for each piece of work that runs now, and was paused in the earlier description `before`.
    pub(super) fn resumption_warnings(&self, before: &[DelegatedWork]) -> Vec<String> {
        let pairs = before.iter().zip(self.describe_all());
        let resumed = pairs.filter_map(|(before, now)| {
            let cause = before.paused.as_ref().filter(|_| now.paused.is_none())?;
            Some(format!("{now} runs again in this mode; it was paused: {cause}"))
        });
        bounded(resumed.collect())
    }

    async fn take_within(node: &NodeAdmin, timeout: Duration) -> Self {
        let Some((delegations, cluster)) = node.delegations().zip(node.cluster()) else {
            return Self::default();
        };

        let mut work = delegations.hooks_and_feeds();
        let error = match cluster.env().timeout(timeout, delegations.s3_rules()).await {
            Ok(rules) => rules.map(|rules| work.extend(rules)).err().map(|error| error.to_string()),
            Err(_) => Some("the request timed out".to_owned()),
        };
        let incomplete = error.map(|error| format!("the rules of S3 buckets can't be listed: {error}"));
        Self { delegations: Some(delegations.clone()), work, incomplete }
    }

    fn warnings(&self, selects: impl Fn(&Delegation) -> bool) -> Vec<String> {
        let warning = |work: &Delegation| {
            let described = self.describe(work);
            let cause = described.paused.as_ref()?;
            Some(match work.kind {
                WorkKind::PreCommit => format!("{described} is paused, and refuses all writes: {cause}"),
                WorkKind::PostCommit => format!("{described} is paused, and misses all writes: {cause}"),
                _ => format!("{described} is paused: {cause}"),
            })
        };

        let mut warnings =
            bounded(self.work.iter().filter(|work| selects(work)).filter_map(warning).collect());
        if !warnings.is_empty() {
            warnings.push(
                "to resume paused work, give it to another user: `rondel security reassign`, or for one feed \
                 `rondel feed update NAME --owner USER`"
                    .into(),
            );
        }
        warnings.extend(self.incomplete.clone());
        warnings
    }

    fn describe(&self, work: &Delegation) -> DelegatedWork {
        let cause = self.delegations.as_ref().and_then(|delegations| delegations.check(work).err());
        // S3 rules without an owner count as a removed bucket owner's, so that `reassign --unowned` does not resume them.
        let removed_user = match &cause {
            Some(PauseCause::OwnerRemoved(name)) => Some(name),
            _ => None,
        };

        DelegatedWork {
            kind: work.kind.word().to_owned(),
            on: work.on.to_string(),
            name: work.name.clone(),
            owner: work.owner.as_ref().map(|owner| &owner.name).or(removed_user).cloned(),
            paused: cause.map(|cause| cause.to_string()),
        }
    }
}

fn bounded(mut warnings: Vec<String>) -> Vec<String> {
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX).len();
        warnings.push(format!("and {more} more, which `rondel security delegations` lists"));
    }
    warnings
}

async fn list(State(node): State<Node>) -> Answer<DelegationList> {
    node.access()?;
    let inventory = Inventory::take_within(&node.node, LIST_TIMEOUT).await;
    Ok(Json(DelegationList { delegations: inventory.describe_all(), incomplete: inventory.incomplete }))
}

async fn reassign(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<Reassign>,
) -> Answer<Reassignment> {
    let Json(request) = request?;
    let owner = WorkOwner::named(node.access()?, &request.to);
    let owner = owner.ok_or_else(|| AccessError::Unknown("user", request.to.clone()))?;
    let selects = selection(&request)?;

    let inventory = Inventory::take_within(&node.node, LIST_TIMEOUT).await;
    let selected: Vec<&Delegation> = inventory
        .work
        .iter()
        .filter(|work| selects(work) && inventory.describe(work).owner == request.from)
        .collect();
    let has_work = !selected.is_empty() || inventory.incomplete.is_some();
    let delegations = inventory.delegations.as_ref().filter(|_| has_work).ok_or_else(|| ErrorResponse {
        status: StatusCode::NOT_FOUND,
        message: "no hook, feed or S3 rule matches".into(),
        advice: "`rondel security delegations` lists them with their owners; name a bucket as TYPE/BUCKET",
    })?;

    let mut outcome =
        Reassignment { failures: Vec::from_iter(inventory.incomplete.clone()), ..Reassignment::default() };
    for batch in selected.chunks(CHANGES_AT_ONCE) {
        let results = join_all(batch.iter().map(|work| delegations.reassign(work, &owner))).await;
        for (work, result) in batch.iter().zip(results) {
            let before = inventory.describe(work);
            if let Err(error) = result {
                outcome.failures.push(format!("{before} is not reassigned: {error}"));
                continue;
            }

            let details =
                json!({ "kind": before.kind, "name": before.name, "from": before.owner, "to": owner.name });
            node.audit(&who, "reassign", before.on.clone(), details);
            outcome.reassigned.push(DelegatedWork {
                owner: Some(owner.name.clone()),
                paused: None,
                ..before
            });
        }
    }
    Ok(Json(outcome))
}

/// Returns the test for the kind and place that a request selects.
fn selection(request: &Reassign) -> Result<impl Fn(&Delegation) -> bool, ErrorResponse> {
    let parse_kind = |word: &str| {
        let kind = WorkKind::ALL.into_iter().find(|kind| kind.word().eq_ignore_ascii_case(word));
        let kinds = WorkKind::ALL.map(WorkKind::word).join(", ");
        kind.ok_or_else(|| {
            bad(format!("the kind must be one of {kinds}"), "name it as `rondel security delegations` does")
        })
    };
    let kind = request.kind.as_deref().map(parse_kind).transpose()?;
    let on = request.on.as_deref().map_or(Ok(Target::Any), Target::parse);
    let on = on.map_err(|error| bad(error, "name a bucket type, or TYPE/BUCKET"))?;

    Ok(move |work: &Delegation| kind.is_none_or(|kind| kind == work.kind) && on.contains(&work.on))
}

/// The body of `POST /v1/security/confirm-targets`.
#[derive(Deserialize)]
struct ConfirmTargets {
    user: String,
}

async fn confirm_targets(State(node): State<Node>, request: JsonBody<ConfirmTargets>) -> Answer<Value> {
    let Json(ConfirmTargets { user }) = request?;
    let access = node.access()?;
    let targets = node.node.services().map(|node| node.targets.sections_listing(&user)).unwrap_or_default();
    if targets.is_empty() {
        return Err(bad(
            format!("no webhook or remote lists the user `{user:.256}`"),
            "add the name to the target's `users` in the configuration of every node",
        ));
    }

    access.pin_listed_name(&user).await?;
    Ok(Json(json!({ "targets": targets })))
}

/// How long a change of access control waits for S3 buckets, which it reads only for its warnings.
const WARNING_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than a client's default timeout, so that it still gets the hooks and feeds.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);
const WARNINGS_MAX: usize = 50;
/// Each change of an S3 bucket waits for the nodes' caches to expire.
const CHANGES_AT_ONCE: usize = 16;
