//! A bucket's settings for encryption, object lock, notifications and replication.

use crate::{Bucket, DefaultRetention, Error, Store, Version, Versioning};
use rondel_core::wire;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Each webhook of a bucket has its own queue in every changed head.
const WEBHOOKS_MAX: usize = 7;

/// The settings that this crate keeps among a bucket's [documents](Bucket::documents).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Settings {
    /// Whether all new objects are encrypted.
    pub encrypts: bool,
    /// Whether versions can be locked. It can't be turned off.
    pub has_object_lock: bool,
    /// The retention of new versions whose requests name none.
    pub default_retention: Option<DefaultRetention>,
    /// The rules that send events to webhooks.
    pub notifications: Vec<NotificationRule>,
    /// Where new versions are replicated to.
    pub replication: Option<Replication>,
    /// Since when the destination learns of deletes by version id, in Unix milliseconds: see [`Store::set_mirror_deletes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirrors_deletes_since_ms: Option<u64>,
    /// The number of times that the bucket has changed or given up its destination. The store maintains it.
    #[serde(skip_serializing_if = "is_zero")]
    pub destination_epoch: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Selects the events that a webhook gets. It gets each event once, under the first rule that matches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NotificationRule {
    /// The rule's name.
    pub id: String,
    /// The webhook's name.
    pub target: String,
    /// Patterns for [`EventKind::matches`](crate::EventKind::matches).
    pub events: Vec<String>,
    /// Keys must start with this.
    pub prefix: String,
    /// Keys must end with this.
    pub suffix: String,
}

/// The destination of a bucket's replication, and the versions that it gets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Replication {
    /// The name of the remote cluster.
    pub target: String,
    /// The name of the bucket in the remote cluster.
    pub bucket: String,
    /// The enabled rules. The first that matches a version decides.
    pub rules: Vec<ReplicationRule>,
    /// The disabled rules. They queue nothing, but what they have queued waits for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disabled_rules: Vec<ReplicationRule>,
}

/// Selects versions for replication.
#[wire(released = none)]
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicationRule {
    /// The rule's name.
    pub id: String,
    /// Keys must start with this.
    pub prefix: String,
    /// Objects must have all of these tags.
    pub tags: Vec<(String, String)>,
    /// Whether delete markers are replicated. A marker has no tags.
    pub replicates_delete_markers: bool,
}

impl Replication {
    /// Whether a pending version must wait, because the rule that has queued it is disabled now.
    pub(crate) fn holds_back(&self, key: &str, version: &Version) -> bool {
        // A resync queues all versions of a key, also those that only a disabled rule selects.
        let may_be_bystander =
            !version.extension.is_replicated && self.rules.iter().any(|rule| key.starts_with(&rule.prefix));
        !may_be_bystander
            && !replicates(&self.rules, key, version)
            && replicates(&self.disabled_rules, key, version)
    }
}

/// Whether replication rules select the delete markers of a key, and so all its versions.
pub(crate) fn replicates_markers(rules: &[ReplicationRule], key: &str) -> bool {
    let deciding = rules.iter().find(|rule| key.starts_with(&rule.prefix) && rule.tags.is_empty());
    deciding.is_some_and(|rule| rule.replicates_delete_markers)
}

/// Whether replication rules select a version. Each cluster expires its own objects, so none selects an expiry's marker.
pub(crate) fn replicates(rules: &[ReplicationRule], key: &str, version: &Version) -> bool {
    if version.is_expiry_marker() {
        return false;
    }

    let tags = version.object.as_ref().map_or(&[][..], |object| &object.attributes.tags);
    let matches = |rule: &&ReplicationRule| {
        key.starts_with(&rule.prefix) && rule.tags.iter().all(|tag| tags.contains(tag))
    };
    rules.iter().find(matches).is_some_and(|rule| version.object.is_some() || rule.replicates_delete_markers)
}

impl Settings {
    /// The name of the document that has the settings as JSON. A bucket with the default settings has no such document.
    pub const DOCUMENT: &str = "settings";

    /// Returns the settings in a bucket's documents.
    #[must_use]
    pub fn of(documents: &BTreeMap<String, String>) -> Self {
        // A bucket is stored only if its settings parse.
        Self::parse(documents).unwrap_or_default()
    }

    /// Writes the settings into a bucket's documents.
    pub fn store(&self, documents: &mut BTreeMap<String, String>) {
        if *self == Self::default() {
            documents.remove(Self::DOCUMENT);
        } else {
            documents.insert(Self::DOCUMENT.to_owned(), serde_json::json!(self).to_string());
        }
    }

    /// Whether the destination gets the current record of a key.
    pub(crate) fn mirrors_deletes_of(&self, key: &str) -> bool {
        self.mirrors_deletes_since_ms.is_some()
            && self.replication.as_ref().is_some_and(|to| replicates_markers(&to.rules, key))
    }

    /// Returns the least epoch that the settings `after` these may have.
    pub(crate) fn next_destination_epoch(&self, after: &Self) -> u64 {
        let destination = |settings: &Self| settings.replication.clone().map(|to| (to.target, to.bucket));
        let is_given_up = self.replication.is_some() && destination(self) != destination(after);
        self.destination_epoch.saturating_add(is_given_up.into())
    }

    pub(crate) fn needs_versioning(&self) -> bool {
        self.has_object_lock || self.replication.is_some()
    }

    pub(crate) fn webhooks(&self) -> BTreeSet<&str> {
        self.notifications.iter().map(|rule| rule.target.as_str()).collect()
    }

    fn parse(documents: &BTreeMap<String, String>) -> Result<Self, Error> {
        let Some(json) = documents.get(Self::DOCUMENT) else { return Ok(Self::default()) };
        serde_json::from_str(json)
            .map_err(|error| Error::Invalid(format!("the bucket's settings are malformed: {error}")))
    }

    fn check(&self, before: &Self, versioning: Versioning) -> Result<(), Error> {
        let problem = if before.has_object_lock && !self.has_object_lock {
            "object lock can't be turned off"
        } else if self.needs_versioning() && versioning != Versioning::Enabled {
            "a bucket with object lock or replication must have versioning enabled"
        } else if self.default_retention.is_some() && !self.has_object_lock {
            "a default retention needs object lock"
        } else if self.webhooks().iter().any(|name| name.is_empty() || name.contains('\0')) {
            "a notification rule names no webhook"
        } else if self.webhooks().len() > WEBHOOKS_MAX {
            &format!("a bucket can notify at most {WEBHOOKS_MAX} webhooks")
        } else {
            return Ok(());
        };
        Err(Error::Invalid(problem.to_owned()))
    }
}

impl Bucket {
    /// Returns the bucket's settings.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings::of(&self.documents)
    }

    /// Changes the bucket's settings. Call it within [`Store::update_bucket`].
    pub fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        let mut settings = self.settings();
        change(&mut settings);
        settings.store(&mut self.documents);
    }
}

impl Store {
    /// Sets whether a bucket's destination learns of deletes by version id, for the rules that replicate delete markers. The
    /// two buckets then agree on what is current. The destination keeps the deleted objects, but sets them aside.
    ///
    /// # Errors
    /// As [`Store::update_bucket`]. [`Error::Invalid`] if a member runs an earlier release.
    pub async fn set_mirror_deletes(&self, bucket: &Bucket, is_on: bool) -> Result<(), Error> {
        let now_ms = self.env().unix_ms();
        let change = |settings: &mut Settings| {
            settings.mirrors_deletes_since_ms =
                is_on.then(|| settings.mirrors_deletes_since_ms.unwrap_or(now_ms));
        };
        self.update_bucket(bucket, |bucket| bucket.change_settings(change)).await
    }

    /// Validates the settings of a bucket that is about to be stored, and prepares the cluster for them.
    #[rondel_core::proto::boxed]
    pub(crate) async fn admit_settings(&self, before: &Settings, bucket: &Bucket) -> Result<(), Error> {
        let settings = Settings::parse(&bucket.documents)?;
        settings.check(before, bucket.versioning)?;
        if settings == *before {
            return Ok(());
        }

        if settings.encrypts && !before.encrypts {
            self.prepare_encryption().await?;
        }
        if settings.mirrors_deletes_since_ms.is_some() {
            self.require_records().await?;
        } else if (&settings.replication, &settings.notifications)
            != (&before.replication, &before.notifications)
        {
            self.prefer_records().await;
        }
        self.exclude_earlier_releases().await
    }
}
