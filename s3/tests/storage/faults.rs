//! Random requests under random faults, while a node joins. Reads and listings are checked against what was acknowledged,
//! and the chunks against the heads once the cluster is at rest. `S3_SEEDS=N` runs more seeds.

use super::*;
use futures_util::future::join_all;
use md5::{Digest as _, Md5};
use rondel_core::{
    env::Rng,
    testing::{Link, nemesis::Draw},
};
use std::cell::{Cell, RefCell};

const SEEDS: u64 = 3;
const NODES: u32 = 4;
const KEYS: [&str; 4] = ["a", "b/1", "b/2", "c"];
const PART_BYTES: usize = 100;

/// A write of a key: its data, or `None` for a delete.
struct Write {
    data: Option<Vec<u8>>,
    outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Acknowledged,
    /// The write is running or has an unknown outcome, so it may take effect at any time.
    Unknown,
    Refused,
}

impl Outcome {
    fn of<T>(result: &Result<T, Error>) -> Self {
        match result {
            Ok(_) => Self::Acknowledged,
            Err(Error::Unknown) => Self::Unknown,
            Err(Error::Unavailable(_) | Error::Overloaded | Error::DiskFull | Error::NotEnabled) => {
                Self::Refused
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

struct World<'a> {
    cluster: &'a TestCluster,
    seed: u64,
    bucket: Arc<Bucket>,
    /// The store of each node, and the start that it belongs to.
    stores: RefCell<BTreeMap<u32, (u64, Store)>>,
    /// The writes of each key in order. Each key has one writer.
    writes: [RefCell<Vec<Write>>; KEYS.len()],
    is_over: Cell<bool>,
    checked: Cell<u32>,
}

impl World<'_> {
    fn client(&self, node: u32) -> Option<Client> {
        let (cluster, start) = (self.cluster.running(node)?, self.cluster.control().starts(node));
        let mut stores = self.stores.borrow_mut();
        if stores.get(&node).is_none_or(|(of, _)| *of != start) {
            stores.insert(node, (start, Store::start(&cluster, impatient())));
        }
        Some(Client { store: stores[&node].1.clone(), bucket: self.bucket.clone() })
    }

    /// Runs a request on a random node, as a task that dies with it.
    async fn request<T, F>(&self, rng: &mut Rng, request: impl FnOnce(Client) -> F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.cluster.control().sleep(rng.between(Duration::from_millis(100), Duration::from_secs(2))).await;
        let node = u32::try_from(rng.below(NODES.into())).unwrap();
        let client = self.client(node).ok_or(Error::Unavailable("the node is down".into()))?;
        let (request, (done, result)) = (request(client), tokio::sync::oneshot::channel());
        self.cluster.control().node_env(node).spawn("request", async move { drop(done.send(request.await)) });
        result.await.unwrap_or(Err(Error::Unknown))
    }

    fn last_acknowledged(&self, key: usize) -> Option<usize> {
        self.writes[key].borrow().iter().rposition(|write| write.outcome == Outcome::Acknowledged)
    }

    /// Checks that a read which began after the write `since` has seen a state that `is_seen` accepts.
    fn check(&self, key: usize, since: Option<usize>, is_seen: impl Fn(Option<&[u8]>) -> bool) {
        let writes = self.writes[key].borrow();
        let is_possible = |at, write: &Write| match write.outcome {
            Outcome::Acknowledged => Some(at) >= since,
            Outcome::Unknown => true,
            Outcome::Refused => false,
        };
        let is_written = writes
            .iter()
            .enumerate()
            .any(|(at, write)| is_possible(at, write) && is_seen(write.data.as_deref()));
        assert!(
            is_written || since.is_none() && is_seen(None),
            "seed {}: `{}` has a wrong state",
            self.seed,
            KEYS[key]
        );
        self.checked.set(self.checked.get() + 1);
    }

    async fn write(&self, key: usize, mut rng: Rng) {
        while !self.is_over.get() {
            let (len, in_parts) =
                *rng.choose(&[(0, false), (200, false), (1_500, false), (350, true), (1_750, true)]).unwrap();
            let bytes = (len > 0).then(|| data(rng.u64(), len));
            self.writes[key].borrow_mut().push(Write { data: bytes.clone(), outcome: Outcome::Unknown });
            let write = async move |client: Client| match bytes {
                None => client.delete(KEYS[key]).await,
                Some(bytes) if in_parts => client.put_in_parts(KEYS[key], &bytes, PART_BYTES).await.map(drop),
                Some(bytes) => client.put(KEYS[key], &bytes).await.map(drop),
            };
            let outcome = Outcome::of(&self.request(&mut rng, write).await);
            self.writes[key].borrow_mut().last_mut().unwrap().outcome = outcome;
        }
    }

    async fn read(&self, key: usize, rng: &mut Rng) -> bool {
        let since = self.last_acknowledged(key);
        match self.request(rng, async move |client| client.get(KEYS[key]).await).await {
            Ok(bytes) => self.check(key, since, |data| data == Some(&bytes)),
            Err(Error::NoSuchKey) => self.check(key, since, |data| data.is_none()),
            Err(Error::Replaced) => return false,
            failed => return Outcome::of(&failed) == Outcome::Acknowledged,
        }
        true
    }

    async fn list(&self, rng: &mut Rng) -> bool {
        let since: Vec<_> = (0..KEYS.len()).map(|key| self.last_acknowledged(key)).collect();
        let page = self
            .request(rng, async |client| client.store.list_objects(&client.bucket, &everything()).await)
            .await;
        if Outcome::of(&page) != Outcome::Acknowledged {
            return false;
        }
        let items = page.unwrap().items;
        assert!(items.is_sorted_by(|a, b| a.key < b.key), "seed {}: {items:?}", self.seed);
        for (key, since) in since.into_iter().enumerate() {
            let listed = items.iter().find(|item| item.key == KEYS[key]);
            self.check(key, since, |data| match (data, listed) {
                (Some(data), Some(item)) => {
                    item.size == data.len() as u64 && etags(data).contains(&item.etag)
                }
                (data, listed) => data.is_none() && listed.is_none(),
            });
        }
        true
    }

    /// Lets three clients create a key, and returns the values that it may have: the winner's, if one is known.
    async fn contend(&self, key: &str, rng: &mut Rng) -> Vec<Option<Vec<u8>>> {
        let attempts =
            (0..3).map(|_| (data(rng.u64(), [10, 600][rng.index(2)]), rng.fork())).collect::<Vec<_>>();
        let outcomes = join_all(attempts.into_iter().map(async |(bytes, mut rng)| {
            let (key, sent) = (key.to_owned(), bytes.clone());
            (
                self.request(&mut rng, async move |client| client.put_if(&key, &sent, if_absent()).await)
                    .await,
                bytes,
            )
        }));
        let (mut winners, mut unknown, mut has_loser) = (Vec::new(), Vec::new(), false);
        for (result, bytes) in outcomes.await {
            match result {
                Err(Error::PreconditionFailed) => has_loser = true,
                other => match Outcome::of(&other) {
                    Outcome::Acknowledged => winners.push(Some(bytes)),
                    Outcome::Unknown => unknown.push(Some(bytes)),
                    Outcome::Refused => {}
                },
            }
        }
        assert!(winners.len() <= 1, "seed {}: several puts have created `{key}`", self.seed);
        unknown.extend((!has_loser).then_some(None));
        if winners.is_empty() { unknown } else { winners }
    }
}

/// Collects replaced data within seconds, so that the collector races with readers and writers.
fn impatient() -> Config {
    Config { keep_replaced: Duration::from_secs(1), ..config(None) }
}

/// Returns the ETags of data as one piece, and as parts.
fn etags(data: &[u8]) -> [String; 2] {
    let md5s: Vec<u8> = data.chunks(PART_BYTES).flat_map(Md5::digest).collect();
    [hex::encode(Md5::digest(data)), format!("{}-{}", hex::encode(Md5::digest(&md5s)), md5s.len() / 16)]
}

/// Deletes everything, and checks that no chunk is left.
async fn check_nothing_leaks(cluster: &TestCluster, client: &Client, seed: u64) {
    let Client { store, bucket } = client;
    for (key, upload) in store.list_uploads(bucket, &everything(), None).await.unwrap().items {
        store.abort_upload(bucket, &key, upload.id).await.unwrap();
    }
    advance_clocks(cluster, DAY * 2);
    store.collect_garbage(true).await.unwrap();
    store.sweep(true).await.unwrap();
    let checked = store.check(bucket, "").await.unwrap();
    assert_eq!(checked.defects, [], "seed {seed}");
    for key in store.list_keys(bucket, &everything()).await.unwrap().items {
        client.delete(&key).await.unwrap();
    }
    store.collect_garbage(true).await.unwrap();
    assert_eq!(client.chunks().await, 0, "seed {seed}");
}

fn run(seed: u64) {
    simulate(seed, NODES, &impatient(), async |cluster, clients| {
        let control = cluster.control();
        let bucket = clients[0].bucket.clone();
        let stores =
            (0..).zip(clients).map(|(node, client)| (node, (control.starts(node), client.store))).collect();
        let (writes, is_over, checked) = Default::default();
        let world = World { cluster, seed, bucket, stores: RefCell::new(stores), writes, is_over, checked };
        let writers = join_all((0..KEYS.len()).map(|key| world.write(key, control.rng(KEYS[key]))));
        let reader = async {
            let mut rng = control.rng("reader");
            while !world.is_over.get() {
                world.read(rng.index(KEYS.len()), &mut rng).await;
                world.list(&mut rng).await;
            }
        };
        let sweeper = async {
            let mut rng = control.rng("sweeper");
            while !world.is_over.get() {
                Outcome::of(&world.request(&mut rng, async |client| client.store.sweep(true).await).await);
                control.sleep(Duration::from_secs(4)).await;
            }
        };
        let locks = async {
            let (mut rng, mut locks) = (control.rng("locks"), Vec::new());
            while !world.is_over.get() {
                let key = format!("lock {}", locks.len());
                locks.push((world.contend(&key, &mut rng).await, key));
            }
            locks
        };
        let faults = async {
            control.sleep(Duration::from_secs(10)).await;
            cluster.join(NODES).await;
            cluster.commit().await.unwrap();
            Draw::new(NODES).schedule(&mut control.rng("faults")).play(cluster, &Link::perfect()).await;
            world.is_over.set(true);
        };
        let (_, (), (), locks, ()) = tokio::join!(biased; writers, reader, sweeper, locks, faults);
        cluster.settle().await.unwrap();
        assert!(world.checked.get() > 10, "seed {seed}: too few requests have succeeded");

        let (mut rng, client) = (control.rng("at rest"), world.client(0).unwrap());
        for key in 0..KEYS.len() {
            assert!(world.read(key, &mut rng).await, "seed {seed}");
        }
        assert!(world.list(&mut rng).await, "seed {seed}");
        for (possible, key) in locks {
            let found = client
                .get(&key)
                .await
                .inspect_err(|error| assert!(matches!(error, Error::NoSuchKey), "{error}"));
            assert!(possible.contains(&found.ok()), "seed {seed}: `{key}` has a loser's value");
        }
        check_nothing_leaks(cluster, &client, seed).await;
    });
}

#[test]
fn objects_and_listings_reflect_every_acknowledged_write() {
    let seeds = std::env::var("S3_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    (0..seeds).for_each(run);
}
