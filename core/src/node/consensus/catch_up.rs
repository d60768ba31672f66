//! Brings a node's cluster state up to date, before the node gives an answer that a stale state would falsify.

use super::driver::{CHANGE_MAX, given_up};
use crate::node::{ChangeError, Cluster, Node};
use rondel_proto::boxed;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Mutex, mpsc};

/// The pause after a round of pulls that has not reached a majority.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The start of the last round of pulls, and whether it reached a majority. Concurrent callers share the next round.
#[derive(Default)]
pub(in crate::node) struct LastCatchUp(Mutex<Option<(Instant, bool)>>);

impl Cluster {
    /// Learns the entries that a majority of the voters know to be committed. Returns whether a majority has answered.
    pub(crate) async fn catch_up(&self) -> bool {
        self.refresh_state(Duration::ZERO).await
    }

    /// See [`Node::confirm_state`].
    pub(crate) async fn confirm_state(&self) -> Result<(), ChangeError> {
        self.0.confirm_state().await
    }

    /// Learns the cluster state, including its [properties](Self::properties), that a majority of the voters knew at most
    /// `age_max` before this call. Returns whether a majority has answered. Concurrent calls share their messages.
    ///
    /// After a partition, a node can read new data before it learns of new properties. Call this between reading data and
    /// acting on it, if outdated properties would do harm.
    #[boxed]
    pub async fn refresh_state(&self, age_max: Duration) -> bool {
        let called = self.env().now();
        let mut last = self.0.consensus.last_catch_up.0.lock().await;
        if let Some((started, has_majority)) = *last
            && (started > called || has_majority && called.duration_since(started) < age_max)
        {
            return has_majority;
        }

        let started = self.env().now();
        let has_majority = self.0.pull_from_voters().await;
        *last = Some((started, has_majority));
        has_majority
    }
}

impl Node {
    /// Learns every change that was acknowledged before this call. It waits for a majority as long as a proposal does.
    #[boxed]
    pub(crate) async fn confirm_state(self: &Arc<Self>) -> Result<(), ChangeError> {
        let env = &self.shared.env;
        let began = env.now();
        while !Cluster(self.clone()).catch_up().await {
            let waited = env.now() - began;
            let shortage = self.lasting_voter_shortage(waited).await;
            if waited >= CHANGE_MAX || shortage.is_some() {
                return Err(given_up(shortage, true));
            }
            env.sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn pull_from_voters(self: &Arc<Self>) -> bool {
        let state = self.consensus.driver.state();
        let (sender, mut answers) = mpsc::unbounded_channel();
        for voter in state.voters.iter().map(|voter| voter.node) {
            let node = self.clone();
            let sender = sender.clone();
            // The pulls from slow voters go on after a majority has answered.
            self.shared.env.spawn("state pull", async move {
                if voter == node.shared.me || node.consensus.driver.pull(&node, voter).await {
                    let _ = sender.send(());
                }
            });
        }
        drop(sender);

        let mut answered = 0;
        while !state.is_majority(answered) && answers.recv().await.is_some() {
            answered += 1;
        }
        state.is_majority(answered)
    }
}
