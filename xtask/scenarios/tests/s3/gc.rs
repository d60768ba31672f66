//! The collector, the sweep and lifecycle rules.

use super::*;
use futures_util::{StreamExt as _, future::join_all};
use rondel_core::testing::RowKind;
use rondel_s3::{Expiry, LifecycleRule, Versioning};

#[test]
fn replaced_data_stays_readable_for_a_while() {
    simulate(1, 3, &config(), async |cluster, clients| {
        let client = &clients[0];
        client.put("key", &data(0, 4 * CHUNK)).await.unwrap();
        let old = client.store.version(&client.bucket, "key", None).await.unwrap();
        client.put("key", &data(1, 2 * CHUNK)).await.unwrap();
        cluster.control().sleep(KEEP_REPLACED / 2).await;
        assert_eq!(client.read("key", &old, 0..10).await.unwrap(), data(0, 4 * CHUNK)[..10]);
        cluster.control().sleep(COLLECTED).await;
        assert!(matches!(client.read("key", &old, 0..10).await, Err(Error::Replaced)));
        assert_eq!((client.chunks().await, client.store.status().missing_chunks), (2, 0));

        client.delete("key").await.unwrap();
        clients[1].store.expedite(client.bucket.id);
        cluster.control().sleep(KEEP_REPLACED / 2).await;
        assert_eq!(client.chunks().await, 0);
        cluster.control().sleep(COLLECTED).await;
        let usage = client.store.usage(&[client.bucket.id]).await.unwrap()[0];
        assert_eq!((usage.items, usage.bytes), (0, 0));
    });
}

/// Writes 40 keys twice, which leaves 40 chunks in use and 40 as garbage.
async fn replace_40_keys(client: &Client) {
    for round in 0..2 {
        let put = async |key: u32| client.put(&key.to_string(), &data(round, CHUNK)).await.unwrap();
        join_all((0..40).map(put)).await;
    }
}

/// Returns the number of the leader's node.
async fn leader(cluster: &TestCluster, clients: &[Client]) -> usize {
    cluster.control().sleep(Duration::from_secs(6)).await;
    clients.iter().position(|client| client.store.status().is_leader).unwrap()
}

#[test]
fn each_node_collects_only_its_share_and_needs_no_leader() {
    simulate(10, 3, &config(), async |cluster, mut clients| {
        clients.remove(leader(cluster, &clients).await);
        replace_40_keys(&clients[0]).await;
        cluster.control().sleep(3 * COLLECTED).await;
        let left = clients[0].chunks().await - 40;
        assert!((5..=22).contains(&left), "about a third is the leader's share: {left}");
    });
}

#[test]
fn the_leader_collects_for_owners_that_do_not_as_in_an_earlier_release() {
    simulate(11, 3, &config(), async |cluster, mut clients| {
        let client = clients.remove(leader(cluster, &clients).await);
        drop(clients);
        replace_40_keys(&client).await;
        cluster.control().sleep(COLLECTED).await;
        assert!((41..80).contains(&client.chunks().await));
        cluster.control().sleep(2 * COLLECTED).await;
        assert_eq!(client.chunks().await, 40);
    });
}

#[test]
fn the_next_owners_collect_the_share_of_a_node_that_is_down() {
    simulate(12, 4, &config(), async |cluster, clients| {
        replace_40_keys(&clients[0]).await;
        cluster.control().sleep(Duration::from_secs(3)).await;
        assert_eq!(clients[0].chunks().await, 80, "the collection has begun before the node goes down");
        cluster.kill(3);
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(clients[0].chunks().await, 40);
    });
}

#[test]
fn a_collector_that_resumes_after_others_took_over_deletes_no_live_data() {
    for seed in [0, 3] {
        simulate(seed, 3, &config(), async |cluster, clients| {
            let control = cluster.control();
            replace_40_keys(&clients[0]).await;

            // Pause node 2 in a pass over all keys.
            clients[2].store.expedite(clients[2].bucket.id);
            let until = control.elapsed() + KEEP_REPLACED;
            while clients[2].store.status().gc_lag < Duration::from_millis(15 + 7 * seed) {
                assert!(control.elapsed() < until, "no pass has lasted that long");
                control.sleep(Duration::from_millis(1)).await;
            }
            cluster.pause(2);
            control.sleep(COLLECTED).await;
            replace_40_keys(&clients[0]).await;

            cluster.resume(2);
            control.sleep(3 * COLLECTED).await;
            assert_eq!(clients[0].chunks().await, 40);
            for key in 0..40 {
                assert_eq!(clients[1].get(&key.to_string()).await.unwrap(), data(1, CHUNK));
            }
        });
    }
}

#[test]
fn only_unused_parts_are_collected() {
    simulate(2, 3, &config(), async |cluster, clients| {
        let client = &clients[0];
        let upload = client.begin("key").await.unwrap();
        let mut parts = Vec::new();
        client.put_part("key", upload, 1, &data(0, 100)).await.unwrap();
        for number in 1..=21 {
            parts.push(client.put_part("key", upload, number, &data(1, 100)).await.unwrap());
        }
        client.store.sweep(true).await.unwrap();
        client.complete("key", upload, &parts[..20]).await.unwrap();
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(client.get("key").await.unwrap(), data(1, 100).repeat(20));
        // 20 parts, and a manifest of one or two chunks.
        assert!((21..=22).contains(&client.chunks().await));
    });
}

#[test]
fn versions_that_share_data_keep_it_until_the_last_is_deleted() {
    simulate(3, 3, &config(), async |cluster, mut clients| {
        let client = &mut clients[0];
        client.configure(|bucket| bucket.versioning = Versioning::Enabled).await;
        let Client { store, bucket } = &*client;
        let first = client.put("key", &data(0, 1_000)).await.unwrap();
        let second = store
            .copy_in_place(bucket, "key", &first, Attributes::default(), WriteOptions::default())
            .await
            .unwrap();
        store.delete(bucket, "key", Some(first.id()), Conditions::default()).await.unwrap();
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(client.get("key").await.unwrap(), data(0, 1_000));
        store.delete(bucket, "key", Some(second.id()), Conditions::default()).await.unwrap();
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(client.chunks().await, 0);
    });
}

#[test]
fn a_put_that_sleeps_for_a_day_cannot_commit() {
    simulate(4, 3, &config(), async |cluster, clients| {
        let Client { store, bucket } = &clients[0];
        let staged = store
            .stage(bucket, "key", 1_000, &mut body(&data(0, 1_000)), WriteOptions::default())
            .await
            .unwrap();
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(clients[0].chunks().await, 2);
        cluster.control().skip_time(DAY);
        cluster.control().sleep(COLLECTED).await;
        assert_eq!(clients[0].chunks().await, 0);
        assert!(matches!(store.commit(staged, Attributes::default()).await, Err(Error::Unavailable(_))));
        assert!(matches!(clients[0].get("key").await, Err(Error::NoSuchKey)));
    });
}

#[test]
fn the_sweep_finds_late_chunks_but_stops_at_too_many() {
    simulate(5, 3, &config(), async |cluster, clients| {
        let Client { store, bucket } = &clients[0];
        for (chunks, is_stopped) in [(3, false), (300, true)] {
            let (upload, bytes) = (clients[0].begin("key").await.unwrap(), data(0, chunks * CHUNK));
            let (release, released) = tokio::sync::oneshot::channel();
            let mut late = stream::once(released).flat_map(|_| body(&bytes));
            let abort = async {
                cluster.control().sleep(Duration::from_secs(1)).await;
                store.abort_upload(bucket, "key", upload).await.unwrap();
                cluster.control().sleep(COLLECTED).await;
                release.send(()).unwrap();
            };
            let (staged, ()) = tokio::join!(biased; store.stage_part(bucket, "key", (upload, 1), bytes.len() as u64, &mut late), abort);
            drop(staged.unwrap());
            let report = store.sweep(false).await.unwrap();
            assert_eq!((report.stray_chunks, report.is_stopped), (chunks as u64, is_stopped));
            assert_eq!(store.status().last_sweep, Some(report));
            assert_eq!(
                store.sweep(true).await.unwrap().deleted_chunks,
                if is_stopped { chunks as u64 } else { 0 }
            );
            assert_eq!(clients[0].chunks().await, 0);
        }
    });
}

#[test]
fn a_key_that_is_overwritten_all_the_time_keeps_little_garbage() {
    simulate(6, 3, &Config { keep_replaced: DAY, ..config() }, async |cluster, clients| {
        for round in 0..130 {
            clients[0].put("key", &data(round, 300)).await.unwrap();
        }
        cluster.control().sleep(Duration::from_secs(10)).await;
        assert_eq!(clients[0].chunks().await, 101);
    });
}

#[test]
fn full_disks_accept_deletes_and_collect_at_once() {
    let sim = Sim::new(7);
    let cluster = TestCluster::with_config(&sim, Shape::of(3), rondel_s3::add_services, |_, config| {
        config.store.disk_reserve_bytes = 1 << 30;
    });
    sim.run_until(async {
        cluster.form().await;
        let store = Store::start(&cluster.node(0).await, Config { keep_replaced: DAY, ..config() });
        store.enable().await.unwrap();
        let client =
            Client { bucket: store.create_bucket("photos", owner(), BTreeMap::new()).await.unwrap(), store };
        client.put("key", &data(0, 2_000)).await.unwrap();
        (0..3).for_each(|node| sim.disk(node).set_capacity(1 << 30));
        sim.sleep(Duration::from_secs(5)).await;
        for len in [1, 2_000] {
            assert!(matches!(client.put("more", &data(0, len)).await, Err(Error::DiskFull)));
        }
        client.delete("key").await.unwrap();
        sim.sleep(Duration::from_secs(10)).await;
        assert_eq!(client.chunks().await, 0);
        client.store.delete_bucket(&client.bucket).await.unwrap();
    });
}

#[test]
fn a_chunk_that_every_replica_has_lost_is_reported() {
    simulate(8, 3, &config(), async |cluster, clients| {
        let client = &clients[0];
        client.put("key", &data(0, 1_000)).await.unwrap();
        cluster.settle().await.unwrap();
        for node in 0..3 {
            let rows = cluster.rows(node).await.unwrap();
            let chunks = rows
                .iter()
                .filter(|row| row.service == "s3-chunks" && matches!(row.kind, RowKind::Item { .. }));
            let lost = chunks.min_by_key(|row| row.position).unwrap();
            cluster.node(node).await.forget_row(lost).unwrap();
        }
        cluster.control().sleep(Duration::from_secs(1)).await;
        assert!(matches!(client.get("key").await, Err(Error::MissingData(_))));
        let defects = client.store.check(&client.bucket, "").await.unwrap().defects;
        assert_eq!(defects.iter().map(|defect| defect.key.as_str()).collect::<Vec<_>>(), ["key"]);
        assert!(client.store.status().missing_chunks > 0);
    });
}

#[test]
fn lifecycle_rules_expire_what_they_select() {
    simulate(9, 3, &config(), async |cluster, mut clients| {
        let client = &mut clients[0];
        let logs = LifecycleRule {
            prefix: "logs/".into(),
            expiry: Some(Expiry::Days(2)),
            noncurrent_days: Some(1),
            abort_days: Some(2),
            ..LifecycleRule::default()
        };
        let tags = vec![("keep".to_owned(), "no".to_owned())];
        let tagged = LifecycleRule {
            tags: tags.clone(),
            noncurrent_days: Some(1),
            noncurrent_kept: 1,
            ..LifecycleRule::default()
        };
        client
            .configure(|bucket| {
                (bucket.versioning, bucket.lifecycle) =
                    (Versioning::Enabled, vec![logs.clone(), tagged.clone()])
            })
            .await;
        let Client { store, bucket } = &*client;
        for key in ["logs/a", "other", "other", "other", "tagged", "tagged", "tagged"] {
            client.put(key, b"").await.unwrap();
            store.annotate(bucket, key, None, (key == "tagged").then(|| tags.clone()), None).await.unwrap();
        }
        for key in ["logs/b", "other"] {
            client.begin(key).await.unwrap();
        }
        let after = async |days| {
            cluster.control().skip_time(DAY * days);
            store.apply_lifecycle().await.unwrap();
            let mut counts = Vec::new();
            for key in ["logs/a", "other", "tagged"] {
                counts.push(store.versions(bucket, key).await.unwrap().len());
            }
            (counts, store.list_uploads(bucket, &everything(), None).await.unwrap().items.len())
        };
        assert_eq!(after(1).await, (vec![1, 3, 3], 2));
        assert_eq!(after(2).await, (vec![2, 3, 2], 1));
        assert!(matches!(client.get("logs/a").await, Err(Error::NoSuchKey)));
        assert_eq!(after(3).await, (vec![0, 3, 2], 1));
    });
}
