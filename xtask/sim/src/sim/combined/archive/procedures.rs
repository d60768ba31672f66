//! The operator's procedures for the archive: setup, resync, key rotation, backups, restores and the final audit.

use super::{
    Archive, BUCKET, DAY, NEW_KEY, OLD_KEY, bucket_documents,
    journal::{Contents, Id},
    keyring,
    model::{Change, State},
    owner,
    requests::{Action, TEMPORARY, attributes, is_multipart, payload, state_of},
};
use crate::sim::combined::{
    site::{CheckResult, DETECTION, Run, Site, eventually, failed},
    workloads::s3::{body, collect_all, etag_of},
};
use bytes::Bytes;
use futures_util::future::try_join;
use rondel_core::testing::Shape;
use rondel_s3::{
    Bucket, EventKind, Expiry, Fingerprint, LifecycleRule, NotificationRule, Replication, ReplicationRule,
    Retention, RetentionMode, VersionRecord, VersionState,
};
use rondel_server::backup::s3::VersionRecord as BackupRecord;
use std::{iter, sync::Arc, time::Duration};

/// The number of the node that has the replicas.
const REMOTE_NODE: u32 = 200;
/// The first key starts with this many versions from long ago, so that it has pages, and work for the lifecycle rule.
const OLD_VERSIONS: u128 = 9;
/// A step of the clocks after which the lifecycle rule is due for all noncurrent versions.
const LIFECYCLE_DUE: Duration = DAY.saturating_mul(3);
/// A step of the clocks that ends all retentions.
const RETENTIONS_OVER: Duration = DAY.saturating_mul(31);

/// Forms the cluster of the replicas. The clusters that are formed later have an archive, for as long as this one is kept.
pub(in crate::sim::combined) async fn form_remote(run: &Arc<Run>) -> Arc<Site> {
    let site = Site::form(run, Shape { nodes: 1, replicas: 1, ..run.scenario.shape }, REMOTE_NODE).await;
    let node = site.running(REMOTE_NODE).expect("the cluster has formed");
    node.s3().use_small_pages();
    node.s3().set_keyring(keyring(&[[3; 32]]));

    run.remote.get_or_init(|| Arc::downgrade(&node));
    site
}

impl Archive<'_> {
    /// Creates the bucket with its old versions, which only a resync brings to the replica.
    pub(in crate::sim::combined) async fn create(self) -> CheckResult {
        self.state.remote.s3().enable().await.map_err(failed("enabling S3"))?;
        let store = self.site.first_node().await?.s3().clone();
        let bucket = store
            .create_bucket(BUCKET, owner(), bucket_documents())
            .await
            .map_err(failed("creating the bucket"))?;

        let states = iter::repeat_with(|| self.new_object()).filter(|state| !is_multipart(state.label));
        let contents: Contents = (1..=OLD_VERSIONS).map(|serial| (0, serial)).zip(states).collect();
        for (&(_, serial), state) in &contents {
            let bytes = payload(state.label);
            let record = VersionRecord {
                serial,
                is_null: false,
                modified_ms: 1,
                etag: Some(etag_of(&bytes, false)),
                size: bytes.len() as u64,
                attributes: attributes(state.label),
                parts: Vec::new(),
            };
            let mut stored = VersionState::default();
            stored.lock = state.lock;
            stored.is_encrypted = state.is_encrypted;

            store
                .restore_with(&bucket, "0", record, stored, &mut body(&bytes), false)
                .await
                .map_err(failed("an import"))?;
        }

        self.journal().set_checkpoint(contents);
        self.resync().await
    }

    /// Sets the bucket's rules, and queues all versions for replication.
    pub(super) async fn resync(self) -> CheckResult {
        self.insist("a resync", async |store| {
            store.update_bucket(&*store.bucket(BUCKET).await?, set_rules).await?;
            Ok(store.resync(&*store.bucket(BUCKET).await?, "").await?)
        })
        .await
        .map(drop)
    }

    /// Makes the new master key the current one. Clients then rewrap at random.
    pub(in crate::sim::combined) async fn begin_rotation(self) -> CheckResult {
        self.distribute(&[OLD_KEY, NEW_KEY]);
        self.insist("a change of the master key", async |store| Ok(store.use_master_key(new_key()).await?))
            .await?;

        for number in self.site.cluster.nodes() {
            eventually(&self.state.control, async || match self.site.node(number).await?.s3().key_status() {
                status if status.current == Some(new_key()) => Ok(()),
                status => Err(format!("node {number} does not adopt the new master key: {status:?}")),
            })
            .await?;
        }
        Ok(())
    }

    /// Rotates the master key while clients write, and removes the old one from all nodes.
    pub(in crate::sim::combined) async fn rotate(self) -> CheckResult {
        let rotation = async {
            self.begin_rotation().await?;
            self.insist("a key rotation", async |store| {
                store.rewrap(&*store.bucket(BUCKET).await?, "").await?;
                Ok(store.retire_master_keys(new_key()).await?)
            })
            .await
        };
        try_join(rotation, self.races(2)).await?;

        self.distribute(&[NEW_KEY]);
        Ok(())
    }

    /// Returns the contents of a backup that `took` so long and has just ended. The next checkpoint checks them as a read.
    pub(in crate::sim::combined) fn observe_backup(
        self,
        versions: &[(BackupRecord, Vec<u8>)],
        took: Duration,
    ) -> CheckResult<Contents> {
        let contents = decode_all(versions)?;
        self.journal().observe(&contents, self.state.now() - took, self.state.now());
        Ok(contents)
    }

    /// Checks that a backup equals the checkpoint, except that it may lack versions of the keys that it has `skipped`.
    pub(in crate::sim::combined) fn check_partial_backup(
        self,
        versions: &[(BackupRecord, Vec<u8>)],
        skipped: &[Bytes],
    ) -> CheckResult {
        let saved = decode_all(versions)?;
        let mut expected = self.journal().checkpoint.clone();
        expected.retain(|id, _| saved.contains_key(id) || !skipped.contains(&id.0.to_string().into()));

        if saved != expected {
            return Err(format!("a backup that skips {skipped:?} has {saved:?}, not {expected:?}"));
        }
        Ok(())
    }

    /// Runs the `restore` of the versions `saved`. It must add the missing ones as they were, and weaken no lock.
    /// Without `replace` it must leave out exactly the delete markers that would hide a live key.
    pub(in crate::sim::combined) async fn check_restore(
        self,
        saved: &Contents,
        replace: bool,
        restore: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        self.journal().restored.extend(saved.keys());
        let expects_loss = self.journal().expects_loss;
        if expects_loss {
            // A node's cache hides the loss of a page for some seconds.
            self.state.control.sleep(DETECTION).await;
            restore.await?;
            return self.return_to(saved).await;
        }

        let is_new_cluster = self.journal().checkpoint.is_empty() && self.journal().requests.is_empty();
        if !is_new_cluster {
            self.checkpoint().await?;
        }
        let held = self.journal().checkpoint.clone();
        restore.await?;

        let found = self.read_all().await?;
        for id in held.keys().chain(saved.keys()).chain(found.keys()) {
            let states = [&held, saved, &found].map(|contents| contents.get(id));
            let is_right = match states {
                [Some(held), Some(saved), Some(found)] => {
                    let label = if replace { saved.label } else { held.label };
                    let lacks_hold = replace && saved.lock.has_legal_hold && !found.lock.has_legal_hold;
                    *found == State { label, lock: found.lock, ..*held }
                        && !lacks_hold
                        && found.protects_like(held, self.state.now())
                }
                [None, Some(_), found] if !replace && hides_live_key(*id, &held, saved) => found.is_none(),
                [held, saved, found] => found == held.or(saved),
            };
            if !is_right {
                return Err(format!(
                    "before a restore, in its backup and after it, version {id:?} is {states:?}"
                ));
            }
            if !is_new_cluster && !held.contains_key(id) {
                self.state.reverted.lock().insert(*id);
            }
        }

        self.journal().set_checkpoint(found);
        self.resync().await
    }

    /// Deletes the versions that are newer than the backup `saved`, since an accepted loss may have taken their data.
    /// The next checkpoint then expects exactly the backup.
    async fn return_to(self, saved: &Contents) -> CheckResult {
        self.insist("giving up lost versions", async |store| {
            Ok(store.forget_lost_versions(&*store.bucket(BUCKET).await?, "0").await?)
        })
        .await?;

        let known = self.journal().known.clone();
        for (key, serial) in known.into_keys().filter(|id| !saved.contains_key(id)) {
            self.write_until_done(key, Action::Change(serial, Change::Delete { bypasses: false })).await?;
        }

        let checkpoint = self.journal().checkpoint.clone();
        self.journal().set_checkpoint(checkpoint);
        Ok(())
    }

    /// Checks locks against wrong clocks and the lifecycle rule, and all versions against a full garbage collection. Then
    /// empties the bucket, so that the caller can count leaked chunks.
    pub(in crate::sim::combined) async fn audit(self) -> CheckResult {
        self.delete_with_wrong_clocks().await?;
        self.drain().await?;

        self.advance_clocks(LIFECYCLE_DUE).await?;
        self.put_with_defaults().await?;
        let expire =
            async || self.insist("a lifecycle pass", async |store| Ok(store.apply_lifecycle().await?)).await;
        let collect = async || {
            self.insist("garbage collection", async |store| Ok(collect_all(&store, BUCKET).await?)).await
        };
        try_join(expire(), self.races(2)).await?;
        collect().await?;
        self.checkpoint().await?;

        self.advance_clocks(RETENTIONS_OVER).await?;
        expire().await?;
        self.checkpoint().await?;
        self.delete_all().await?;
        self.drain().await
    }

    /// Sets all clocks but one ahead, and tries to delete the versions whose retention has ended by those clocks.
    async fn delete_with_wrong_clocks(self) -> CheckResult {
        let wrong_time = self.state.now() + LIFECYCLE_DUE;
        for number in &self.site.cluster.nodes()[1..] {
            self.state.control.set_unix_time(*number, wrong_time);
        }

        let delete = Change::Delete { bypasses: false };
        let known = self.journal().known.clone();
        for ((key, serial), state) in known {
            if state.permits(delete, wrong_time) && !state.permits(delete, self.state.now()) {
                self.write(key, Action::Change(serial, delete)).await?;
            }
        }
        self.send("a lifecycle pass", async |store| Ok(store.apply_lifecycle().await?)).await.map(drop)
    }

    /// Deletes the versions that the lifecycle rule has rightly left, in a random order.
    async fn delete_all(self) -> CheckResult {
        let contents = self.journal().checkpoint.clone();
        let mut versions: Vec<_> = contents.iter().collect();
        self.state.rng().shuffle(&mut versions);

        for (&(key, serial), state) in versions {
            // A version with one successor may have got that delete marker only in the last pass.
            let successors = contents.range((key, serial + 1)..=(key, u128::MAX)).count();
            if successors != 1 && state.may_expire(self.state.now()) {
                return Err(format!("the lifecycle rule leaves version {serial} of key {key}: {state:?}"));
            }

            if state.lock.has_legal_hold {
                self.write_until_done(key, Action::Change(serial, Change::Hold(false))).await?;
            }
            self.write_until_done(key, Action::Change(serial, Change::Delete { bypasses: false })).await?;
        }
        Ok(())
    }

    async fn advance_clocks(self, step: Duration) -> CheckResult {
        self.state.control.skip_time(step);
        self.site.correct_clocks().await
    }

    /// Replaces the key file of all nodes.
    fn distribute(self, keys: &'static [[u8; 32]]) {
        *self.state.master_keys.lock() = keys;
        for node in self.site.cluster.nodes().into_iter().filter_map(|number| self.site.running(number)) {
            node.s3().set_keyring(keyring(keys));
        }
    }
}

/// Whether `id` is a delete marker in `saved` above all objects of its key, whose latest version in `held` is an object.
fn hides_live_key(id: Id, held: &Contents, saved: &Contents) -> bool {
    let (key, _) = id;
    let is_live =
        held.range((key, 0)..=(key, u128::MAX)).next_back().is_some_and(|(_, it)| it.payload.is_some());
    let mut from_marker = held.range(id..=(key, u128::MAX)).chain(saved.range(id..=(key, u128::MAX)));
    is_live && from_marker.all(|(_, state)| state.payload.is_none())
}

/// Makes a bucket expire temporary objects, report all events, and replicate everything.
fn set_rules(bucket: &mut Bucket) {
    bucket.lifecycle = vec![LifecycleRule {
        tags: vec![(TEMPORARY.into(), true.to_string())],
        expiry: Some(Expiry::Date(0)),
        noncurrent_days: Some(1),
        ..LifecycleRule::default()
    }];

    let mut notification = NotificationRule::default();
    notification.target = "journal".into();
    notification.events = EventKind::ALL.iter().map(|kind| format!("s3:{}", kind.name())).collect();

    let mut rule = ReplicationRule::default();
    rule.replicates_delete_markers = true;
    let mut replication = Replication::default();
    replication.target = "remote".into();
    replication.bucket = "replica".into();
    replication.rules = vec![rule];

    bucket.change_settings(|settings| {
        settings.notifications = vec![notification];
        settings.replication = Some(replication);
    });
}

fn decode_all(versions: &[(BackupRecord, Vec<u8>)]) -> CheckResult<Contents> {
    let decoded = versions.iter().map(|(record, bytes)| {
        decode(record, bytes).ok_or_else(|| format!("a backup has {record:?} with the data {bytes:?}"))
    });
    decoded.collect()
}

/// Returns what a backup's files would say about a version.
fn decode(record: &BackupRecord, bytes: &[u8]) -> Option<(Id, State)> {
    let json = serde_json::to_value(record).ok()?;
    let id = (record.key.parse().ok()?, u128::from_str_radix(json["serial"].as_str()?, 16).ok()?);
    if record.is_delete_marker() {
        return Some((id, State::default()));
    }

    let retention = &json["retention"];
    let mode = if retention["is_compliance"] == true {
        RetentionMode::Compliance
    } else {
        RetentionMode::Governance
    };
    let mut stored = VersionState::default();
    stored.lock.retention = retention["until_ms"].as_u64().map(|until_ms| Retention { mode, until_ms });
    stored.lock.has_legal_hold = json["has_legal_hold"] == true;
    stored.is_encrypted = record.is_encrypted();

    let tags: Vec<_> = serde_json::from_value(json["tags"].clone()).ok()?;
    Some((id, state_of(bytes, &tags, stored).ok()?))
}

fn new_key() -> Fingerprint {
    keyring(&[NEW_KEY]).fingerprints()[0]
}
