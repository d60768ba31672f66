//! Peer discovery over the admin listeners in `cluster.peers`. Core makes the decisions.

use crate::config::Config;
use futures_util::future::{BoxFuture, join_all};
use rondel_admin::{
    api::{cluster::Token, peers::PeerState},
    client::AdminClient,
};
use rondel_core::{
    env::Env,
    membership::{
        JoinToken,
        discovery::{EmptyNode, PeerAnswer, PeerSurvey},
    },
    node::{Host, HostPort, PeerDirectory},
    vnode::BoxError,
};
use std::{
    collections::BTreeSet,
    error::Error,
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::sync::watch;

const STATE_PATH: &str = "/peer";
const STATE_TIMEOUT: Duration = Duration::from_secs(3);
const TOKEN_PATH: &str = "/v1/cluster/token";
const LOGIN_ADVICE: &str = "to join, the node needs RONDEL_USER, RONDEL_PASSWORD_FILE and RONDEL_CA for a user with \
    `rondel.administer` (in the Helm chart: login.secretName)";

/// Returns the client with which a node requests its join token. It is called for each attempt, so it may read files anew.
pub type JoinLogin = fn() -> Result<AdminClient, BoxError>;

pub(crate) struct AdminPeers {
    env: Env,
    name: String,
    peers: Vec<HostPort>,
    own_ip: IpAddr,
    may_found: bool,
    state: watch::Sender<PeerState>,
    login: JoinLogin,
}

impl AdminPeers {
    pub(crate) fn new(env: &Env, config: &Config, state: watch::Sender<PeerState>, login: JoinLogin) -> Self {
        Self {
            env: env.clone(),
            name: config.name.clone(),
            peers: config.peers.clone(),
            own_ip: config.advertise.ip().unwrap_or(config.cluster.ip()),
            may_found: config.founders_said,
            state,
            login,
        }
    }

    /// Asks each address of a peer.
    async fn ask_host(&self, peer: &HostPort) -> Vec<(String, PeerAnswer)> {
        let mut ips = match peer.host().lookup(&self.env).await {
            Ok(ips) => ips,
            Err(error) => return vec![(peer.to_string(), PeerAnswer::Silent(error.to_string()))],
        };
        // A host with addresses of both families need not listen on both.
        let is_own_family = |ip: &IpAddr| ip.is_ipv4() == self.own_ip.is_ipv4();
        if ips.iter().any(is_own_family) {
            ips.retain(is_own_family);
        }

        let is_single = ips.len() == 1;
        let questions = ips.into_iter().map(|ip| async move {
            // Debian's /etc/hosts gives the machine's own name a loopback address, at which the node may not listen.
            let is_own_name = ip.is_loopback() && peer.host().ip().is_none() && !self.own_ip.is_loopback();
            let address =
                SocketAddr::new(if is_own_name { self.own_ip } else { ip }, peer.port()).to_string();
            let answer = ask_address(&address).await;
            // A token request verifies the peer's certificate, which may have only its name.
            (if is_single { peer.to_string() } else { address }, answer)
        });
        join_all(questions).await
    }
}

impl PeerDirectory for AdminPeers {
    fn may_found(&self) -> bool {
        self.may_found
    }

    fn announce(&self, node: Option<EmptyNode>) {
        self.state.send_replace(node.map_or(PeerState::Occupied, PeerState::Empty));
    }

    fn survey(&self) -> BoxFuture<'_, PeerSurvey> {
        let hosts = self.peers.iter().map(short_name).collect::<BTreeSet<_>>().len();
        let answers = join_all(self.peers.iter().map(|peer| self.ask_host(peer)));
        Box::pin(async move { PeerSurvey { hosts, answers: answers.await.into_iter().flatten().collect() } })
    }

    fn join_token<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<JoinToken, BoxError>> {
        Box::pin(async move {
            let client = (self.login)()?;
            let answer = client
                .post(address, TOKEN_PATH, &serde_json::json!({ "name": self.name }))
                .await
                .map_err(|error| causes(&error))?;
            if answer.status.is_success() {
                return Ok(answer.json::<Token>(address, TOKEN_PATH)?.token.parse()?);
            }

            let refusal = answer.refusal().unwrap_or_else(|| answer.status.to_string());
            let needs_login = matches!(answer.status.as_u16(), 401 | 403 | 426);
            Err(if needs_login { format!("{refusal}; {LOGIN_ADVICE}") } else { refusal }.into())
        })
    }
}

/// The question needs no login and no TLS, since a node without a cluster has no certificate that others trust.
async fn ask_address(address: &str) -> PeerAnswer {
    match AdminClient::default().with_timeout(STATE_TIMEOUT).get(address, STATE_PATH).await {
        Err(error) => PeerAnswer::Silent(causes(&error)),
        Ok(answer) => match answer.json(address, STATE_PATH) {
            Ok(PeerState::Empty(node)) => PeerAnswer::Empty(node),
            // An earlier release lacks the route.
            _ => PeerAnswer::Occupied,
        },
    }
}

/// Identifies a host, which the list may have both with and without its domain.
fn short_name(peer: &HostPort) -> (String, u16) {
    let host = match peer.host() {
        Host::Name(name) => name.split('.').next().unwrap_or(name).to_ascii_lowercase(),
        other => other.to_string(),
    };
    (host, peer.port())
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
