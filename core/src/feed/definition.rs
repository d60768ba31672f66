//! A feed's definition and state, as applications see them.

use super::FeedError;
use crate::{
    consensus::{FeedPhase, FeedRecord},
    dispatch::Shared,
};
use rondel_proto::id::Lineage;
use std::time::Duration;

/// How long a change may stay unacknowledged by default.
pub const RETENTION_DEFAULT: Duration = Duration::from_hours(3 * 24);
const NAME_BYTES_MAX: usize = 64;
/// The bound on prefix, owner and metadata together. It leaves half of the catalog to other settings.
const DEFINITION_BYTES_MAX: usize = 2_048;

/// The keys that a feed covers, and how long it waits for its consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedDefinition {
    /// The name of a durable service, table or register type.
    pub service: String,
    /// The feed covers the keys that start with these bytes. Default: all keys.
    pub prefix: Vec<u8>,
    /// Whether existing keys are delivered. By default they are.
    pub start: Start,
    /// The feed expires once a change has been unacknowledged for this long, in whole seconds. Default: 3 days.
    pub retention: Duration,
    /// The user who may read the feed. Core only stores it.
    pub owner: String,
    /// Further settings of the application. Core only stores them.
    pub metadata: Vec<u8>,
}

/// Where a new feed starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::exhaustive_enums, reason = "a feed keeps no history, so it has no other place to start")]
pub enum Start {
    /// The feed delivers every existing key, and then their changes.
    #[default]
    Beginning,
    /// The feed delivers the writes that begin after its creation has returned.
    Now,
}

/// The stage of a feed's life.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedState {
    /// The feed starts [now](Start::Now), and not every member has recorded it yet.
    Creating,
    /// The feed delivers changes.
    Active,
    /// The feed may have missed changes, and delivers no more. It stays until it is deleted.
    Expired {
        /// What made it expire.
        reason: String,
    },
}

impl FeedDefinition {
    /// Returns the default definition for a service.
    #[must_use]
    pub fn new(service: &str) -> Self {
        Self {
            service: service.to_owned(),
            prefix: Vec::new(),
            start: Start::default(),
            retention: RETENTION_DEFAULT,
            owner: String::new(),
            metadata: Vec::new(),
        }
    }

    pub(super) fn of(record: &FeedRecord) -> Self {
        Self {
            service: record.service.clone(),
            prefix: record.prefix.clone(),
            start: if record.starts_now { Start::Now } else { Start::Beginning },
            retention: Duration::from_secs(record.retention_s),
            owner: record.owner.clone(),
            metadata: record.metadata.clone(),
        }
    }

    /// Returns the definition as the cluster state keeps it.
    pub(super) fn rounded(&self) -> Self {
        Self { retention: Duration::from_secs(self.retention.as_secs()), ..self.clone() }
    }

    /// Validates the definition, and returns its record with a new id.
    pub(super) fn to_record(
        &self,
        shared: &Shared,
        name: &str,
        lineage: Lineage,
        phase: FeedPhase,
    ) -> Result<FeedRecord, FeedError> {
        check_name(name)?;
        if self.retention.as_secs() == 0 {
            return Err(FeedError::Invalid("a feed's retention is at least one second".into()));
        }
        if self.prefix.len() + self.owner.len() + self.metadata.len() > DEFINITION_BYTES_MAX {
            let why =
                format!("a feed's definition, with its prefix, has at most {DEFINITION_BYTES_MAX} bytes");
            return Err(FeedError::Invalid(why));
        }

        let mut services = shared.master.services.iter();
        let Some(service) = services.find(|service| service.name == self.service && service.is_durable())
        else {
            return Err(FeedError::Invalid(format!("this node has no durable service `{}`", self.service)));
        };

        Ok(FeedRecord {
            name: name.to_owned(),
            id: shared.env.random_u64(),
            lineage,
            service: self.service.clone(),
            code: service.code,
            prefix: self.prefix.clone(),
            starts_now: self.start == Start::Now,
            retention_s: self.retention.as_secs(),
            owner: self.owner.clone(),
            metadata: self.metadata.clone(),
            phase,
        })
    }
}

pub(super) fn check_name(name: &str) -> Result<(), FeedError> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_valid {
        return Ok(());
    }

    Err(FeedError::Invalid(format!(
        "a feed's name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, dots, hyphens and underscores, and starts \
         with a letter or digit"
    )))
}
