//! Creates and restores full backups. The steps are those of `rondel backup`, without its files.

use super::{
    archive::{self, Contents},
    ledger::{Freshness, Key, Versions},
    node::Node,
    site::{CheckResult, Site, eventually, failed},
    tables::TableBackup,
    workloads::PLAIN,
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use rondel_server::{
    backup::{
        Gap, Row, Settings,
        s3::{
            BucketOutcome, BucketRecord, KeyRequest, ReadRequest, S3Backups, S3Frame, Serial, VersionOutcome,
            VersionRecord,
        },
    },
    services::RestoreOptions,
};
use std::{collections::BTreeMap, mem, pin::pin, time::Duration};

/// A full backup.
#[derive(Clone)]
pub(super) struct Backup {
    pub(super) settings: Settings,
    pub(super) rows: Vec<Row>,
    pub(super) gaps: Vec<Gap>,
    /// The bucket type, bucket and key of each object that was left out as damaged.
    pub(super) skipped: Vec<[Bytes; 3]>,
    /// Whether the cluster to restore into is another than the one that was backed up.
    pub(super) is_foreign: bool,
    pub(super) highest_token: u64,
    pub(super) table: TableBackup,
    s3_buckets: Vec<BucketBackup>,
    began: Duration,
    /// The versions by workload name and key, once the backup has been checked.
    contents: BTreeMap<(&'static str, Key), Versions>,
    /// The versions of the archive, once the backup has been checked.
    archived: Contents,
    /// The TTL of the plain bucket.
    ttl: Option<Duration>,
}

/// An S3 bucket in a backup.
#[derive(Clone)]
struct BucketBackup {
    record: BucketRecord,
    versions: Vec<(VersionRecord, Vec<u8>)>,
}

impl Backup {
    /// As [`Backup::create`], while the bank makes transfers. The outer error is a violation.
    pub(super) async fn create_during_transfers(
        site: &Site,
        node: &Node,
        allows_gaps: bool,
    ) -> CheckResult<CheckResult<Self>> {
        let backup = Box::pin(Self::create(site, node, allows_gaps));
        match site.bank() {
            Some(bank) => Box::pin(bank.transfer_during(backup)).await,
            None => Ok(backup.await),
        }
    }

    /// Reads a backup through `node`. An error is a failed backup, which is no violation by itself.
    pub(super) async fn create(site: &Site, node: &Node, allows_gaps: bool) -> CheckResult<Self> {
        let began = site.run.control.elapsed();
        let settings = node.backups.settings();
        let scan = node.backups.rows(0);
        let mut scan = if allows_gaps { scan.with_gaps() } else { scan };
        let mut rows = Vec::new();
        while let Some(page) = scan.next().await {
            rows.extend(page.map_err(failed("a backup"))?);
        }

        let s3 = s3_backups(node);
        let mut s3_buckets = Vec::new();
        let mut skipped = Vec::new();
        for record in s3.buckets("").await.map_err(failed("a backup of S3 buckets"))? {
            s3_buckets.push(BucketBackup::create(&s3, record, &mut skipped).await?);
        }

        let table = TableBackup::take_from(&mut rows);

        Ok(Self {
            highest_token: rows
                .iter()
                .filter_map(Row::token)
                .fold(node.cluster.operator().register_token_bound(), u64::max),
            settings,
            rows,
            gaps: scan.gaps(),
            skipped,
            is_foreign: false,
            table,
            s3_buckets,
            began,
            contents: BTreeMap::new(),
            archived: Contents::new(),
            ttl: site.ledger().ttl,
        })
    }

    /// Checks that the backup has every acknowledged write, except where it names a gap in a bucket with one replica, or
    /// a skipped object.
    pub(super) fn checked(mut self, site: &Site) -> CheckResult<Self> {
        for (workload, key) in site.run.keys() {
            let profile = workload.profile();
            let context = |problem| format!("in the backup, key {key} of `{}`: {problem}", profile.name);
            let versions =
                workload.backed_up(&self, key).map_err(|failure| context(format!("{failure:?}")))?;

            let is_gap =
                profile.n_val == 1 && self.gaps.iter().any(|gap| gap.bucket.as_deref() == Some(profile.name));
            let is_skipped = self
                .skipped
                .iter()
                .any(|[_, bucket, name]| bucket == profile.name && *name == key.to_string());
            if versions.is_empty() && (is_gap || is_skipped) {
                continue;
            }
            site.record(workload, key, |it| it.check_read(&versions, self.began, Freshness::Current))
                .map_err(context)?;
            self.contents.insert((profile.name, key), versions);
        }
        self.table.observe(site, self.began)?;
        if let Some(bank) = site.bank() {
            bank.check_backup(&self, self.began)?;
        }
        if let Some(archive) = site.archive() {
            let skipped = self.skipped.iter().filter(|[_, bucket, _]| bucket == archive::BUCKET);
            let skipped = Vec::from_iter(skipped.map(|[.., key]| key.clone()));
            let versions = self.s3_versions(archive::BUCKET);

            if skipped.is_empty() {
                self.archived = archive.observe_backup(versions, site.run.control.elapsed() - self.began)?;
            } else {
                archive.check_partial_backup(versions, &skipped)?;
            }
        }
        Ok(self)
    }

    /// Returns the stored item of a key.
    pub(super) fn item(&self, bucket: &str, key: Key) -> Option<Bytes> {
        let key = key.to_string();
        let is_meant =
            |row: &&Row| row.names().is_some_and(|names| names[1..] == [bucket.as_bytes(), key.as_bytes()]);
        self.rows.iter().find(is_meant).map(|row| row.item.clone())
    }

    /// Returns the data of each version of an S3 key.
    pub(super) fn s3_objects(&self, bucket: &str, key: Key) -> impl Iterator<Item = &[u8]> {
        let versions = self.s3_versions(bucket).iter();
        versions.filter(move |(record, _)| record.key == key.to_string()).map(|(_, bytes)| &bytes[..])
    }

    fn s3_versions(&self, bucket: &str) -> &[(VersionRecord, Vec<u8>)] {
        self.s3_buckets.iter().find(|it| it.record.name == bucket).map_or(&[], |it| &it.versions)
    }

    /// Restores everything into a cluster whose ledger is at a checkpoint, and updates the ledger: the backup fills the keys
    /// that have no value, and with `replace` overwrites the others.
    pub(super) async fn restore(&self, site: &Site, node: &Node, replace: bool) -> CheckResult {
        eventually(&site.run.control, async || self.restore_settings(site, node).await).await?;
        let rows = self.restore_rows(site, node, replace);
        match site.bank() {
            Some(bank) => Box::pin(bank.check_restore(self, replace, rows)).await?,
            None => rows.await?,
        }
        for bucket in &self.s3_buckets {
            let s3 = s3_backups(node).restoring(self.settings.now_ms);
            let restore = eventually(&site.run.control, async || bucket.restore(&s3, replace).await);
            if bucket.record.name == archive::BUCKET {
                site.with_archive(async |it| it.check_restore(&self.archived, replace, restore).await)
                    .await?;
            } else {
                restore.await?;
            }
        }

        for (workload, key) in site.run.keys() {
            let versions = self.contents.get(&(workload.profile().name, key));
            let Some(versions) = versions.filter(|versions| !versions.is_empty()) else { continue };
            site.record(workload, key, |record| {
                if replace || record.checkpoint.is_empty() {
                    record.set_checkpoint(versions.clone());
                }
            });
        }
        Ok(())
    }

    /// Raises the fencing tokens, restores the missing settings, and records the origin of a foreign backup.
    pub(super) async fn restore_settings(&self, site: &Site, node: &Node) -> CheckResult {
        let Settings { lineage, now_ms, sets, .. } = &self.settings;
        let raised = if self.is_foreign {
            node.backups.record_origin(lineage, *now_ms).await.map_err(failed("recording the origin"))?;
            node.backups.raise_tokens(sets, self.highest_token, false).await
        } else {
            node.backups.raise_tokens_in_place(sets, self.highest_token, false).await
        };
        raised.map_err(failed("raising the tokens"))?;

        let adopted = node.backups.adopt(sets).await.map_err(failed("restoring the settings"))?;
        if adopted.iter().any(|set| set.ends_with(PLAIN)) {
            site.ledger().ttl = self.ttl;
        }
        Ok(())
    }

    /// Restores all rows through `node`, and retries those that the cluster defers.
    pub(super) async fn restore_rows(&self, site: &Site, node: &Node, replace: bool) -> CheckResult {
        let mut options = RestoreOptions::default();
        options.replace = replace;
        options.keep_history = self.is_foreign;

        let mut left = self.rows.clone();
        let attempt = async || {
            let rows = mem::take(&mut left);
            let mut last = Ok(Ok(()));
            for (row, outcome) in rows.iter().zip(node.backups.restore_all(&rows, options).await) {
                let Err(error) = outcome else { continue };
                let violation = format!("restoring {} fails: {error}", row.told());
                if !error.may_pass() {
                    return Ok(Err(violation));
                }
                left.push(row.clone());
                last = Err(violation);
            }
            last
        };
        eventually(&site.run.control, attempt).await?
    }
}

impl BucketBackup {
    async fn create(
        s3: &S3Backups,
        record: BucketRecord,
        skipped: &mut Vec<[Bytes; 3]>,
    ) -> CheckResult<Self> {
        let page =
            s3.keys(&record.name, record.id, String::new()).await.map_err(failed("a backup of S3 keys"))?;
        let keys = page.keys.into_iter().map(|key| KeyRequest { key, known: Vec::new() }).collect();
        let mut frames =
            pin!(s3.read_skipping_damaged(ReadRequest { bucket: record.name.clone(), id: record.id, keys }));

        let mut versions = Vec::new();
        let mut of_key: Vec<VersionRecord> = Vec::new();
        // After a restart, the node does not send complete data again.
        let mut data: BTreeMap<Serial, Vec<u8>> = BTreeMap::new();
        while let Some(frame) = frames.next().await {
            if matches!(frame, Ok(S3Frame::Restart) | Err(_))
                && let Some(partial) =
                    of_key.pop_if(|last| data.get(&last.serial).map_or(0, Vec::len) as u64 != last.size)
            {
                data.remove(&partial.serial);
            }

            match frame {
                Ok(S3Frame::Version(version)) => of_key.push(*version),
                Ok(S3Frame::Data(bytes)) => data
                    .entry(of_key.last().ok_or("data precedes its version")?.serial)
                    .or_default()
                    .extend(bytes),
                Ok(S3Frame::Restart) => of_key.clear(),
                Ok(S3Frame::KeyEnd) => versions.extend(of_key.drain(..).map(|version| {
                    let bytes = data.remove(&version.serial).unwrap_or_default();
                    (version, bytes)
                })),
                Ok(S3Frame::Failed(reason)) => return Err(format!("a backup of S3 objects fails: {reason}")),
                Err(damaged) => skipped.push(damaged.names()),
            }
        }
        Ok(Self { record, versions })
    }

    async fn restore(&self, s3: &S3Backups, replace: bool) -> CheckResult {
        s3.enable(false).await.map_err(failed("enabling S3"))?;
        let outcome = s3.restore_bucket(&self.record, replace, false).await;
        if let BucketOutcome::Refused(reason) = outcome.map_err(failed("restoring an S3 bucket"))? {
            return Err(format!("the S3 bucket is refused: {reason}"));
        }

        let name = &self.record.name;
        let records: Vec<_> = self.versions.iter().map(|(record, _)| record.clone()).collect();
        let matched =
            s3.match_versions(name, &records, replace, false).await.map_err(failed("matching versions"))?;
        let missing =
            self.versions.iter().zip(&matched).filter(|(_, outcome)| **outcome == VersionOutcome::Missing);
        let missing: Vec<_> =
            missing.map(|((record, bytes), _)| (record.clone(), bytes.clone().into())).collect();
        let written =
            s3.restore_versions(name, &missing, replace).await.map_err(failed("restoring versions"))?;

        match matched.iter().chain(&written).find(|outcome| matches!(outcome, VersionOutcome::Refused(_))) {
            Some(refusal) => Err(format!("an S3 version is not restored: {refusal:?}")),
            None => Ok(()),
        }
    }
}

fn s3_backups(node: &Node) -> S3Backups {
    node.backups.s3().expect("every node's registry has S3")
}
