//! Keys with more versions than their heads hold.

use super::{fixture::*, *};
use futures_util::future::join_all;
use rondel_core::{consensus::FORMAT_OF_REGISTER_SCHEMAS, testing::RowKind};
use rondel_s3::{LifecycleRule, VERSIONS_MAX, Versioning};

#[test]
fn a_key_outgrows_its_head_and_only_then_excludes_earlier_releases() {
    let unfinalized = |node: Builder| rondel_s3::add_services(node.unfinalized());
    simulate_with(1, 1, &Config::default(), unfinalized, async |cluster, mut clients| {
        let client = &mut clients[0];
        client.configure(|bucket| bucket.versioning = Versioning::Enabled).await;
        let node = cluster.node(0).await;

        let mut ids = client.put_versions(60, 1).await;
        client.store.annotate(&client.bucket, KEY, None, Some(tags("a")), None).await.unwrap();
        assert!(!node.has_format(FORMAT_OF_REGISTER_SCHEMAS));

        ids.splice(..0, client.put_versions(VERSIONS_MAX as u64, 1).await);
        assert!(node.has_format(FORMAT_OF_REGISTER_SCHEMAS));
        assert_eq!(client.listed_ids(1_000).await, ids);

        cluster.control().sleep(SPILLED).await;
        let in_head = client.store.version_page(&client.bucket, KEY, None).await.unwrap().versions.len();
        assert!((32..=64).contains(&in_head), "{in_head}");
    });
}

#[test]
fn concurrent_changes_of_old_versions_agree_with_a_model() {
    for seed in 0..4 {
        simulate_versioned(
            seed,
            |_| {},
            async |cluster, clients| {
                let mut rng = fastrand::Rng::with_seed(seed);
                // The data and tags of each version, by serial.
                let mut model = BTreeMap::<u128, (Vec<u8>, Vec<(String, String)>)>::new();

                for round in 0..60 {
                    let mut serials: Vec<u128> = model.keys().copied().collect();
                    if rng.bool() {
                        rng.shuffle(&mut serials);
                    }
                    let steps = clients.iter().map(|client| {
                        let subject = serials.pop().map(|serial| (serial, model[&serial].0.clone()));
                        let action = rng.u8(..if round < 40 { 7 } else { 3 });
                        let new = data(rng.u64(..), rng.usize(..10));
                        async move {
                            let Client { store, bucket } = client;
                            match (action, subject) {
                                (0, Some((serial, _))) => {
                                    client.delete_version(VersionId::Unique(serial)).await.unwrap();
                                    (serial, None)
                                }
                                (1, Some((serial, held))) => {
                                    let tags = tags(&round.to_string());
                                    store
                                        .annotate(
                                            bucket,
                                            KEY,
                                            Some(VersionId::Unique(serial)),
                                            Some(tags.clone()),
                                            None,
                                        )
                                        .await
                                        .unwrap();
                                    (serial, Some((held, tags)))
                                }
                                (2, Some((serial, held))) => {
                                    let source =
                                        store.version_by_serial(bucket, KEY, serial).await.unwrap().unwrap();
                                    let copy = store.copy_in_place(
                                        bucket,
                                        KEY,
                                        &source,
                                        Attributes::default(),
                                        WriteOptions::default(),
                                    );
                                    (copy.await.unwrap().serial(), Some((held, Vec::new())))
                                }
                                _ => (client.put(KEY, &new).await.unwrap().serial(), Some((new, Vec::new()))),
                            }
                        }
                    });
                    let changes = join_all(steps).await;
                    for (serial, state) in changes {
                        model.remove(&serial);
                        model.extend(state.map(|state| (serial, state)));
                    }

                    if round % 6 == 0 {
                        clients[0].store.collect_garbage(true).await.unwrap();
                        let expected: Vec<_> = model.keys().rev().copied().map(VersionId::Unique).collect();
                        assert_eq!(clients[1].listed_ids(7).await, expected);
                    }
                }

                let client = &clients[2];
                cluster.control().sleep(COLLECTED * 2).await;
                for (serial, (held, tags)) in model.into_iter().rev() {
                    let latest = client.store.version(&client.bucket, KEY, None).await.unwrap();
                    assert_eq!(latest.serial(), serial);
                    assert_eq!(latest.object.unwrap().attributes.tags, tags);
                    assert_eq!(client.get(KEY).await.unwrap(), held);
                    client.delete_version(VersionId::Unique(serial)).await.unwrap();
                }
                cluster.control().sleep(COLLECTED).await;
                assert_eq!(client.chunks().await, 0);
            },
        );
    }
}

#[test]
fn the_sweep_spares_the_data_of_versions_in_pages() {
    simulate_versioned(
        1,
        |_| {},
        async |_, clients| {
            let ids = clients[0].put_versions(12, 100).await;
            clients[1].store.sweep(false).await.unwrap();
            assert_eq!(clients[2].get_version(KEY, ids.last().copied()).await.unwrap(), data(0, 100));
        },
    );
}

#[test]
fn a_lost_page_is_reported_keeps_its_data_and_is_repaired_by_a_restore() {
    simulate_versioned(
        2,
        |_| {},
        async |cluster, clients| {
            let client @ Client { store, bucket } = &clients[0];
            let ids = client.put_versions(3, 100).await;
            let oldest = store.version(bucket, KEY, ids.last().copied()).await.unwrap();
            let record = store.record(bucket, KEY, &oldest).await.unwrap();
            lose_new_chunks(cluster, client.put_versions(2, 1)).await;

            assert!(matches!(
                store.list_versions(bucket, &everything(), None).await,
                Err(Error::MissingData(_))
            ));
            assert!(store.check(bucket, "").await.unwrap().defects[0].problem.contains("3 old versions"));
            assert_eq!(store.sweep(true).await.unwrap().deleted_chunks, 0);
            client.put_versions(8, 1).await;

            assert!(store.would_restore(bucket, KEY, &record, false).await.unwrap());
            assert!(store.restore(bucket, KEY, record, &mut body(&data(0, 100)), false).await.unwrap());
            assert_eq!(client.listed_ids(100).await.len(), 11);
            assert_eq!(client.get_version(KEY, Some(oldest.id())).await.unwrap(), data(0, 100));
        },
    );
}

#[test]
fn one_lifecycle_pass_removes_exactly_the_expired_versions_of_all_pages() {
    for (kept, survivors) in [(0, 10), (20, 21)] {
        simulate_versioned(
            3,
            |settings| settings.has_object_lock = true,
            async |cluster, mut clients| {
                let client = &mut clients[0];
                let rule = LifecycleRule {
                    noncurrent_days: Some(1),
                    noncurrent_kept: kept,
                    ..LifecycleRule::default()
                };
                client.configure(|bucket| bucket.lifecycle = vec![rule.clone()]).await;
                let old = client.put_versions(40, 1).await;
                client.store.set_legal_hold(&client.bucket, KEY, Some(old[30]), true).await.unwrap();
                cluster.control().skip_time(DAY * 3);
                let new = client.put_versions(9, 1).await;
                cluster.control().sleep(SPILLED).await;

                assert_eq!(client.store.apply_lifecycle().await.unwrap(), 1);
                let expected: Vec<_> =
                    new.iter().chain(&old).take(survivors).chain([&old[30]]).copied().collect();
                assert_eq!(client.listed_ids(100).await, expected);
            },
        );
    }
}

/// Removes all replicas of the chunks that appear during `writes` or soon after.
async fn lose_new_chunks(cluster: &TestCluster, writes: impl Future) {
    cluster.settle().await.unwrap();
    let earlier: Vec<_> = cluster.rows(0).await.unwrap().iter().map(|row| row.position).collect();
    writes.await;
    cluster.control().sleep(SPILLED).await;

    for node in cluster.nodes() {
        for row in cluster.rows(node).await.unwrap() {
            if row.service == "s3-chunks"
                && matches!(row.kind, RowKind::Item { .. })
                && !earlier.contains(&row.position)
            {
                cluster.node(node).await.forget_row(&row).unwrap();
            }
        }
    }
    cluster.control().sleep(Duration::from_secs(1)).await;
}
