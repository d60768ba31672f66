//! Cluster bootstrap and joining: both the joining node's side and the admitting member's.

use crate::{
    consensus::{AnyDelta, Change, ChangeId, DecidedState, Proposal, Record},
    durable::{Durable, DurableError},
    env::{Env, WorkLost},
    membership::{
        DataDir, JoinSecret, JoinToken,
        data_dir::JOIN_SECRET,
        forming::{
            self, Admission, Candidate, FORMAT_READ, FoundError, InstallError, JoinRefusal, JoinReply,
            JoinRequest,
        },
        token::{SeedMember, TokenError},
    },
    node::{Node, NodeConfig, StartPhase, config::Founding, consensus::finalizing},
    reply::{Failure, FailureCode, Outcome},
    ring::{ClaimError, Occupant},
    transport::{PeerInfo, Transport},
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::Lineage};
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The timeout of one join request.
const JOIN_DEADLINE: Duration = Duration::from_secs(30);
const JOIN_RETRY: Duration = Duration::from_millis(500);
/// The failure detector marks a stopped member as down within this time.
const SEEN_DOWN_WITHIN: Duration = Duration::from_secs(8);
/// The number of join attempts before the node gives up.
const JOIN_ATTEMPTS_MAX: u32 = 120;

/// Why a node could not bootstrap or join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The bootstrap parameters are invalid.
    #[error(transparent)]
    Found(#[from] FoundError),
    /// The claim algorithm found no placement.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// The join token could not be created.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The contacted member refused the node.
    #[error("the cluster refused to admit this node: {0}")]
    Refused(JoinRefusal),
    /// No member answered.
    #[error(
        "no member answered at {doors}: check that one of them is running and reachable; last error: {last}"
    )]
    NoAnswer {
        /// The addresses that were tried.
        doors: String,
        /// The error of the last attempt.
        last: String,
    },
    /// The cluster state that the member sent could not be installed.
    #[error(transparent)]
    Install(#[from] InstallError),
    /// The join secret could not be stored in the data directory.
    #[error("the join token cannot be saved in the data directory: {0}")]
    Keep(#[from] DurableError),
    /// A blocking task was cancelled because the process is exiting.
    #[error(transparent)]
    Lost(#[from] WorkLost),
}

/// Where other nodes reach this one.
pub(crate) struct Addresses {
    addr: SocketAddr,
    bulk_addr: SocketAddr,
}

impl Addresses {
    pub(crate) fn of(config: &NodeConfig, transport: &Transport, bulk: &Transport) -> Self {
        Self {
            addr: config.advertise.unwrap_or_else(|| transport.local_addr()),
            bulk_addr: config.bulk_advertise.unwrap_or_else(|| bulk.local_addr()),
        }
    }
}

fn candidate(config: &NodeConfig, data: &DataDir, at: &Addresses) -> Candidate {
    Candidate {
        node: data.node(),
        store: data.store(),
        name: config.name.clone(),
        addr: at.addr.to_string(),
        bulk_addr: at.bulk_addr.to_string(),
        capacity: config.capacity,
        zone: config.zone.clone(),
        format_max: FORMAT_READ,
    }
}

/// Returns the initial state of a cluster that this node bootstraps. A single-node cluster is formed at once.
pub(crate) async fn found(
    env: &Env,
    config: &NodeConfig,
    founding: &Founding,
    data: &Arc<DataDir>,
    at: &Addresses,
) -> Result<DecidedState, JoinError> {
    let secret = keep_secret(env, data).await?;
    let founding = forming::Founding {
        name: founding.cluster.clone(),
        founders: founding.founders,
        bits: founding.bits,
        replicas: founding.replicas,
        join_secret: secret.hash(),
    };
    let (lineage, change) = (Lineage(env.random_u128()), ChangeId(env.random_u128()));
    let me = candidate(config, data, at);
    let mut state = forming::found(lineage, change, founding, &me, data.certificate().fingerprint())?;
    state.catalog.clone_from(&config.founding_properties);
    state.catalog.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(state)
}

fn secret_path(data: &DataDir) -> PathBuf {
    data.path().join(JOIN_SECRET)
}

/// Generates and stores the join secret for the initial members. An interrupted bootstrap reuses the stored secret.
async fn keep_secret(env: &Env, data: &Arc<DataDir>) -> Result<JoinSecret, JoinError> {
    let (inner, data) = (env.clone(), data.clone());
    let kept = move || {
        let path = secret_path(&data);
        if let Some((_, secret)) = Durable::<JoinSecret>::open(data.disk(), &path)? {
            return Ok(secret);
        }
        let secret = JoinSecret::draw(&inner);
        Durable::create(data.disk(), &path, &secret)?;
        Ok::<_, DurableError>(secret)
    };
    Ok(env.block(kept).await??)
}

/// Returns the join token for the initial members, or `None` if this node did not bootstrap the cluster or it is
/// formed.
pub(crate) async fn token_of(
    env: &Env,
    data: &Arc<DataDir>,
    state: &DecidedState,
) -> Result<Option<String>, JoinError> {
    let member = state.member(data.node());
    let Some(member) = member.filter(|_| !state.is_formed()) else { return Ok(None) };
    let door = SeedMember { addr: member.addr.clone(), fingerprint: member.fingerprint };
    let data = data.clone();
    let kept = env.block(move || Durable::<JoinSecret>::open(data.disk(), &secret_path(&data))).await??;
    let Some((_, secret)) = kept else { return Ok(None) };
    Ok(Some(JoinToken::new(state.lineage, secret, vec![door])?.to_text()))
}

/// A node that is in no cluster yet.
pub(crate) struct Joiner<'a> {
    pub(crate) env: &'a Env,
    pub(crate) config: &'a NodeConfig,
    pub(crate) data: &'a Arc<DataDir>,
    pub(crate) at: &'a Addresses,
    pub(crate) transport: &'a Transport,
    pub(crate) phase: &'a watch::Sender<StartPhase>,
    pub(crate) format_max: u32,
}

impl Joiner<'_> {
    /// Tries the token's addresses until a member admits this node.
    pub(crate) async fn join(&self, token: &JoinToken) -> Result<Record, JoinError> {
        self.join_within(token, JOIN_ATTEMPTS_MAX).await
    }

    pub(super) async fn join_within(&self, token: &JoinToken, attempts: u32) -> Result<Record, JoinError> {
        let Self { env, config, data, at, transport, phase, format_max } = *self;
        phase.send_replace(StartPhase::Joining { last: None });
        let request =
            JoinRequest::new(token, Candidate { format_max, ..candidate(config, data, at) }).encode();
        let mut last = String::from("no address in the token");
        for _ in 0..attempts {
            for door in token.doors() {
                match knock(door, &request, transport).await {
                    Ok(JoinReply::Admitted(state)) => {
                        let me = Occupant { node: data.node(), store: data.store() };
                        return Ok(forming::install(*state, token, me, data.certificate().fingerprint())?);
                    }
                    Ok(JoinReply::Refused(JoinRefusal::Undecided)) => {
                        last = JoinRefusal::Undecided.to_string()
                    }
                    Ok(JoinReply::Refused(refusal)) => return Err(JoinError::Refused(refusal)),
                    Err(why) => {
                        // Log each distinct error once: attempts are many, and an operator may be watching.
                        if why != last {
                            tracing::warn!(addr = %door.addr, why, "the cluster does not answer; trying again");
                        }
                        last = why;
                    }
                }
            }
            phase.send_replace(StartPhase::Joining { last: Some(last.clone()) });
            env.sleep(JOIN_RETRY).await;
        }
        let doors = token.doors().iter().map(|door| door.addr.as_str()).collect::<Vec<_>>().join(", ");
        Err(JoinError::NoAnswer { doors, last })
    }
}

async fn knock(door: &SeedMember, request: &Bytes, transport: &Transport) -> Result<JoinReply, String> {
    let addr: SocketAddr =
        door.addr.parse().map_err(|_| format!("`{}` is not an IP address and port", door.addr))?;
    let head = crate::node::peers::control::head::<JoinRequest>(JOIN_DEADLINE);
    let outcome = transport.join_request(addr, door.fingerprint, head, &[], request.clone()).await;
    let body = outcome.map_err(|failure| failure.to_string())?;
    let reply = Msg::<JoinReply>::from_bytes(body).map_err(|bad| bad.to_string())?;
    Ok(reply.to_owned())
}

impl Node {
    /// Answers a node that wants to join.
    pub(crate) async fn on_join(self: &Arc<Self>, from: &PeerInfo, body: Bytes) -> Outcome {
        let request = Msg::<JoinRequest>::from_bytes(body)
            .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?
            .to_owned();
        let reply = match self.let_in(from, &request).await {
            Ok(state) => JoinReply::Admitted(Box::new(DecidedState::clone(&state))),
            Err(refusal) => JoinReply::Refused(refusal),
        };
        Ok(reply.encode())
    }

    async fn let_in(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: &JoinRequest,
    ) -> Result<Arc<DecidedState>, JoinRefusal> {
        let state = self.consensus.driver.state();
        let admission = match forming::admit(&state, request, from.fingerprint) {
            Err(JoinRefusal::Taken { what, member }) => {
                return self
                    .let_take_place(from, request, &state)
                    .await
                    .ok_or(JoinRefusal::Taken { what, member });
            }
            admission => admission?,
        };
        if let Admission::Decide(mut deltas) = admission {
            deltas.extend(finalizing::on_admission(&state, &request.candidate));
            let change = ChangeId(self.shared.env.random_u128());
            let deltas = deltas.into_iter().map(AnyDelta::Delta).collect();
            if let Err(error) = self.propose(change, deltas).await {
                tracing::warn!(node = %request.candidate.node, %error, "could not admit a node");
                // Other nodes may have joined first and completed the cluster.
                forming::admit(&self.consensus.driver.state(), request, from.fingerprint)?;
                return Err(JoinRefusal::Undecided);
            }
            tracing::info!(node = %request.candidate.node, name = request.candidate.name, "a node has joined");
        }
        Ok(self.consensus.driver.state())
    }

    /// Lets a member that has lost its data directory rejoin under its name. Refuses while the old process is still up.
    async fn let_take_place(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: &JoinRequest,
        state: &DecidedState,
    ) -> Option<Arc<DecidedState>> {
        let place = forming::place_of(state, request, from.fingerprint)?;
        let env = &self.shared.env;
        let runs =
            |node| node == self.shared.me || self.shared.peers().get(&node).is_some_and(|peer| peer.up);
        let until = env.now() + SEEN_DOWN_WITHIN;
        while runs(place.old) {
            if env.now() >= until {
                return None;
            }
            env.sleep(JOIN_RETRY).await;
        }
        let name = place.member.name.clone();
        let change = ChangeId(self.shared.env.random_u128());
        // Handoffs to the lost store are cancelled, and start again for the new one.
        let given_up = Change::Steps(self.consensus.driver.state().moves_towards(place.old));
        if let Err(error) = self.propose(change, vec![given_up.into(), Change::TakePlace(place).into()]).await
        {
            tracing::warn!(name, %error, "cannot readmit a member that lost its data");
            return None;
        }
        tracing::info!(name, "readmitted a member that lost its data; it rebuilds from the other replicas");
        Some(self.consensus.driver.state())
    }

    /// Proposes the next bootstrap step, if the state is ready for one.
    pub(crate) fn go_on_forming(self: &Arc<Self>, state: &DecidedState) {
        match forming::next_step(state) {
            Ok(Some(Proposal { change, deltas })) if state.is_voter(self.occupant()) => {
                let deltas = deltas.into_iter().map(AnyDelta::Delta).chain(finalizing::on_forming(state));
                self.decide(change, deltas.collect());
            }
            Ok(_) => {}
            Err(error) => self.fail(&format!("cannot assign the partitions: {error}")),
        }
    }

    fn decide(self: &Arc<Self>, change: ChangeId, deltas: Vec<AnyDelta>) {
        let node = self.clone();
        self.shared.env.spawn("form", async move {
            if let Err(error) = node.consensus.driver.change_any(&node, change, deltas).await {
                tracing::warn!(%error, "the cluster is not formed yet");
            }
        });
    }
}
