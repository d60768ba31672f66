//! Asks the cluster what it would do with the steps of a plan.

use super::{
    apply::{BATCH_BYTES, BATCH_STEPS},
    saved::Step,
};
use crate::{Cluster, ClusterError};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_admin::api::backup::Rewound;
use rondel_server::backup::Frame;

const CHECK_PATH: &str = "/v1/backup/rewind-check?at_ms=0&may_publish=true";

/// What the cluster says of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StepCheck {
    Due,
    Reached,
    Changed,
    Refused(String),
    /// The node can't tell, for this reason.
    Unknown(String),
}

/// Returns the check of each step.
pub(super) async fn check_steps(
    cluster: &Cluster<'_>,
    steps: &[Step],
) -> Result<Vec<StepCheck>, ClusterError> {
    let mut checks = Vec::with_capacity(steps.len());
    while checks.len() < steps.len() {
        let mut body = BytesMut::new();
        let mut count = 0;
        for step in steps[checks.len()..].iter().take(BATCH_STEPS) {
            step.iter().for_each(|row| Frame::Row(row.clone()).put(&mut body));
            count += 1;
            if body.len() >= BATCH_BYTES {
                break;
            }
        }

        let mut rewound: Rewound = match cluster.get_with_bytes(CHECK_PATH, body.freeze()).await {
            Err(ClusterError::Refused { address, status: StatusCode::NOT_FOUND, .. }) => {
                checks.resize(steps.len(), StepCheck::Unknown(format!("{address} runs an earlier release")));
                break;
            }
            answer => answer?,
        };
        checks.extend((0..count).map(|index| take_check(&mut rewound, index)));
    }
    Ok(checks)
}

fn take_check(rewound: &mut Rewound, index: usize) -> StepCheck {
    if let Some(why) = rewound.refused.remove(&index) {
        StepCheck::Refused(why)
    } else if let Some(why) = rewound.left.remove(&index) {
        StepCheck::Unknown(why)
    } else if rewound.conflicts.contains(&index) {
        StepCheck::Changed
    } else if rewound.reached.contains(&index) {
        StepCheck::Reached
    } else {
        StepCheck::Due
    }
}
