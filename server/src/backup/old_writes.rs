//! Incremental backups during a restore, which writes objects with old timestamps.
//!
//! An incremental backup selects objects by their timestamps, so it would miss those. Before a restore writes one, the
//! cluster commits a time until which such writes may happen. A backup whose base is not newer than that is a full one.

use rondel_core::{
    Cluster,
    consensus::PropertySet,
    env::Env,
    node::{ChangeError, Properties},
    request::{DEADLINE_MAX, RequestError},
};
use std::sync::Arc;
use tokio::sync::Mutex;

const SERVICE: &str = "backup";
/// The set that holds the time, as decimal milliseconds since 1970.
const SET: &str = "restoring-until";
/// A row's read and its write each end within the longest deadline.
const ROW_MS: u64 = 2 * DEADLINE_MAX.as_secs() * 1000;
/// How far ahead the time is set, so that a long restore needs consensus only every few minutes.
const LEASE_MS: u64 = 2 * ROW_MS;

/// The committed time until which a restore may write with old timestamps.
#[derive(Clone)]
pub(super) struct OldWrites {
    env: Env,
    properties: Properties,
    /// Makes the concurrent rows of one request share a proposal.
    proposing: Arc<Mutex<()>>,
}

impl OldWrites {
    pub(super) fn of(cluster: &Cluster) -> Self {
        Self {
            env: cluster.env().clone(),
            properties: cluster.properties_of(SERVICE),
            proposing: Arc::default(),
        }
    }

    /// Returns once the committed time covers a row that is restored now.
    pub(super) async fn announce(&self) -> Result<(), RequestError> {
        let _proposing = self.proposing.lock().await;
        let now_ms = self.env.unix_ms();
        if self.may_have_come_since(now_ms + ROW_MS) {
            return Ok(());
        }
        let extended = |held: Option<&PropertySet>| {
            let until_ms = held.map_or(0, until_ms).max(now_ms + LEASE_MS);
            Ok::<_, ChangeError>(Some(PropertySet::new(1, until_ms.to_string().into_bytes())))
        };
        let decided = self.properties.change(SET, extended).await;
        decided.map_err(|error| RequestError::NotServing(format!("the restore cannot be recorded: {error}")))
    }

    pub(super) fn may_have_come_since(&self, since_ms: u64) -> bool {
        self.properties.current().get(SET).is_some_and(|set| until_ms(set) >= since_ms)
    }
}

fn until_ms(set: &PropertySet) -> u64 {
    // An unreadable time makes every backup a full one, which is safe.
    str::from_utf8(&set.properties).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}
