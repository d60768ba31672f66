//! Finds the nodes that may lack deletes. A merge keeps the values whose deletes a node has missed.

use crate::{
    admin_client,
    commands::wait::Wait,
    failure::{Kind, failure_of},
    rt,
};
use rondel_admin::api::status::Status;
use std::time::Duration;

/// The node asks all members. Its failure detector would need seconds to notice that it is cut off.
const PATH: &str = "/v1/status?of=all";
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Why a node may lack deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lag {
    /// It is receiving the writes that it has missed.
    CatchingUp,
    /// It is cut off, or members that are down may hold writes for it.
    Blocked,
}

impl Lag {
    fn of(status: &Status) -> Option<Self> {
        let down = status.members.len().saturating_sub(1 + status.others.len());
        let is_cut_off = down > 0 && 2 * down >= status.members.len();
        let is_behind = status.members.iter().any(|member| member.id == status.node.id && member.behind);

        if is_cut_off || (is_behind && down > 0) {
            return Some(Self::Blocked);
        }
        is_behind.then_some(Self::CatchingUp)
    }
}

/// Returns an error for each of the `hosts` that may lack deletes. With `wait`, first waits for those that are catching up.
pub(super) async fn find(
    hosts: &[String],
    mut wait: Option<&mut Wait>,
) -> anyhow::Result<Vec<anyhow::Error>> {
    let mut errors = Vec::new();
    for host in hosts {
        while let Some((name, lag)) = lag_of(host).await {
            let Some(wait) = wait.as_deref_mut().filter(|_| lag == Lag::CatchingUp) else {
                errors.push(failure_of(
                    Kind::Unavailable,
                    format!("deleted values may remain on {name}, which may not have received all deletes"),
                    "run the command again once `rondel status` shows that all members are up and have caught up",
                ));
                break;
            };

            let awaited = format!("{name} to receive the deletes that it has missed");
            wait.note_if_long(&awaited);
            wait.check_timeout(&awaited)?;
            rt::sleep(POLL_EVERY).await;
        }
    }
    Ok(errors)
}

/// Returns the name and the lag of a node that has one. The merge itself reports a node that does not answer.
async fn lag_of(host: &str) -> Option<(String, Lag)> {
    let answer = admin_client::get(host, PATH).await.ok()?;
    let status: Status = admin_client::decode(&answer, host, PATH).ok()?;
    let lag = Lag::of(&status)?;
    Some((status.node.name, lag))
}
