//! Objects after an accepted loss of their heads: returning nodes, the pause of garbage collection, and salvage.

use super::{
    fixture::{KEY, SPILLED, simulate_versioned},
    *,
};
use rondel_core::consensus::Wish;
use rondel_s3::{Expiry, LifecycleRule};

/// Long enough for failure detection and gossip.
const DETECTED: Duration = Duration::from_secs(15);
const KEYS: [&str; 3] = ["a", "b", "c"];

fn old() -> Vec<u8> {
    data(1, 2 * CHUNK)
}

fn new() -> Vec<u8> {
    data(2, 2 * CHUNK + 7)
}

/// While node 2 is cut off, all keys are overwritten and collected, and the bucket `late` is created. Then the cluster is recovered on
/// node 2 alone, and node 0 returns to hand off its data. The scenario gets a client on node 2.
fn after_return<T>(scenario: impl AsyncFnOnce(&TestCluster, Client) -> T) -> T {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), rondel_s3::add_services);
    sim.run_until(async {
        cluster.form().await;
        let store = Store::start(&cluster.node(0).await, config());
        store.enable().await.unwrap();
        let writer = in_new_bucket(&store, "photos").await;
        for key in KEYS {
            writer.put(key, &old()).await.unwrap();
        }
        cluster.settle().await.unwrap();

        cluster.isolate(2);
        cluster.control().sleep(DETECTED).await;
        for key in KEYS {
            writer.put(key, &new()).await.unwrap();
        }
        in_new_bucket(&store, "late").await.put("inline", b"small").await.unwrap();
        assert_eq!(store.collect_garbage(true).await.unwrap().chunks, 6);

        let survivor = recover_on_last_node(&cluster).await;
        scenario(&cluster, Client { store: Store::start(&survivor, config()), bucket: writer.bucket }).await
    })
}

/// Recovers the cluster on node 2 alone, and lets node 0 return to hand off its data.
async fn recover_on_last_node(cluster: &TestCluster) -> rondel_core::Cluster {
    let lost = [cluster.node(0).await.node(), cluster.node(1).await.node()];
    cluster.give_up(0);
    cluster.give_up(1);
    cluster.heal();
    let survivor = cluster.node(2).await;
    survivor.operator().recover().await.unwrap();
    for node in lost {
        survivor.operator().stage(Wish::Leave { node, forced: true }).await.unwrap();
    }
    cluster.commit().await.unwrap_err();
    survivor.operator().commit_accepting_loss(None).await.unwrap();
    cluster.settle().await.unwrap();

    cluster.start(0);
    cluster.control().sleep(DETECTED * 2).await;
    cluster.node(0).await.handed_over().await;
    cluster.give_up(0);
    survivor
}

async fn in_new_bucket(store: &Store, name: &str) -> Client {
    Client {
        store: store.clone(),
        bucket: store.create_bucket(name, owner(), BTreeMap::new()).await.unwrap(),
    }
}

async fn salvage(cluster: &TestCluster, node: u32) -> rondel_core::node::Salvaged {
    cluster.node(2).await.operator().salvage(vec![cluster.copy_data_dir(node, 2)]).await.unwrap()
}

#[test]
fn a_returning_node_does_not_delete_the_chunks_of_recovered_heads() {
    after_return(async |_, client| assert_eq!(client.get("a").await.unwrap(), old()));
}

#[test]
fn a_salvage_restores_lost_objects_and_buckets_and_keeps_later_writes() {
    after_return(async |cluster, client| {
        let sweep = client.store.sweep(false).await.unwrap();
        assert_eq!((sweep.is_stopped, sweep.stray_chunks, sweep.deleted_chunks), (true, 9, 0));
        client.put("c", b"later").await.unwrap();

        let report = salvage(cluster, 0).await;
        assert_eq!((report.restored, report.superseded, report.unreadable), (4, 1, 0));
        assert_eq!(salvage(cluster, 0).await.restored, 0);

        client.store.collect_garbage(true).await.unwrap();
        assert_eq!(client.store.sweep(true).await.unwrap().deleted_chunks, 3);
        assert!(!client.store.is_gc_paused());
        assert_eq!(client.get("a").await.unwrap(), new());
        assert_eq!(client.get("c").await.unwrap(), b"later");
        let late = Client { bucket: client.store.bucket("late").await.unwrap(), ..client };
        assert_eq!(late.get("inline").await.unwrap(), b"small");
    });
}

#[test]
fn a_salvage_keeps_the_old_version_if_the_lost_one_was_swept() {
    after_return(async |cluster, client| {
        assert_eq!(client.store.sweep(true).await.unwrap().deleted_chunks, 9);

        // Node 1 has not returned, so it still has the tombstones of the old chunks.
        assert_eq!(salvage(cluster, 1).await.unreadable, 3);
        assert_eq!(client.get("a").await.unwrap(), old());
    });
}

#[test]
fn chunks_without_a_head_are_copied_to_lost_and_found() {
    after_return(async |_, client| {
        let found = in_new_bucket(&client.store, "found").await;
        assert_eq!(client.store.copy_unreferenced(&found.bucket).await.unwrap().objects, 3);
        client.store.sweep(true).await.unwrap();

        let names = found.store.list_keys(&found.bucket, &everything()).await.unwrap().items;
        assert_eq!(names.len(), KEYS.len());
        for (name, key) in names.iter().zip(KEYS) {
            assert!(name.starts_with(&format!("photos/{key}/")), "{name}");
            assert_eq!(found.get(name).await.unwrap(), new());
        }
    });
}

#[test]
fn objects_without_a_bucket_are_kept_and_copied_to_lost_and_found() {
    after_return(async |cluster, client| {
        // The new bucket has the name of the lost one, but another id.
        let found = in_new_bucket(&client.store, "late").await;
        salvage(cluster, 0).await;
        assert_eq!(client.store.sweep(false).await.unwrap().orphaned_keys, 1);

        assert_eq!(client.store.copy_unreferenced(&found.bucket).await.unwrap().objects, 1);
        let names = found.store.list_keys(&found.bucket, &everything()).await.unwrap().items;
        assert_eq!(found.get(&names[0]).await.unwrap(), b"small");
    });
}

#[test]
fn lifecycle_rules_and_the_abort_of_old_puts_wait_for_a_forced_sweep() {
    after_return(async |cluster, mut client| {
        let rule = LifecycleRule { expiry: Some(Expiry::Days(1)), ..LifecycleRule::default() };
        client.configure(|bucket| bucket.lifecycle = vec![rule.clone()]).await;
        let size = old().len() as u64;
        let open =
            client.store.stage(&client.bucket, "d", size, &mut body(&old()), WriteOptions::default()).await;
        cluster.control().skip_time(DAY * 3);

        assert_eq!(client.store.apply_lifecycle().await.unwrap(), 0);
        client.store.collect_garbage(true).await.unwrap();
        client.store.commit(open.unwrap(), Attributes::default()).await.unwrap();

        client.store.sweep(true).await.unwrap();
        assert_eq!(client.store.apply_lifecycle().await.unwrap(), 3);
    });
}

#[test]
fn a_salvage_restores_the_versions_in_pages_and_their_locks() {
    let protect = |settings: &mut rondel_s3::Settings| {
        settings.encrypts = true;
        settings.has_object_lock = true;
    };
    simulate_versioned(1, protect, async |cluster, clients| {
        let [writer, _, survivor] = &clients[..] else { unreachable!() };
        let old = writer.put_versions(10, 100).await;
        cluster.control().sleep(SPILLED).await;
        cluster.isolate(2);
        cluster.control().sleep(DETECTED).await;
        writer.store.set_legal_hold(&writer.bucket, KEY, Some(old[9]), true).await.unwrap();
        let new = writer.put_versions(10, 100).await;
        cluster.control().sleep(COLLECTED * 2).await;

        recover_on_last_node(cluster).await;
        assert_eq!(survivor.listed_ids(100).await, old);
        let found = in_new_bucket(&survivor.store, "found").await;
        assert_eq!(survivor.store.copy_unreferenced(&found.bucket).await.unwrap().unreadable, 10);

        assert_eq!(salvage(cluster, 0).await.restored, 1);
        survivor.store.sweep(true).await.unwrap();
        assert!(survivor.delete_version(old[9]).await.unwrap_err().is_locked());
        assert_eq!(survivor.listed_ids(100).await, [new, old].concat());
        assert_eq!(survivor.store.check(&survivor.bucket, "").await.unwrap().defects, []);
    });
}
