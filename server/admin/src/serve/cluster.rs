//! Admin routes for membership changes, the ring and ownership handoff.

use super::{
    authorization::{Authorizer, Resources},
    node::NodeAdmin,
    registers, warnings,
};
use crate::{
    api::cluster::{
        CAPACITY_MAX, Commit, Finalized, Forget, Limit, Member, Members, Plan, PlannedMember, Recovered,
        Ring, Slot, Token, Transfer, Transfers, Waiting, Wish,
    },
    api::vitals::History,
};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use rondel_access::Permission::{Administer, Operate, View};
use rondel_core::{
    cause::Cause,
    consensus::{self, ChangeId, MemberStatus, RingChange},
    node::{ChangeError, Cluster, PlanObstacle, PlanView, SlotView},
    ring::Phase,
};
use rondel_proto::id::NodeId;
use serde_json::json;
use std::sync::Arc;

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
    let names = Names(now.members.clone());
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
    let mut staged: Vec<Wish> =
        cluster.operator().staged().await.iter().map(|wish| names.told(wish)).collect();
    staged.extend(ring_wishes(cluster).await);
    let bound = cluster.operator().fallback_bound();
    let (fallbacks, draining) =
        bound.map_or((None, Vec::new()), |it| (Some(it.count), names.sorted(&it.draining)));
    let trouble = warnings::majority_lost(cluster);
    let removed = cluster.operator().removed().await.into_iter().map(|member| member.name).collect();
    Ok(Json(Members { epoch: now.epoch.0, members, staged, removed, trouble, fallbacks, draining }))
}

/// Returns the staged changes of the ring as a whole.
async fn ring_wishes(cluster: &Cluster) -> impl Iterator<Item = Wish> + use<> {
    cluster.operator().staged_ring_changes().await.into_iter().filter_map(|change| match change {
        RingChange::Partitions(partitions) => Some(Wish::Partitions { partitions }),
        RingChange::Fallbacks(fallbacks) => Some(Wish::Fallbacks { fallbacks }),
        _ => None,
    })
}

/// A change to stage, in the terms of core.
enum Staging {
    Members(consensus::Wish),
    Ring(RingChange),
}

async fn stage(
    State(node): State<Arc<NodeAdmin>>,
    wish: Result<Json<Wish>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(wish)) = (running(&node)?, wish?);
    let names = Names::of_members(cluster);
    let wish = match names.meant(wish)? {
        Staging::Members(wish) => wish,
        Staging::Ring(change) => {
            explained(&node, cluster, cluster.operator().stage_ring_change(change).await).await?;
            return Ok(Json(
                json!({ "withdrawn": !cluster.operator().staged_ring_changes().await.contains(&change) }),
            ));
        }
    };
    let member = |node: &NodeId| names.0.iter().find(|member| member.node == *node);
    // A request for the present value succeeds only if it withdraws a staged change of that value.
    let withdrawn = match &wish {
        consensus::Wish::SetCapacity { node, capacity } => {
            member(node).is_some_and(|member| member.capacity == *capacity)
        }
        consensus::Wish::SetZone { node, zone } => member(node).is_some_and(|member| member.zone == *zone),
        consensus::Wish::SetReplicas { replicas } => cluster.status().replicas == *replicas,
        consensus::Wish::Leave { .. } | consensus::Wish::Replace { .. } => false,
    };
    explained(&node, cluster, cluster.operator().stage(wish).await).await?;
    Ok(Json(json!({ "withdrawn": withdrawn })))
}

async fn clear(State(node): State<Arc<NodeAdmin>>) -> Answer<serde_json::Value> {
    let cluster = running(&node)?;
    explained(&node, cluster, cluster.operator().clear_staged().await).await?;
    Ok(Json(json!({})))
}

async fn plan(State(node): State<Arc<NodeAdmin>>) -> Answer<Plan> {
    let cluster = running(&node)?;
    let plan = refused(&node, cluster, cluster.operator().plan().await).await?;
    let register_loss = registers::loss(&node, cluster, cluster.operator().planned_register_loss().await);
    let names = Names::of_members(cluster);
    let mut plan = Plan { register_loss, ..names.plan(&plan) };
    for obstacle in cluster.operator().planned_obstacles().await {
        if let PlanObstacle::NoRoom(name) = &obstacle {
            plan.lacks_room.get_or_insert_with(|| name.clone());
        }
        let list = if obstacle.stalls() { &mut plan.obstacles } else { &mut plan.risks };
        list.push(obstacle.to_string());
    }
    plan.staged.extend(ring_wishes(cluster).await);
    Ok(Json(plan))
}

async fn commit(
    State(node): State<Arc<NodeAdmin>>,
    commit: Result<Json<Commit>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Commit { plan })) = (running(&node)?, commit?);
    let plan = plan.map(plan_id).transpose()?;
    match cluster.operator().commit(plan).await {
        Err(ChangeError::Refused(message)) if Cause::of(&message) == Some(Cause::PlanLosesRegisters) => {
            let advice =
                "`rondel cluster plan` shows what would be lost; `rondel cluster clear` discards the plan";
            return Err(ErrorResponse { status: StatusCode::CONFLICT, message, advice });
        }
        outcome => refused(&node, cluster, outcome).await?,
    }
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
    outcome: Result<T, ChangeError>,
) -> Result<T, ErrorResponse> {
    let outcome =
        outcome.map_err(|error| warnings::majority_lost(cluster).map_or(error, ChangeError::Undecided));
    explained(node, cluster, outcome).await
}

/// Maps the error of a change, and names the restarted voters if they block consensus.
pub(super) async fn explained<T>(
    node: &NodeAdmin,
    cluster: &Cluster,
    outcome: Result<T, ChangeError>,
) -> Result<T, ErrorResponse> {
    let Err(ChangeError::Undecided(why)) = outcome else { return Ok(outcome?) };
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
    Ok(Json(Finalized { finalized: true, changed }))
}

async fn forget(
    State(admin): State<Arc<NodeAdmin>>,
    forget: Result<Json<Forget>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Forget { node })) = (running(&admin)?, forget?);
    let mut removed = cluster.operator().forgettable().await;
    removed.retain(|member| member.name == node || member.node.to_string() == node);
    removed.first().ok_or_else(|| ErrorResponse {
        status: StatusCode::NOT_FOUND,
        message: format!("the cluster is not waiting for a removed node `{node}`"),
        advice: "`rondel cluster members` lists the removed nodes that may still hand off data",
    })?;

    // A name stands for several nodes once its disk has been replaced twice.
    for gone in removed {
        explained(&admin, cluster, cluster.operator().forget_removed(gone.node).await).await?;
    }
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
    let mut waiting: Vec<Waiting> = names
        .0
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
    Ok(Json(Transfers { running: running.collect(), waiting, silent }))
}

async fn limit(
    State(node): State<Arc<NodeAdmin>>,
    limit: Result<Json<Limit>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (cluster, Json(Limit { bytes_per_s })) = (running(&node)?, limit?);
    cluster.operator().limit_transfers(bytes_per_s.max(1));
    Ok(Json(json!({})))
}

/// Maps between members' names, which operators use, and their IDs, which core uses.
pub(super) struct Names(Vec<consensus::Member>);

impl Names {
    pub(super) fn of_members(cluster: &Cluster) -> Self {
        Self(cluster.members().borrow().members.clone())
    }

    pub(super) fn of(&self, node: NodeId) -> String {
        let member = self.0.iter().find(|member| member.node == node);
        member.map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    pub(super) fn sorted(&self, nodes: &[NodeId]) -> Vec<String> {
        let mut names: Vec<String> = nodes.iter().map(|node| self.of(*node)).collect();
        names.sort();
        names
    }

    pub(super) fn node(&self, name: &str) -> Result<NodeId, ErrorResponse> {
        let member = self.0.iter().find(|member| member.name == name || member.node.to_string() == name);
        member.map(|member| member.node).ok_or_else(|| {
            let names: Vec<&str> = self.0.iter().map(|member| member.name.as_str()).collect();
            ErrorResponse {
                status: StatusCode::NOT_FOUND,
                message: format!("there is no member `{name}`; there are {}", names.join(", ")),
                advice: "`rondel cluster members` lists them",
            }
        })
    }

    fn meant(&self, wish: Wish) -> Result<Staging, ErrorResponse> {
        Ok(Staging::Members(match wish {
            Wish::Partitions { partitions } => return Ok(Staging::Ring(RingChange::Partitions(partitions))),
            Wish::Fallbacks { fallbacks } => return Ok(Staging::Ring(RingChange::Fallbacks(fallbacks))),
            Wish::Leave { node, forced } => consensus::Wish::Leave { node: self.node(&node)?, forced },
            Wish::Replace { old, new, forced } => {
                consensus::Wish::Replace { old: self.node(&old)?, new: self.node(&new)?, forced }
            }
            Wish::Capacity { capacity, .. } if !(1..=CAPACITY_MAX).contains(&capacity) => {
                return Err(ErrorResponse {
                    status: StatusCode::BAD_REQUEST,
                    message: format!("a capacity is a number from 1 to {CAPACITY_MAX}, not {capacity}"),
                    advice: "`rondel cluster leave` decommissions a node",
                });
            }
            Wish::Capacity { node, capacity } => {
                consensus::Wish::SetCapacity { node: self.node(&node)?, capacity }
            }
            Wish::Zone { node, zone } => consensus::Wish::SetZone { node: self.node(&node)?, zone },
            Wish::Replicas { replicas } => consensus::Wish::SetReplicas { replicas },
        }))
    }

    fn told(&self, wish: &consensus::Wish) -> Wish {
        match wish {
            consensus::Wish::Leave { node, forced } => Wish::Leave { node: self.of(*node), forced: *forced },
            consensus::Wish::Replace { old, new, forced } => {
                Wish::Replace { old: self.of(*old), new: self.of(*new), forced: *forced }
            }
            consensus::Wish::SetCapacity { node, capacity } => {
                Wish::Capacity { node: self.of(*node), capacity: *capacity }
            }
            consensus::Wish::SetZone { node, zone } => {
                Wish::Zone { node: self.of(*node), zone: zone.clone() }
            }
            consensus::Wish::SetReplicas { replicas } => Wish::Replicas { replicas: *replicas },
        }
    }

    fn plan(&self, plan: &PlanView) -> Plan {
        let mut members: Vec<PlannedMember> = plan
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
        Plan {
            plan: plan.id.to_string(),
            staged: plan.wishes.iter().map(|wish| self.told(wish)).collect(),
            members,
            moves: plan.moves as u64,
            bytes: plan.bytes,
            seconds: plan.seconds,
            replicas: plan.replicas,
            under_replicated: plan.under_replicated as u64,
            sharing_zones: plan.sharing_zones as u64,
            register_loss: None,
            lacks_room: None,
            obstacles: Vec::new(),
            risks: Vec::new(),
        }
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
