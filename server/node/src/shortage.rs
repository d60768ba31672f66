//! Recovery from a shortage of disk space or file descriptors.
//!
//! A node that runs short withdraws from service, with all acknowledged writes in its log. It can be restarted as soon as
//! the shortage is over.

use crate::config::Config;
use rondel_core::node::{Cluster, NodeState};
use std::{fs, time::Duration};

/// How often it is looked whether what was lacking is there.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Waits until a node that has run short can go on; for ever with any other node.
pub(crate) async fn can_go_on(cluster: &Cluster, config: &Config) {
    let (mut state, env) = (cluster.state(), cluster.env());
    let failed = state.wait_for(|state| matches!(state, NodeState::Failed(_))).await.is_ok();
    if !failed || !cluster.has_run_short() {
        return std::future::pending().await;
    }
    tracing::warn!("the node is out of disk space or file descriptors, and resumes once some are free");
    loop {
        env.sleep(LOOK_EVERY).await;
        let free = env.disk().free_bytes(&config.dir);
        // Reading the folder opens a file.
        if free.is_ok_and(|free| free > config.store_disk_reserve_bytes) && fs::read_dir(&config.dir).is_ok()
        {
            return;
        }
    }
}
