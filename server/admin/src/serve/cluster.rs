//! Admin routes for membership changes, the ring and ownership handoff.

use super::{
    authorization::{Authorizer, Resources},
    methods::{get, post},
    node::NodeAdmin,
    registers, warnings,
};
use crate::{
    api::cluster::{
        Commit, Finalized, Forget, Limit, Member, Members, NValChange, NValChanges, Plan, PlannedMember,
        Recovered, Ring, Slot, Token, Transfer, Transfers, Waiting, Wish,
    },
    api::vitals::History,
};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use rondel_access::Permission::{Administer, Operate, View};
use rondel_core::node::MoveStep;
use rondel_core::{
    cause::Cause,
    consensus::{ChangeId, MemberStatus, RingChange},
    node::{
        ChangeError, Cluster, CommandError, CommandExecutor, PlanObstacle, PlanReport, SlotView,
        StageOutcome, StagedChange,
    },
    ring::Phase,
};
use rondel_proto::id::NodeId;
use serde_json::json;
use std::sync::Arc;

/// The most changes of `n_val` that a response names.
const N_VAL_CHANGES_MAX: usize = 100;

pub(super) use rondel_core::node::MemberNames as Names;

/// The advice for a cluster without a majority of its voters.
const WITHOUT_A_MAJORITY: &str = "start the nodes that are down, and try again; if a majority of the voters is \
    permanently lost, `rondel cluster recover` restores consensus";
/// The advice for a cluster in which restarted voters block consensus.
const WITH_UNCONFIRMED_VOTERS: &str = "start the voters that are down, and try again; if no data directory was \
    restored from a copy, `rondel cluster confirm` lets the restarted ones vote";

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route_for_everybody("/peer", get(peer_state))
        .route(View, "/v1/cluster", get(members))
        .route(Operate, "/v1/cluster/stage", post(stage))
        .route(Operate, "/v1/cluster/clear", post(clear))
        .route(Operate, "/v1/cluster/plan", post(plan))
        .route(Operate, "/v1/cluster/commit", post(commit))
        // A join token lets its holder add a node, and members trust each other with everything.
        .route(Administer, "/v1/cluster/token", post(token))
        .route(Operate, "/v1/cluster/forget", post(forget))
        .route(Operate, "/v1/cluster/finalize", post(finalize))
        .route(Operate, "/v1/cluster/recover", post(recover))
        .route(Administer, "/v1/cluster/resolve-fork", post(super::forks::resolve))
        .route(View, "/v1/ring", get(ring))
        .route(View, "/v1/history", get(history))
        .route(View, "/v1/transfers", get(transfers))
        .route(Operate, "/v1/transfers/limit", post(limit))
        .merge(super::hot_keys::router(authorizer))
        .merge(super::staleness::router(authorizer))
        .merge(super::repair::router(authorizer))
        .merge(super::store::router(authorizer))
        .merge(super::availability::router(authorizer))
        .merge(registers::router(authorizer))
        .with_state(node)
}

/// An error response, in the form that every command parses.
pub(super) struct ErrorResponse {
    pub(super) status: StatusCode,
    pub(super) message: String,
    pub(super) advice: &'static str,
}

pub(super) type Answer<T> = Result<Json<T>, ErrorResponse>;

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let error = json!({ "error": { "message": self.message, "advice": self.advice } });
        (self.status, Json(error)).into_response()
    }
}

impl From<ChangeError> for ErrorResponse {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(message) if Cause::of(&message) == Some(Cause::CatalogFull) => Self {
                status: StatusCode::CONFLICT,
                message,
                advice: "reset buckets, or delete bucket types, users, access keys, quotas or search schemas",
            },
            ChangeError::Refused(message) => Self {
                status: StatusCode::CONFLICT,
                message,
                advice: "`rondel cluster members` shows the current state",
            },
            ChangeError::Undecided(_) => Self {
                status: StatusCode::SERVICE_UNAVAILABLE,
                message: error.to_string(),
                advice: WITHOUT_A_MAJORITY,
            },
        }
    }
}

impl From<CommandError> for ErrorResponse {
    fn from(error: CommandError) -> Self {
        let (status, advice) = match error {
            CommandError::Change(error) => return error.into(),
            CommandError::UnknownMember { .. } => {
                (StatusCode::NOT_FOUND, "`rondel cluster members` lists them")
            }
            CommandError::NotRemoved(_) => (
                StatusCode::NOT_FOUND,
                "`rondel cluster members` lists the removed nodes that may still hand off data",
            ),
            CommandError::Capacity(_) => {
                (StatusCode::BAD_REQUEST, "`rondel cluster leave` decommissions a node")
            }
            CommandError::LosesRegisters { .. } => (
                StatusCode::CONFLICT,
                "`rondel cluster plan` shows what would be lost; `rondel cluster clear` discards the plan",
            ),
            // After a 503 the client would repeat the commit, and report that as the error.
            CommandError::LossPending(_) => (
                StatusCode::CONFLICT,
                "check the members with `rondel cluster members`, and finish with `rondel cluster accept-loss`",
            ),
            _ => (StatusCode::CONFLICT, "`rondel cluster members` shows the current state"),
        };
        Self { status, message: error.to_string(), advice }
    }
}

impl From<JsonRejection> for ErrorResponse {
    fn from(rejection: JsonRejection) -> Self {
        Self {
            status: rejection.status(),
            message: rejection.body_text(),
            advice: "send what the manual shows",
        }
    }
}

pub(super) fn running(node: &NodeAdmin) -> Result<&Cluster, ErrorResponse> {
    node.cluster().ok_or_else(|| ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the node is starting".into(),
        advice: "wait, or ask another node",
    })
}

async fn members(State(node): State<Arc<NodeAdmin>>) -> Answer<Members> {
    let cluster = running(&node)?;
    let now = cluster.members().borrow().clone();
    let names = Names::of_members(cluster);
    let transfers = cluster.operator().transfers().await;
    let count =
        |of: &std::collections::BTreeMap<NodeId, usize>, node| of.get(&node).copied().unwrap_or(0) as u64;
    let mut members: Vec<Member> = now
        .members
        .iter()
        .map(|member| Member {
            id: member.node.to_string(),
            name: member.name.clone(),
            status: member.status.to_string(),
            zone: member.zone.clone(),
            capacity: member.capacity,
            address: member.addr.clone(),
            arriving: count(&transfers.arriving, member.node),
            leaving: count(&transfers.leaving, member.node),
            votes: now.voters.contains(&member.node),
        })
        .collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let staged = wishes(CommandExecutor::new(cluster).staged().await);
    let bound = cluster.operator().fallback_bound();
    let (fallbacks, draining) =
        bound.map_or((None, Vec::new()), |it| (Some(it.count), names.sorted(&it.draining)));
    let trouble = warnings::majority_lost(cluster);
    let removed = cluster.operator().removed().await.into_iter().map(|member| member.name).collect();
    Ok(Json(Members { epoch: now.epoch.0, members, staged, removed, trouble, fallbacks, draining }))
}

async fn stage(
    State(node): State<Arc<NodeAdmin>>,
    wish: Result<Json<Wish>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(wish)) = (running(&node)?, wish?);
    let outcome = CommandExecutor::new(cluster).stage(change_of(wish)).await;
    let outcome = explained(&node, cluster, outcome).await?;
    Ok(Json(json!({ "withdrawn": outcome == StageOutcome::Withdrawn })))
}

async fn clear(State(node): State<Arc<NodeAdmin>>) -> Answer<serde_json::Value> {
    let cluster = running(&node)?;
    explained(&node, cluster, cluster.operator().clear_staged().await).await?;
    Ok(Json(json!({})))
}

async fn plan(State(node): State<Arc<NodeAdmin>>) -> Answer<Plan> {
    let cluster = running(&node)?;
    let report = refused(&node, cluster, CommandExecutor::new(cluster).plan().await).await?;
    let register_loss = registers::loss(&node, cluster, report.register_loss.clone());
    Ok(Json(Plan { register_loss, ..plan_of(report) }))
}

async fn commit(
    State(node): State<Arc<NodeAdmin>>,
    commit: Result<Json<Commit>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Commit { plan })) = (running(&node)?, commit?);
    let plan = plan.map(plan_id).transpose()?;
    refused(&node, cluster, CommandExecutor::new(cluster).commit(plan).await).await?;
    Ok(Json(json!({})))
}

pub(super) fn plan_id(text: String) -> Result<ChangeId, ErrorResponse> {
    u128::from_str_radix(&text, 16).map(ChangeId).map_err(|_| ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message: format!("`{text}` names no plan"),
        advice: "give the name that `rondel cluster plan` shows, or none",
    })
}

/// Like [`explained`], but the loss of the majority takes precedence over any other cause.
pub(super) async fn refused<T>(
    node: &NodeAdmin,
    cluster: &Cluster,
    outcome: Result<T, impl Into<CommandError>>,
) -> Result<T, ErrorResponse> {
    let outcome = outcome.map_err(|error| match (error.into(), warnings::majority_lost(cluster)) {
        (CommandError::Change(_), Some(warning)) => ChangeError::Undecided(warning).into(),
        (error, _) => error,
    });
    explained(node, cluster, outcome).await
}

/// Maps the error of a change, and names the restarted voters if they block consensus.
pub(super) async fn explained<T>(
    node: &NodeAdmin,
    cluster: &Cluster,
    outcome: Result<T, impl Into<CommandError>>,
) -> Result<T, ErrorResponse> {
    let why = match outcome.map_err(Into::into) {
        Err(CommandError::Change(ChangeError::Undecided(why))) => why,
        outcome => return Ok(outcome?),
    };
    Err(match node.consensus_blocked(cluster).await {
        Some(cause) => ErrorResponse {
            status: StatusCode::SERVICE_UNAVAILABLE,
            message: format!("{cause}; {why}"),
            advice: WITH_UNCONFIRMED_VOTERS,
        },
        None => ChangeError::Undecided(why).into(),
    })
}

async fn peer_state(State(node): State<Arc<NodeAdmin>>) -> Json<crate::api::peers::PeerState> {
    Json(node.peer_state.borrow().clone())
}

/// A node that asks by itself gives its `name`. An operator's request needs no body.
async fn token(State(node): State<Arc<NodeAdmin>>, body: Bytes) -> Answer<Token> {
    let cluster = running(&node)?;
    let request: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();

    let token = match request["name"].as_str() {
        Some(name) => cluster.operator().new_join_token_for(name).await,
        None => cluster.operator().new_join_token().await,
    };
    Ok(Json(Token { token: explained(&node, cluster, token).await? }))
}

async fn finalize(State(node): State<Arc<NodeAdmin>>) -> Answer<Finalized> {
    let cluster = running(&node)?;
    let changed = !cluster.is_finalized();

    refused(&node, cluster, cluster.operator().finalize().await).await?;

    // The other switches of earlier releases are automatic, or need an operator's decision.
    let call_logs = super::feeds::enable_call_logs(cluster).await;
    let failed_switches = call_logs.err().map(|error| format!("feeds have no call log yet: {error}"));
    Ok(Json(Finalized { finalized: true, changed, failed_switches: failed_switches.into_iter().collect() }))
}

async fn forget(
    State(admin): State<Arc<NodeAdmin>>,
    forget: Result<Json<Forget>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Forget { node })) = (running(&admin)?, forget?);
    explained(&admin, cluster, CommandExecutor::new(cluster).forget(node).await).await?;
    Ok(Json(json!({})))
}

async fn recover(State(node): State<Arc<NodeAdmin>>) -> Answer<Recovered> {
    let cluster = running(&node)?;
    let recovered = cluster.operator().recover().await?;
    let names = Names::of_members(cluster);
    let named = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| names.of(node)).collect();
    Ok(Json(Recovered {
        lineage: recovered.lineage.to_string(),
        survivors: named(recovered.survivors),
        lost: named(recovered.lost),
    }))
}

async fn ring(State(node): State<Arc<NodeAdmin>>) -> Answer<Ring> {
    let ring = ring_of(running(&node)?).ok_or_else(|| ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the cluster is bootstrapping".into(),
        advice: "start the other initial members",
    })?;
    Ok(Json(ring))
}

fn ring_of(cluster: &Cluster) -> Option<Ring> {
    let names = Names::of_members(cluster);
    let ring = cluster.ring()?;
    let slot = |slot: &SlotView| Slot {
        owner: names.of(slot.owner),
        next: slot.next.map(|next| names.of(next)),
        phase: phase(slot).map(str::to_owned),
    };
    let partitions = ring.partitions.iter().map(|slots| slots.iter().map(slot).collect());
    Some(Ring { epoch: ring.epoch.0, partitions: partitions.collect() })
}

fn phase(slot: &SlotView) -> Option<&'static str> {
    match slot.phase {
        Phase::Stable => slot.next.map(|_| "planned"),
        Phase::Dual => Some("dual"),
        Phase::Switch => Some("switch"),
        Phase::Back => Some("back"),
        Phase::Fill => Some("fill"),
    }
}

async fn history(State(node): State<Arc<NodeAdmin>>) -> Answer<History> {
    Ok(Json(node.history(running(&node)?).await))
}

async fn transfers(State(node): State<Arc<NodeAdmin>>) -> Answer<Transfers> {
    let cluster = running(&node)?;
    let names = Names::of_members(cluster);
    let all = cluster.operator().transfers().await;
    let running = all.running.iter().map(|transfer| Transfer {
        partition: transfer.partition,
        slot: transfer.slot,
        from: transfer.from.map(|node| names.of(node)),
        to: names.of(transfer.to),
        rows: transfer.rows,
        bytes: transfer.bytes,
        done: transfer.done,
        running_ms: u64::try_from(transfer.running.as_millis()).unwrap_or(u64::MAX),
    });
    let count =
        |of: &std::collections::BTreeMap<NodeId, usize>, node| of.get(&node).copied().unwrap_or(0) as u64;
    let members = cluster.members().borrow().members.clone();
    let mut waiting: Vec<Waiting> = members
        .iter()
        .map(|member| Waiting {
            node: member.name.clone(),
            arriving: count(&all.arriving, member.node),
            leaving: count(&all.leaving, member.node),
        })
        .filter(|waiting| waiting.arriving + waiting.leaving > 0)
        .collect();
    waiting.sort_by(|a, b| a.node.cmp(&b.node));
    let silent = all.silent.iter().map(|node| names.of(*node)).collect();
    Ok(Json(Transfers { running: running.collect(), waiting, silent, n_val_changes: n_val_changes(cluster) }))
}

pub(super) fn n_val_changes(cluster: &rondel_core::Cluster) -> Option<NValChanges> {
    let progress = cluster.operator().replica_moves()?;
    let names = Names::of_members(cluster);
    let mut members = Vec::from_iter(progress.members.iter().map(|node| names.of(*node)));
    members.sort();

    let waits_for = match members.is_empty() {
        true => progress.step.to_string(),
        false => format!("{}: {}", progress.step, members.join(", ")),
    };
    let count = progress.moves.len();
    let first = progress.moves.into_iter().take(N_VAL_CHANGES_MAX);
    let changes = first.map(|it| NValChange { subject: it.subject, from: it.from, to: it.to }).collect();
    Some(NValChanges {
        count,
        changes,
        waits_for,
        is_blocked: matches!(progress.step, MoveStep::Upgrade | MoveStep::Return),
    })
}

async fn limit(
    State(node): State<Arc<NodeAdmin>>,
    limit: Result<Json<Limit>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Limit { bytes_per_s })) = (running(&node)?, limit?);
    cluster.operator().limit_transfers(bytes_per_s.max(1));
    Ok(Json(json!({})))
}

fn change_of(wish: Wish) -> StagedChange {
    match wish {
        Wish::Leave { node, forced } => StagedChange::Leave { node, forced },
        Wish::Replace { old, new, forced } => StagedChange::Replace { old, new, forced },
        Wish::Capacity { node, capacity } => StagedChange::Capacity { node, capacity },
        Wish::Zone { node, zone } => StagedChange::Zone { node, zone },
        Wish::Replicas { replicas } => StagedChange::Replicas(replicas),
        Wish::Partitions { partitions } => StagedChange::Ring(RingChange::Partitions(partitions)),
        Wish::Fallbacks { fallbacks } => StagedChange::Ring(RingChange::Fallbacks(fallbacks)),
    }
}

fn wishes(changes: Vec<StagedChange>) -> Vec<Wish> {
    let wish = |change| match change {
        StagedChange::Leave { node, forced } => Some(Wish::Leave { node, forced }),
        StagedChange::Replace { old, new, forced } => Some(Wish::Replace { old, new, forced }),
        StagedChange::Capacity { node, capacity } => Some(Wish::Capacity { node, capacity }),
        StagedChange::Zone { node, zone } => Some(Wish::Zone { node, zone }),
        StagedChange::Replicas(replicas) => Some(Wish::Replicas { replicas }),
        StagedChange::Ring(RingChange::Partitions(partitions)) => Some(Wish::Partitions { partitions }),
        StagedChange::Ring(RingChange::Fallbacks(fallbacks)) => Some(Wish::Fallbacks { fallbacks }),
        StagedChange::Ring(_) => None,
    };
    changes.into_iter().filter_map(wish).collect()
}

fn plan_of(PlanReport { view, changes, obstacles, .. }: PlanReport) -> Plan {
    let mut members: Vec<PlannedMember> = view
        .members
        .iter()
        .map(|member| PlannedMember {
            name: member.name.clone(),
            becomes: match member.status {
                _ if member.leaves => "leaves",
                MemberStatus::Joining => "joins",
                MemberStatus::Leaving | MemberStatus::Exiting => "is leaving",
                MemberStatus::Valid | MemberStatus::Down => "stays",
            }
            .to_owned(),
            zone: member.zone.clone(),
            slots_before: member.slots_before as u64,
            slots_after: member.slots_after as u64,
        })
        .collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));

    let lacks_room = obstacles.iter().find_map(|obstacle| match obstacle {
        PlanObstacle::NoRoom(name) => Some(name.clone()),
        _ => None,
    });
    let texts =
        |stalls| obstacles.iter().filter(|it| it.stalls() == stalls).map(ToString::to_string).collect();
    Plan {
        plan: view.id.to_string(),
        staged: wishes(changes),
        members,
        moves: view.moves as u64,
        bytes: view.bytes,
        seconds: view.seconds,
        replicas: view.replicas,
        under_replicated: view.under_replicated as u64,
        sharing_zones: view.sharing_zones as u64,
        register_loss: None,
        lacks_room,
        obstacles: texts(true),
        risks: texts(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::{Shape, Sim, TestCluster};
    use rondel_kv::{KvVnode, VnodeConfig};

    #[test]
    fn the_ring_tells_what_is_to_move_and_then_who_has_it() {
        let sim = Sim::new(1);
        let cluster =
            TestCluster::new(&sim, Shape::of(3), |node| node.service::<KvVnode>(VnodeConfig::default()));
        let moves = |ring: &Ring| {
            let slots = ring.partitions.iter().flatten();
            let moving = slots.clone().filter(|slot| slot.next.is_some()).count();
            (slots.filter(|slot| slot.owner == "node-3").count(), moving)
        };
        sim.run_until(async {
            cluster.form().await;
            let node = cluster.node(0).await;
            assert_eq!(moves(&ring_of(&node).unwrap()), (0, 0));
            cluster.join(3).await;
            cluster.commit().await.unwrap();
            let ring = ring_of(&node).unwrap();
            assert_eq!(moves(&ring), (0, 12), "{ring:?}");
            cluster.settle().await.unwrap();
            assert_eq!(moves(&ring_of(&node).unwrap()), (12, 0));
        });
    }
}
