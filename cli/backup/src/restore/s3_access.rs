//! Keeps a restore from widening access to S3 data.
//!
//! Restored data gets only the access that both the chosen backup and the newest known state give. Deleting a bucket revokes its
//! grants. So a bucket or object that was deleted after the backup comes back unshared too, since nothing shows whether its owner
//! had withdrawn access before the deletion.
//!
//! A restored policy therefore has the allows that both states share, and the denials of either. An object that was
//! deleted or made private gets a private ACL, and tags that the policy tests take their latest values.

use super::{
    Restore, RestoreOptions, RestoreReport,
    credentials::CredentialHistory,
    later::LaterBackup,
    later_versions::{AccessTable, AccessTableBuilder},
    owners::OwnedResource,
    receipts::RestoreReceipts,
    s3::selected,
};
use crate::directory::{Directory, DirectoryError, Entry};
use rondel_server::backup::s3::{BucketRecord, TestedTags, VersionAccess, VersionRecord};
use std::collections::BTreeMap;

/// Decides who may read the buckets and versions that a restore writes.
pub(super) struct AccessReview<'a> {
    options: &'a RestoreOptions,
    is_in_place: bool,
    credentials: CredentialHistory,
    /// Newest first.
    later: Vec<LaterCatalog>,
    pub(super) receipts: RestoreReceipts,
    /// The number of versions of which something is held back, by the name of their bucket.
    held_back: BTreeMap<(String, HeldBackPart), u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HeldBackPart {
    Acl,
    Tags,
    Data,
}

/// What a later backup says about the selected buckets.
struct LaterCatalog {
    /// By their identities.
    buckets: BTreeMap<String, BucketRecord>,
    versions: AccessTable,
    receipts: RestoreReceipts,
    is_of_source: bool,
}

/// A bucket of the backup after its review.
pub(super) struct ReviewedBucket {
    pub(super) record: BucketRecord,
    /// The tags that the bucket's policy tests after the restore.
    pub(super) tested_tags: TestedTags,
    /// Whether the cluster's bucket may publish objects that were private in the backup.
    would_publish: bool,
    /// The messages for the operator, if the restore creates the bucket.
    held_back: Vec<String>,
    warning: Option<String>,
}

impl<'a> AccessReview<'a> {
    /// Reads the catalogs of the later backups.
    pub(super) fn new(restore: &Restore<'a>) -> Result<Self, DirectoryError> {
        let read = |backup| LaterCatalog::read(restore.directory, restore.options, backup);
        Ok(Self {
            options: restore.options,
            is_in_place: restore.is_in_place,
            credentials: restore.credential_history(),
            later: restore.later.iter().map(read).collect::<Result<_, _>>()?,
            receipts: RestoreReceipts::of(&restore.current.sets),
            held_back: BTreeMap::new(),
        })
    }

    /// Reviews a bucket of the backup. `present` is the cluster's bucket of that name.
    pub(super) fn review_bucket(
        &mut self,
        record: BucketRecord,
        present: Option<&BucketRecord>,
        report: &mut RestoreReport,
    ) -> ReviewedBucket {
        let kept = present.filter(|_| !self.options.revive_access);
        let would_publish =
            !self.options.publish && kept.is_some_and(|kept| kept.publishes_more_than(&record));
        let mut bucket = ReviewedBucket {
            record,
            tested_tags: TestedTags::default(),
            would_publish,
            held_back: Vec::new(),
            warning: None,
        };

        self.follow_later_backup(&mut bucket);
        self.review_owner(&mut bucket);
        self.review_sharing(&mut bucket, present);
        self.review_rules(&mut bucket.record, present, report);

        bucket.tested_tags = kept.unwrap_or(&bucket.record).tested_tags();
        bucket
    }

    /// Removes the access that a version has lost since the backup. `present` is the cluster's object with that version id.
    pub(super) fn review_version(
        &mut self,
        bucket: &ReviewedBucket,
        version: &mut VersionRecord,
        present: Option<&VersionAccess>,
    ) -> Result<(), DirectoryError> {
        let Some(own) = version.access(&bucket.tested_tags) else { return Ok(()) };
        let identity = bucket.record.identity();
        self.record(&identity);
        if self.options.revive_access {
            return Ok(());
        }

        let is_deleted = self.held_until_ms(&identity).is_some_and(|until_ms| own.modified_ms <= until_ms);
        let later = match self.newest_catalog(&identity) {
            Some(catalog) => catalog.versions.get(&identity, version)?,
            None => Some(own),
        };
        let newest = present.or(later.as_ref().filter(|_| !is_deleted));

        let changes = [
            (HeldBackPart::Acl, version.narrow_acl(newest)),
            (HeldBackPart::Tags, version.narrow_tags(newest, &bucket.tested_tags)),
        ];
        for (part, _) in changes.into_iter().filter(|(_, has_changed)| *has_changed) {
            self.count(bucket, part);
        }
        Ok(())
    }

    /// Whether a version that the cluster lacks must stay out of its bucket.
    pub(super) fn holds_back_data(&mut self, bucket: &ReviewedBucket) -> bool {
        if bucket.would_publish {
            self.count(bucket, HeldBackPart::Data);
        }
        bucket.would_publish
    }

    pub(super) fn report_versions(&self, report: &mut RestoreReport) {
        report.held_back.extend(self.held_back.iter().map(|((name, part), count)| match part {
            HeldBackPart::Acl => format!(
                "the public ACLs of objects in s3/{name} that were deleted since, or are private now: {count}; {}",
                revive_advice(name)
            ),
            HeldBackPart::Tags => format!(
                "the tags that the policy of s3/{name} tests, of objects that were deleted or changed after the backup: {count}; \
                 {} --replace",
                revive_advice(name)
            ),
            HeldBackPart::Data => format!(
                "the missing objects of s3/{name}, because its policy allows anonymous clients more than in the backup: {count}; \
                 remove that policy, or repeat the command with --bucket s3/{name} --publish"
            ),
        }));
    }

    fn count(&mut self, bucket: &ReviewedBucket, part: HeldBackPart) {
        *self.held_back.entry((bucket.record.name.clone(), part)).or_default() += 1;
    }

    fn follow_later_backup(&self, bucket: &mut ReviewedBucket) {
        let identity = bucket.record.identity();
        let Some(newest) = self.later.iter().find_map(|catalog| catalog.buckets.get(&identity)) else {
            return;
        };

        if newest.owner() != bucket.record.owner() {
            bucket.held_back.push(format!(
                "the owner of s3/{}, because a later backup has `{}` instead; `rondel s3 set-owner` changes it",
                newest.name,
                newest.owner().name
            ));
        }
        bucket.record.take_owner_from(newest);
        if !self.options.revive_access {
            bucket.narrow_access(Some(newest), "a later backup has other settings");
        }
    }

    fn review_sharing(&mut self, bucket: &mut ReviewedBucket, present: Option<&BucketRecord>) {
        let is_shared = !bucket.record.clone().narrow_access(None).is_empty();
        if !is_shared {
            return;
        }

        let identity = bucket.record.identity();
        let is_deleted = self.is_deleted_later(&identity) || self.held_until_ms(&identity).is_some();
        if present.is_none() && is_deleted && !self.options.revive_access {
            bucket.narrow_access(None, "the bucket was deleted after the backup");
        }
        self.record(&identity);

        for (user, id) in bucket.record.policy_users() {
            if self.credentials.present_id(user).is_some_and(|present| present != id) {
                bucket.held_back.push(format!(
                    "what the policy of s3/{} allows `{user}`, because another user has that name here; \
                     storing the policy again admits that user",
                    bucket.record.name
                ));
            }
        }
    }

    /// Removes the notification and replication rules that the restore would add, if they were removed after the backup.
    fn review_rules(
        &mut self,
        record: &mut BucketRecord,
        present: Option<&BucketRecord>,
        report: &mut RestoreReport,
    ) {
        if !record.has_targets() {
            return;
        }

        let fact = format!("rules {}", record.identity());
        let would_add = present.is_none_or(|present| self.options.s3_targets && !present.has_targets());
        // Within one cluster, `s3_targets` has no other purpose than to bring removed rules back.
        let was_removed = match self.is_in_place {
            true => !self.options.s3_targets,
            false => self.is_deleted_later(&record.identity()) || self.receipts.recorded_ms(&fact).is_some(),
        };

        if would_add && was_removed && !self.options.revive_access {
            record.remove_targets();
            report.held_back.push(format!(
                "the notification and replication rules of s3/{}, which were removed after the backup; {}",
                record.name,
                revive_advice(&record.name)
            ));
        }
        self.record(&fact);
    }

    fn is_deleted_later(&self, identity: &str) -> bool {
        self.newest_catalog(identity).is_some_and(|catalog| !catalog.buckets.contains_key(identity))
    }

    fn review_owner(&mut self, bucket: &mut ReviewedBucket) {
        let record = &bucket.record;
        let resource = OwnedResource {
            name: &format!("s3/{}", record.name),
            owner: record.owner(),
            is_orphaned: record.requires_owner_id(),
            remedy: &format!("`rondel s3 set-owner {} USER` gives it to a user", record.name),
        };
        let review = resource.review(self.options, &self.credentials, &mut self.receipts);

        bucket.held_back.extend(review.held_back);
        bucket.warning = review.warning;
        // The restore itself, or an administrator meanwhile, may add another user of the owner's name.
        if review.stand_in.is_none() {
            bucket.record.require_owner_id();
        }
    }

    /// Returns the time up to which the cluster once had the bucket's versions, or `None` if it has never had the bucket.
    fn held_until_ms(&self, identity: &str) -> Option<u64> {
        if self.is_in_place { Some(u64::MAX) } else { self.receipts.recorded_ms(identity) }
    }

    fn record(&mut self, fact: &str) {
        // After the restore of one key, the cluster has never had the others.
        if !self.is_in_place && self.options.key.is_none() {
            self.receipts.record(fact);
        }
    }

    /// Returns the newest catalog of a cluster that has the bucket, or once had it.
    fn newest_catalog(&self, identity: &str) -> Option<&LaterCatalog> {
        self.later.iter().find(|catalog| {
            catalog.is_of_source
                || catalog.buckets.contains_key(identity)
                || catalog.receipts.recorded_ms(identity).is_some()
        })
    }
}

impl ReviewedBucket {
    fn narrow_access(&mut self, later: Option<&BucketRecord>, cause: &str) {
        let settings = Vec::from_iter(self.record.narrow_access(later).iter().map(ToString::to_string));
        let name = &self.record.name;
        if !settings.is_empty() {
            self.held_back.push(format!(
                "the {} of s3/{name}, because {cause}; {}",
                settings.join(" and "),
                revive_advice(name)
            ));
        }
    }

    pub(super) fn report_creation(&mut self, report: &mut RestoreReport) {
        report.held_back.append(&mut self.held_back);
        report.warnings.extend(self.warning.take());
    }
}

impl LaterCatalog {
    /// Reads a catalog up to its first corrupt entry. What it then lacks counts as deleted, which errs on the safe side.
    fn read(
        directory: &Directory,
        options: &RestoreOptions,
        backup: &LaterBackup,
    ) -> Result<Self, DirectoryError> {
        // A bucket's settings matter even if it has lost the selected key.
        let options = RestoreOptions { key: None, ..options.clone() };
        let chain = directory.chain(&backup.name).unwrap_or_default();

        let mut buckets = BTreeMap::new();
        let mut versions = AccessTableBuilder::new();
        let mut identity = String::new();
        let mut tested_tags = TestedTags::default();
        for entry in selected(directory, &options, &chain).map_while(Result::ok) {
            match entry {
                Entry::Bucket(record) => {
                    identity = record.identity();
                    tested_tags = record.tested_tags();
                    buckets.insert(identity.clone(), record);
                }
                Entry::Version { record, .. } => {
                    if let Some(access) = record.access(&tested_tags) {
                        versions.insert(&identity, &record, &access)?;
                    }
                }
            }
        }

        Ok(Self {
            buckets,
            versions: versions.finish()?,
            receipts: RestoreReceipts::of(&backup.sets),
            is_of_source: backup.is_of_source,
        })
    }
}

fn revive_advice(bucket: &str) -> String {
    format!("to restore that, repeat the command with --bucket s3/{bucket} --revive-access")
}
