//! Drives [peer discovery](crate::membership::discovery) for a node whose data directory is in no cluster.

use super::joining::{JoinError, Joiner};
use crate::{
    consensus::Record,
    env::Backoff,
    membership::{
        JoinToken,
        discovery::{Discovery, DiscoveryStep, EmptyNode, PeerSurvey},
    },
    node::StartPhase,
    vnode::BoxError,
};
use futures_util::future::BoxFuture;
use std::{collections::BTreeSet, time::Duration};

const SURVEY_PAUSE: Duration = Duration::from_millis(500);
/// Once nothing has changed for this long, surveys slow down. Each one looks up and asks every peer.
const SURVEYS_SLOW_AFTER: Duration = Duration::from_secs(10);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Each token revokes the previous one, so nodes that join together retry at random times.
const JOIN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// How many members a round asks for a token.
const MEMBERS_ASKED_MAX: usize = 3;
/// A waiting node repeats its reasons in the log this often.
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// How a node without a cluster talks to its peers. See [`Builder::discover`](crate::node::Builder::discover).
pub trait PeerDirectory: Send + Sync {
    /// Whether this node may found a cluster if all peers are empty.
    fn may_found(&self) -> bool;

    /// Sets what this node answers to surveys from now on. Before the first call, and after `None`, it must be `Occupied`.
    fn announce(&self, node: Option<EmptyNode>);

    /// Asks every peer, including this node. It must cache no answer, and must list a peer that it can't reach as silent.
    fn survey(&self) -> BoxFuture<'_, PeerSurvey>;

    /// Gets a [new join token](crate::node::Operator::new_join_token) from the peer at an address of a survey.
    fn join_token<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<JoinToken, BoxError>>;
}

impl Joiner<'_> {
    /// Waits until this node has joined its peers' cluster, or returns `None` once it is to found one.
    pub(crate) async fn discover(&self, peers: &dyn PeerDirectory, founders: u16) -> Option<Record> {
        let env = self.env;
        let new_run =
            || Discovery::new(&self.config.name, env.random_u64(), peers.may_found().then_some(founders));
        let mut discovery = new_run();
        let mut backoff = JOIN_BACKOFF;
        let mut logged = BTreeSet::new();
        let mut remind_at = env.now() + REMIND_EVERY;
        let mut waiting = (String::new(), env.now());
        peers.announce(Some(discovery.announcement()));

        loop {
            let mut pause = SURVEY_PAUSE;
            let reason = match discovery.handle_survey(&peers.survey().await) {
                DiscoveryStep::Found => {
                    peers.announce(None);
                    tracing::info!("all peers are empty, so this node founds the cluster");
                    return None;
                }
                DiscoveryStep::Wait(reason) => reason.to_string(),
                DiscoveryStep::Join(members) => match self.join_any(peers, members).await {
                    Ok(record) => return Some(record),
                    Err(error @ AdmissionError::NoToken(_)) => error.to_string(),
                    Err(AdmissionError::Join(error)) => {
                        discovery = new_run();
                        pause = env.rng().between(Duration::ZERO, backoff.next_pause());
                        error.to_string()
                    }
                },
            };
            peers.announce(Some(discovery.announcement()));

            if waiting.0 != reason {
                waiting = (reason.clone(), env.now());
            }
            let unchanged = env.now().saturating_duration_since(waiting.1);
            pause = pause.max((unchanged.saturating_sub(SURVEYS_SLOW_AFTER) / 8).min(SURVEY_PAUSE_MAX));

            if env.now() >= remind_at {
                logged.clear();
                remind_at = env.now() + REMIND_EVERY;
            }
            if logged.insert(reason.clone()) {
                tracing::info!(reason, "waiting for a cluster");
            }
            self.phase.send_replace(StartPhase::Joining { last: Some(reason) });
            env.sleep(pause).await;
        }
    }

    async fn join_any(
        &self,
        peers: &dyn PeerDirectory,
        mut members: Vec<String>,
    ) -> Result<Record, AdmissionError> {
        self.env.rng().shuffle(&mut members);
        let mut refusals = Vec::new();

        for address in members.iter().take(MEMBERS_ASKED_MAX) {
            match peers.join_token(address).await {
                Ok(token) => {
                    // From here on, the node may hold a cluster's state.
                    peers.announce(None);
                    return Ok(self.join_within(&token, 1).await?);
                }
                Err(error) => refusals.push(format!("{address}: {error}")),
            }
        }

        // A wrong password must not flood the members' audit logs.
        self.env.sleep(2 * SURVEY_PAUSE).await;
        refusals.sort();
        Err(AdmissionError::NoToken(refusals))
    }
}

#[derive(Debug, thiserror::Error)]
enum AdmissionError {
    #[error("a peer may have a cluster, but does not admit this node: {}", .0.join("; "))]
    NoToken(Vec<String>),
    #[error(transparent)]
    Join(#[from] JoinError),
}
