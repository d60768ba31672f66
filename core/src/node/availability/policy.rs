//! The operator's settings for automatic replacement, which are a property set of the cluster state.

use crate::{
    consensus::{DecidedState, FORMAT_OF_FORMERS, ObservedSet, PropertySet},
    node::{ChangeError, Cluster, Operator},
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, wire};
use std::time::Duration;

const SERVICE: &str = "rondel-replacement";
const NAME: &str = "policy";
/// A shorter delay would remove nodes that merely restart.
const DELAY_MIN: Duration = Duration::from_secs(30);

/// When the cluster removes a member that is down, and rebuilds its replicas on the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplacementPolicy {
    /// How long a member must have been down. `None`, the default, turns automatic replacement off.
    pub after: Option<Duration>,
    /// Whether an operator has declared maintenance, during which no member is removed.
    pub is_maintenance: bool,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, Default, PartialEq, Eq)]
pub(in crate::node) struct StoredPolicy {
    pub(in crate::node) after_s: Option<u64>,
    pub(in crate::node) is_maintenance: bool,
    /// Differs after each change, so that a removal from before a maintenance can't be committed after it.
    pub(in crate::node) nonce: u64,
}

impl StoredPolicy {
    pub(in crate::node) fn of(state: &DecidedState) -> Self {
        Self::decode(state.properties(&full_name()))
    }

    pub(in crate::node) fn seen_in(state: &DecidedState) -> ObservedSet {
        ObservedSet { name: full_name(), hash: state.properties(&full_name()).map(PropertySet::hash) }
    }

    pub(in crate::node) fn active_delay(self) -> Option<Duration> {
        self.after_s.filter(|_| !self.is_maintenance).map(Duration::from_secs)
    }

    pub(in crate::node) fn to_set(self) -> PropertySet {
        PropertySet { name: full_name(), ..PropertySet::new(1, self.encode().into()) }
    }

    fn decode(set: Option<&PropertySet>) -> Self {
        let stored =
            set.and_then(|set| Msg::<Self>::from_bytes(Bytes::copy_from_slice(&set.properties)).ok());
        stored.map(|stored| stored.to_owned()).unwrap_or_default()
    }
}

impl Operator<'_> {
    /// Returns the policy for automatic replacement, as this node knows it.
    #[must_use]
    pub fn replacement_policy(self) -> ReplacementPolicy {
        let stored = self.cluster().stored_policy();
        ReplacementPolicy {
            after: stored.after_s.map(Duration::from_secs),
            is_maintenance: stored.is_maintenance,
        }
    }

    /// Lets the cluster remove a member that has been down for `after`, if no data is given up. `None` turns that off.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` also for less than 30 s.
    pub async fn replace_members_after(self, after: Option<Duration>) -> Result<(), ChangeError> {
        if after.is_some_and(|after| after < DELAY_MIN) {
            return Err(ChangeError::Refused(
                "a member must be down for at least 30 s before it is replaced".into(),
            ));
        }
        // With an earlier format, a removed node that returns can't hand off the writes that only it has.
        if after.is_some() {
            self.require_format(FORMAT_OF_FORMERS).await?;
        }
        self.change_policy(&|policy| policy.after_s = after.map(|after| after.as_secs())).await
    }

    /// Begins or ends maintenance. Once it has begun, no member is removed automatically. Its end restarts the delay.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn set_maintenance(self, is_maintenance: bool) -> Result<(), ChangeError> {
        self.change_policy(&|policy| policy.is_maintenance = is_maintenance).await
    }

    async fn change_policy(self, change: &(dyn Fn(&mut StoredPolicy) + Sync)) -> Result<(), ChangeError> {
        let nonce = self.0.shared.env.random_u64();
        let changed = |held: Option<&PropertySet>| {
            let before = StoredPolicy::decode(held);
            let mut policy = before;
            change(&mut policy);
            if policy != before {
                policy.nonce = nonce;
            }
            Ok((policy.after_s.is_some() || policy.is_maintenance).then(|| policy.to_set()))
        };
        self.cluster().properties_of(SERVICE).change(NAME, changed).await
    }
}

impl Cluster {
    pub(in crate::node) fn stored_policy(&self) -> StoredPolicy {
        StoredPolicy::decode(self.properties_of(SERVICE).current().get(NAME))
    }
}

fn full_name() -> String {
    format!("{SERVICE}/{NAME}")
}
