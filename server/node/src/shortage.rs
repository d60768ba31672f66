//! Recovery from a shortage of disk space or file descriptors.
//!
//! A node that runs short goes out of service, with all acknowledged writes in its write-ahead log. It can be restarted
//! as soon as the shortage is over.

use crate::config::Config;
use rondel_core::node::{Cluster, NodeState};
use std::{fs, time::Duration};

/// The pause between two checks of the resources.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Waits until the node is out of service for a shortage, and that shortage is over. Never returns otherwise.
pub(crate) async fn can_go_on(cluster: &Cluster, config: &Config) {
    let (mut state, env) = (cluster.state(), cluster.env());
    let failed = state.wait_for(|state| matches!(state, NodeState::Failed(_))).await.is_ok();
    if !failed || !cluster.is_out_of_resources() {
        return std::future::pending().await;
    }
    tracing::warn!("the node is out of disk space or file descriptors, and resumes once some are free");
    loop {
        env.sleep_to_tick(LOOK_EVERY).await;

        let disk = env.disk();
        let dir = config.dir.clone();
        let reserve_bytes = config.store_disk_reserve_bytes;
        // Reading the directory tests that a file descriptor is available.
        let is_over = move || {
            disk.free_bytes(&dir).is_ok_and(|free| free > reserve_bytes) && fs::read_dir(&dir).is_ok()
        };
        if env.block(is_over).await == Ok(true) {
            return;
        }
    }
}
