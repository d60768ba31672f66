//! Background work in one of two replicating buckets neither hides nor destroys what is live in the other.

use super::{fixture::*, receiver::*, *};
use rondel_s3::{Expiry, LifecycleRule, ReplicationRule, ReplicationStatus, Settings};

impl Client {
    async fn latest(&self, key: &str) -> Version {
        self.store.version(&self.bucket, key, None).await.unwrap()
    }

    async fn replication_status(&self, key: &str, id: VersionId) -> Option<ReplicationStatus> {
        let version = self.store.version(&self.bucket, key, Some(id)).await.unwrap();
        self.store.replication_status(&self.bucket, key, &version).await.unwrap()
    }

    /// Sends all versions of [`KEY`] to another bucket, newest first, as a resync does.
    async fn send_all_to(&self, other: &Self) {
        for id in self.listed_ids(100).await {
            let VersionId::Unique(serial) = id else { unreachable!("the bucket is versioned") };
            let version = self.store.version_by_serial(&self.bucket, KEY, serial).await.unwrap().unwrap();
            other.receive(&self.bucket, KEY, &version).await.unwrap();
        }
    }

    async fn expire_after_a_day(&mut self) {
        let rule = LifecycleRule { expiry: Some(Expiry::Days(1)), ..LifecycleRule::default() };
        self.configure(|bucket| bucket.lifecycle = vec![rule.clone()]).await;
    }
}

#[test]
fn the_marker_of_a_lifecycle_rule_stays_in_its_bucket_also_in_a_resync() {
    simulate_versioned(1, replicate, async |cluster, mut clients| {
        let receiver = Receiver::start(cluster, &clients).await;
        let client = &mut clients[0];
        client.expire_after_a_day().await;
        let ids = client.put_versions(1, 10).await;

        cluster.control().skip_time(DAY * 3);
        assert_eq!(client.store.apply_lifecycle().await.unwrap(), 1);
        client.store.resync(&client.bucket, "").await.unwrap();
        receiver.recover(cluster).await;

        assert_eq!(client.listed_ids(100).await.len(), 2);
        assert_eq!(receiver.replica.listed_ids(100).await, ids);
    });
}

#[test]
fn the_marker_of_a_lifecycle_rule_hides_no_version_in_transit() {
    simulate_versioned(
        2,
        |_| {},
        async |cluster, clients| {
            let mut replica = Receiver::start(cluster, &clients).await.replica.clone();
            let client = &clients[0];
            replica.expire_after_a_day().await;
            client.put(KEY, b"old").await.unwrap();
            client.send_all_to(&replica).await;

            cluster.control().skip_time(DAY * 3);
            client.put(KEY, b"new").await.unwrap();
            cluster.control().sleep(SPILLED).await;
            assert_eq!(client.store.apply_lifecycle().await.unwrap(), 1);
            client.send_all_to(&replica).await;

            assert_eq!(replica.get(KEY).await.unwrap(), b"new");
        },
    );
}

#[test]
fn a_failback_repeats_no_undone_delete_but_keeps_deletes_in_a_rebuilt_source() {
    simulate_versioned(
        3,
        |_| {},
        async |cluster, clients| {
            let replica = &Receiver::start(cluster, &clients).await.replica;
            let client = &clients[0];
            client.put(KEY, b"signed").await.unwrap();
            client.delete(KEY).await.unwrap();
            client.send_all_to(replica).await;
            let ids = client.listed_ids(100).await;

            client.delete_version(ids[0]).await.unwrap();
            replica.send_all_to(client).await;
            assert_eq!(client.get(KEY).await.unwrap(), b"signed");

            client.delete_version(ids[1]).await.unwrap();
            replica.send_all_to(client).await;
            assert_eq!(client.listed_ids(100).await, ids);
        },
    );
}

#[test]
fn a_disabled_rule_keeps_its_backlog_from_lifecycle_rules_and_holds_up_no_other_rule() {
    let rules = |is_video_enabled: bool| {
        move |settings: &mut Settings| {
            let [database, video] = ["db/", "video/"].map(|prefix| {
                let mut rule = ReplicationRule::default();
                rule.prefix = prefix.into();
                rule
            });
            let replication = settings.replication.insert(<_>::default());
            replication.rules.push(database);
            if is_video_enabled { &mut replication.rules } else { &mut replication.disabled_rules }
                .push(video);
        }
    };
    simulate_versioned(4, rules(true), async |cluster, mut clients| {
        let receiver = Receiver::start(cluster, &clients).await;
        let client = &mut clients[0];
        let rule = LifecycleRule { noncurrent_days: Some(1), ..LifecycleRule::default() };
        client.configure(|bucket| bucket.lifecycle = vec![rule.clone()]).await;
        let noncurrent = client.put("video/1", b"first").await.unwrap().id();
        for key in ["video/1", "db/1"] {
            client.put(key, b"second").await.unwrap();
        }

        client.configure(|bucket| bucket.change_settings(rules(false))).await;
        receiver.recover(cluster).await;
        cluster.control().skip_time(DAY * 3);
        assert_eq!(client.store.apply_lifecycle().await.unwrap(), 0);
        assert_eq!(receiver.replica.get("db/1").await.unwrap(), b"second");
        assert_eq!(client.replication_status("video/1", noncurrent).await, Some(ReplicationStatus::Pending));
        let backlog = client.store.backlogs().await.unwrap().remove(0);
        assert_eq!((backlog.keys, backlog.last_error), (1, None));

        client.configure(|bucket| bucket.change_settings(rules(true))).await;
        cluster.control().sleep(DELIVERED).await;
        assert_eq!(receiver.replica.get_version("video/1", Some(noncurrent)).await.unwrap(), b"first");
        assert_eq!(
            client.replication_status("video/1", noncurrent).await,
            Some(ReplicationStatus::Completed)
        );
    });
}

#[test]
fn a_resync_repairs_damaged_replicas_also_while_their_tags_are_pending() {
    simulate_versioned(5, replicate, async |cluster, clients| {
        let receiver = Receiver::start(cluster, &clients).await;
        let client @ Client { store, bucket } = &clients[0];
        let mut replica = receiver.replica.clone();
        replica.configure(|bucket| bucket.change_settings(|settings| settings.encrypts = true)).await;
        let objects = [("inline", data(1, 3)), ("chunked", data(2, 2_000)), ("tagged", data(3, 2_000))];
        for (key, bytes) in &objects {
            client.put(key, bytes).await.unwrap();
        }
        receiver.recover(cluster).await;

        // The source's versions are plain, so only the replicas are lost with the master key.
        let [lost, new] = keyring(&[1, 2]).fingerprints()[..] else { unreachable!() };
        clients.iter().for_each(|client| client.store.set_keyring(keyring(&[2])));
        store.use_master_key(new).await.unwrap();
        store.accept_master_key_loss(lost).await.unwrap();
        assert_eq!(store.check(&replica.bucket, "").await.unwrap().defects.len(), 3);

        let id = client.latest("tagged").await.id();
        receiver.refused.lock().unwrap().push(id);
        store.annotate(bucket, "tagged", None, Some(tags("new")), None).await.unwrap();
        store.resync(bucket, "").await.unwrap();
        receiver.refused.lock().unwrap().clear();
        cluster.control().sleep(DELIVERED).await;

        for (key, bytes) in &objects {
            assert_eq!(replica.get(key).await.unwrap(), *bytes, "{key}");
            assert!(replica.latest(key).await.state().is_encrypted);
        }
        assert_eq!(replica.latest("tagged").await.object.unwrap().attributes.tags, tags("new"));
    });
}

#[test]
fn a_version_that_only_a_resync_has_sent_has_a_status() {
    simulate_versioned(
        6,
        |_| {},
        async |cluster, mut clients| {
            let receiver = Receiver::start(cluster, &clients).await;
            let client = &mut clients[0];
            let id = client.put(KEY, b"old").await.unwrap().id();
            client.configure(|bucket| bucket.change_settings(replicate)).await;
            assert_eq!(client.replication_status(KEY, id).await, None);

            client.store.resync(&client.bucket, "").await.unwrap();
            assert_eq!(client.replication_status(KEY, id).await, Some(ReplicationStatus::Pending));
            receiver.recover(cluster).await;
            assert_eq!(client.replication_status(KEY, id).await, Some(ReplicationStatus::Completed));
        },
    );
}
