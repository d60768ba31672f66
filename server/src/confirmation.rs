//! Confirms that all members have applied a committed change of the cluster state, before a command reports success.
//!
//! The change stays committed in any case, so an outage never blocks a revocation on the members that can be reached.

use rondel_core::Cluster;
use std::{fmt, time::Duration};

/// The request header with which a change of a bucket's properties asks for confirmation.
pub const CONFIRM_HEADER: &str = "x-rondel-confirm";

/// A member that has just joined or restarted counts as down until a probe succeeds, which must not fail a command.
const FIRST_PROBE_WITHIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What a member that is down means for a change. It may only be cut off, and then serves with its old settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum IfDown {
    /// The old settings do no harm, as before a grant.
    Warn,
    /// The operator relies on the end of the old settings, as after a revocation.
    Fail,
}

impl IfDown {
    /// Returns [`Self::Fail`] for a change that may take something away.
    #[must_use]
    pub fn fail_if(restricts: bool) -> Self {
        if restricts { Self::Fail } else { Self::Warn }
    }
}

/// The change is committed, but these members lack it.
#[derive(Debug)]
#[non_exhaustive]
pub struct UnconfirmedError {
    /// The members that are up.
    pub lagging: Vec<String>,
    /// The members that are down or cut off.
    pub down: Vec<String>,
}

impl UnconfirmedError {
    /// The start of the message, by which a client tells this error from a proxy's timeout.
    pub const PREFIX: &str = "the change is committed";
    /// What the operator can do.
    pub const ADVICE: &str = "you need not repeat the command: they apply the change once they recover (see `rondel doctor`). \
        Until then they may serve without it, so stop them if it is urgent";
}

impl fmt::Display for UnconfirmedError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lagging = (!self.lagging.is_empty())
            .then(|| format!("these members are up and have not applied it: {}", self.lagging.join(", ")));
        let causes = Vec::from_iter(lagging.into_iter().chain(describe_down(&self.down)));
        write!(out, "{}, but {}", Self::PREFIX, causes.join("; "))
    }
}

impl std::error::Error for UnconfirmedError {}

/// Waits until the members that are up have applied all committed changes. Returns a warning if some are down.
///
/// # Errors
/// A member that is up has not applied them in time, or one is down and `if_down` is [`IfDown::Fail`].
pub async fn confirm(cluster: &Cluster, if_down: IfDown) -> Result<Option<String>, UnconfirmedError> {
    let env = cluster.env();
    let deadline = env.now() + FIRST_PROBE_WITHIN;

    loop {
        let spread = cluster.operator().spread_state().await;
        if spread.lagging.is_empty() && (spread.down.is_empty() || if_down == IfDown::Warn) {
            return Ok(describe_down(&spread.down));
        }
        if env.now() >= deadline {
            return Err(UnconfirmedError { lagging: spread.lagging, down: spread.down });
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

fn describe_down(down: &[String]) -> Option<String> {
    let names = down.join(", ");
    (!down.is_empty()).then(|| {
        format!("these members are down or cut off, and apply this only once they reconnect: {names}")
    })
}
