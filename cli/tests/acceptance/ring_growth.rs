//! The ring grows from 64 to 1,024 partitions under load, with a node down and a backup in progress.

use crate::harness::{Dev, RONDEL, Running, eventually, member, rondel};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nix::sys::signal::Signal;
use rondel_client::{Client, Context, Error, RetryPolicy, Routing, SearchQuery, Value};
use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::runtime::Runtime;

const LIVE: [&str; 3] = ["node1", "node2", "node3"];
/// The archive is larger than the buffers between a node and a stopped backup, so the split interrupts its scan.
const ARCHIVE_KEYS: usize = 512;
const ARCHIVE_VALUE_BYTES: usize = 32 << 10;

/// The progress of the load. Number `n` stands for a document and a consistent key.
#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    /// Completed rounds of listings and searches.
    checked: AtomicUsize,
    must_stop: AtomicBool,
}

fn key(number: usize) -> String {
    format!("key{number:06}")
}

fn document(number: usize) -> Value {
    Value::new("application/json", format!(r#"{{"n_i":{number}}}"#))
}

fn archived(number: usize) -> Vec<u8> {
    let mut bytes = vec![0; ARCHIVE_VALUE_BYTES];
    fastrand::Rng::with_seed(number as u64).fill(&mut bytes);
    bytes
}

/// Returns a client that does not retry, so that every failed request fails the test.
fn client(dev: &Dev, names: &[&str]) -> Client {
    let client = Client::new(names.iter().map(|name| dev.address(name, "pb")));
    client.persisting(RetryPolicy { attempts: 1, despite_refusals: false })
}

#[track_caller]
fn command(dev: &Dev, words: &[&str]) -> String {
    rondel(words.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()])).ok()
}

/// Writes documents and consistent keys, and advances one consistent key by compare-and-set.
async fn write(client: Client, progress: Arc<Progress>) -> Result<(), Error> {
    let (documents, strong) = (client.bucket("documents"), client.typed_bucket("strong", "keys"));
    let (counter, mut version) = (client.typed_bucket("strong", "counter"), Context::default());
    for number in (0..).take_while(|_| !progress.must_stop.load(SeqCst)) {
        documents.put(key(number), document(number), &Context::default()).await?;
        strong.put(key(number), document(number), &Context::default()).await?;
        version = counter.put("count", number.to_string(), &version).await?;
        assert!(documents.get(key(number / 2)).await?.is_some(), "{}", number / 2);
        progress.acknowledged.store(number + 1, SeqCst);
    }
    Ok(())
}

/// Checks that listings have the first `count` keys, and that a search finds the last `searched` of them.
async fn check_queries(client: &Client, count: usize, searched: usize) -> Result<(), Error> {
    for bucket in [client.bucket("documents"), client.typed_bucket("strong", "keys")] {
        let listed = bucket.keys().collect().await?.into_iter().map(|found| found.key.to_vec());
        assert!(listed.take(count).eq((0..count).map(|number| key(number).into_bytes())), "{bucket:?}");
    }
    let (searched, mut found) = (count.saturating_sub(searched)..count, BTreeSet::new());
    for from in searched.clone().step_by(1_000) {
        let query = SearchQuery::new(&format!("n_i:[{from} TO {}]", count.min(from + 1_000) - 1));
        let results = client.search_index("documents").search(&query.page(0, 1_000)).await?;
        found.extend(results.documents.iter().map(|document| document.key().unwrap().to_owned()));
    }
    assert_eq!(found, searched.map(key).collect());
    Ok(())
}

/// Checks the values of the archive, and of the first `count` documents and consistent keys.
async fn check_values(client: &Client, count: usize) -> Result<(), Error> {
    let small = (0..count).flat_map(|number| {
        [client.bucket("documents"), client.typed_bucket("strong", "keys")]
            .map(|bucket| (bucket, number, document(number).bytes.to_vec()))
    });
    let all =
        small.chain((0..ARCHIVE_KEYS).map(|number| (client.bucket("archive"), number, archived(number))));
    let check = async |(bucket, number, expected): (rondel_client::Bucket, usize, Vec<u8>)| {
        let values = bucket.get(key(number)).await?.map(|object| object.values).unwrap_or_default();
        assert!(values.len() == 1 && values[0].bytes == expected, "key {number} of {bucket:?}");
        Ok(())
    };
    stream::iter(all).map(Ok).try_for_each_concurrent(8, check).await
}

/// Starts a backup, and stops its process once it has begun to write. Returns it with its directory.
fn interrupted_backup(dev: &Dev) -> (Running, PathBuf) {
    let (admins, mut attempts) = (LIVE.map(|name| dev.address(name, "admin")).join(","), 0..);
    eventually("a backup that is stopped before its end", || {
        let folder = dev.scratch(&format!("backup{}", attempts.next()?));
        let arguments = ["backup", "create", folder.to_str()?, "--admin", &admins];
        let mut backup = Running::spawn(Command::new(RONDEL).args(arguments));
        let has_begun = || fs::read_dir(folder.join("files")).is_ok_and(|files| files.count() > 0);
        eventually("the beginning of a backup", || (has_begun() || !backup.runs()).then_some(()));
        if !backup.runs() {
            backup.ended().ok();
            return None;
        }
        backup.signal(Signal::SIGSTOP);
        Some((backup, folder))
    })
}

#[test]
fn nothing_fails_or_goes_missing_while_the_ring_grows() {
    let (mut dev, runtime) = (Dev::start(4), Runtime::new().unwrap());
    command(&dev, &["bucket-type", "create", "strong", "consistent=true", "--activate"]);
    let setup = Client::new(LIVE.map(|name| dev.address(name, "pb")));
    let index = setup.search_index("documents");
    let prepared = runtime.block_on(async {
        index.create("_yz_default").await?;
        index.attach(&setup.bucket("documents")).await?;
        let archive = setup.bucket("archive");
        let put =
            async |number| archive.put(key(number), archived(number), &Context::default()).await.map(drop);
        stream::iter(0..ARCHIVE_KEYS).map(Ok).try_for_each_concurrent(8, put).await
    });
    prepared.unwrap();
    dev.settle();
    eventually("an index that is built", || runtime.block_on(index.search(&SearchQuery::new("*:*"))).ok());
    dev.steer("kill", "node4").ok();
    eventually("a node that all see down", || {
        LIVE.iter().all(|name| member(&dev.status_of(name), "node4")["state"] == "down").then_some(())
    });

    let progress = Arc::<Progress>::default();
    let writer = runtime.spawn(write(client(&dev, &LIVE).with_routing(Routing::Owners), progress.clone()));
    let (reader, seen) = (client(&dev, &LIVE), progress.clone());
    let checker = runtime.spawn(async move {
        while !seen.must_stop.load(SeqCst) {
            check_queries(&reader, seen.acknowledged.load(SeqCst), 50).await?;
            seen.checked.fetch_add(1, SeqCst);
        }
        Ok::<_, Error>(())
    });
    // Waits for 50 more writes and two more rounds of queries. A task that has ended reports its error below.
    let load_goes_on = || {
        let (written, checked) = (progress.acknowledged.load(SeqCst), progress.checked.load(SeqCst));
        eventually("more load", || {
            let has_advanced = progress.acknowledged.load(SeqCst) >= written + 50
                && progress.checked.load(SeqCst) >= checked + 2;
            (has_advanced || writer.is_finished() || checker.is_finished()).then_some(())
        });
    };
    load_goes_on();
    let before_backup = progress.acknowledged.load(SeqCst);
    let (backup, folder) = interrupted_backup(&dev);
    dev.members(&["partitions", "1024"]).ok();
    dev.members(&["plan"]).ok();
    dev.members(&["commit"]).ok();
    let has_grown = |name: &&str| dev.status_of(name)["cluster"]["partitions"] == 1_024;
    eventually("the larger ring", || LIVE.iter().all(has_grown).then_some(()));
    backup.signal(Signal::SIGCONT);
    load_goes_on();
    backup.ended().ok();
    progress.must_stop.store(true, SeqCst);
    runtime.block_on(writer).unwrap().unwrap();
    runtime.block_on(checker).unwrap().unwrap();

    // The node that has missed the split answers for everything.
    dev.steer("start", "node4").ok();
    dev.settle();
    assert!(has_grown(&"node4"));
    let (count, returned) = (progress.acknowledged.load(SeqCst), client(&dev, &["node4"]));
    runtime.block_on(check_values(&returned, count)).unwrap();
    runtime.block_on(check_queries(&returned, count, count)).unwrap();
    let counted = runtime.block_on(returned.typed_bucket("strong", "counter").get("count")).unwrap().unwrap();
    assert_eq!(counted.value().text(), Some(&*(count - 1).to_string()));
    dev.interrupt();

    let restored = Dev::start(1);
    command(&restored, &["backup", "restore", folder.to_str().unwrap()]);
    runtime.block_on(check_values(&client(&restored, &["node1"]), before_backup)).unwrap();
}
