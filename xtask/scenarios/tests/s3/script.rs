//! Runs scripts on one key of two buckets, `east` and `west`, that replicate to each other and mirror deletes.
//!
//! The steps are those of the model of replication. The n-th write is called `2n`, and its lifecycle marker `2n + 1`. The
//! real couriers run, but the link between the buckets passes only the request that a step names.

use super::{fixture::*, receiver::replicate, *};
use futures_util::future::BoxFuture;
use rondel_core::vnode::BoxError;
use rondel_s3::{
    CurrentRecord, Event, EventBatch, Expiry, LifecycleRule, NotificationRule, OutboxTransport, Replication,
    RequestOptions, Settings, VersionRecord, VersionState,
};
use std::sync::Mutex;

/// Long enough for a courier to come back to a version after its backoff.
const RETRIED: Duration = Duration::from_secs(150);

/// A version and the current record, as a request or a backup carries them.
#[derive(Clone)]
struct Parcel {
    version: Option<(VersionRecord, Vec<u8>)>,
    state: VersionState,
}

/// What the link does with requests.
#[derive(Default)]
enum Gate {
    #[default]
    Closed,
    Open,
    /// Takes one request from this bucket for this serial, where 0 is the record alone. A slow one is kept and fails.
    One {
        source: String,
        serial: u128,
        is_slow: bool,
    },
}

struct Link {
    store: Store,
    gate: Mutex<Gate>,
    /// The slow request, and the name of its destination.
    in_flight: Mutex<Option<(String, Parcel)>>,
    /// The last event of each bucket.
    announced: Mutex<BTreeMap<String, Event>>,
}

struct World<'a> {
    cluster: &'a TestCluster,
    link: Arc<Link>,
    sites: BTreeMap<&'static str, Client>,
    serials: BTreeMap<u32, u128>,
    backup: Vec<Parcel>,
}

/// Runs steps that are separated by semicolons, and panics at the first expectation that fails.
pub(super) fn run(script: &str) {
    simulate(1, 1, &config(), async |cluster, clients| {
        let store = clients[0].store.clone();
        let link = Arc::new(Link {
            store: store.clone(),
            gate: Mutex::default(),
            in_flight: Mutex::default(),
            announced: Mutex::default(),
        });
        cluster.control().spawn("outbox", store.deliver_outbox(link.clone()));

        let mut world =
            World { cluster, link, sites: BTreeMap::new(), serials: [(0, 0)].into(), backup: Vec::new() };
        for (site, other) in [("east", "west"), ("west", "east")] {
            let client = world.create(site, other).await;
            world.sites.insert(site, client);
        }
        for step in script.split(';').map(str::trim) {
            world.step(step).await;
        }
    });
}

impl World<'_> {
    async fn create(&self, name: &str, destination: &str) -> Client {
        let store = self.link.store.clone();
        let bucket = store.create_bucket(name, owner(), BTreeMap::new()).await.unwrap();
        let mut client = Client { store, bucket };
        client.make_versioned(&|settings| replicate_to(settings, destination)).await;

        client.store.set_mirror_deletes(&client.bucket, true).await.unwrap();
        let mut rule = NotificationRule::default();
        rule.target = "hook".into();
        rule.events = vec!["s3:ObjectCreated:*".into(), "s3:ObjectRemoved:*".into()];
        client.configure(|bucket| bucket.change_settings(|it| it.notifications = vec![rule.clone()])).await;
        client
    }

    async fn step(&mut self, step: &str) {
        if step == "settle" {
            *self.link.gate.lock().unwrap() = Gate::Open;
            self.cluster.control().sleep(RETRIED).await;
            *self.link.gate.lock().unwrap() = Gate::Closed;
            return assert_eq!(self.link.store.pending_backlogs().await.unwrap(), []);
        }

        let (site, rest) = step.split_once(' ').unwrap();
        let verb = rest.trim_end_matches(|it: char| it.is_ascii_digit() || it == ' ');
        let number = rest[verb.len()..].trim().parse().unwrap_or(0);
        let mut client = self.sites[site].clone();

        if !self.act(&mut client, verb, number).await {
            assert!(self.holds(&client, verb, number).await, "{step}: {:?}", self.listing(&client).await);
        }
        *self.sites.get_mut(site).unwrap() = client;
    }

    /// Returns false if the verb is that of an expectation.
    async fn act(&mut self, client: &mut Client, verb: &str, number: u32) -> bool {
        let store = self.link.store.clone();
        match verb {
            "put" => drop(
                self.serials
                    .insert(number, client.put(KEY, &data(number.into(), 10)).await.unwrap().serial()),
            ),
            "delete" => {
                client.delete(KEY).await.unwrap();
                self.name_current(client, number).await;
            }
            "delete by id" => client.delete_version(VersionId::Unique(self.serials[&number])).await.unwrap(),
            "expire" => {
                self.apply(
                    client,
                    LifecycleRule { expiry: Some(Expiry::Days(1)), ..LifecycleRule::default() },
                )
                .await;
                self.name_current(client, number + 1).await;
            }
            "cleans up" => {
                let rule = LifecycleRule {
                    noncurrent_days: Some(1),
                    removes_expired_markers: true,
                    ..<_>::default()
                };
                self.apply(client, rule).await;
            }
            "send" => assert!(self.pass(client, number, false).await, "{number} is not pending"),
            "send slowly" => assert!(self.pass(client, number, true).await, "{number} is not pending"),
            "slow request lands" => {
                let (destination, parcel) = self.link.in_flight.lock().unwrap().take().unwrap();
                self.link.land(&destination, parcel).await.unwrap();
            }
            "disable" | "enable" => client.configure(|bucket| bucket.change_settings(swap_rules)).await,
            "loses its rules" => {
                client.configure(|bucket| bucket.change_settings(|it| it.replication = None)).await
            }
            "fails back" => {
                client.configure(|bucket| bucket.change_settings(|it| replicate_to(it, "east"))).await;
                store.set_mirror_deletes(&client.bucket, true).await.unwrap();
                client.configure(|_| {}).await;
            }
            "resync" => drop(store.resync(&client.bucket, "").await.unwrap()),
            "reinstate" => drop(store.reinstate(&client.bucket, &ListRequest::default(), 0).await.unwrap()),
            "backup" => self.backup = backup(client).await,
            "restore" => restore(client, &self.backup).await,
            "gets a new destination" => {
                let west = self.create("rebuilt", "east").await;
                self.sites.insert("west", west);
                client.configure(|bucket| bucket.change_settings(|it| replicate_to(it, "rebuilt"))).await;
            }
            _ => return false,
        }
        true
    }

    async fn holds(&self, client: &Client, verb: &str, number: u32) -> bool {
        let listing = self.listing(client).await;
        let shown = listing.iter().find(|(_, is_shown)| *is_shown).map(|(number, _)| *number);
        let current =
            client.store.version(&client.bucket, KEY, None).await.ok().filter(|it| it.object.is_some());
        assert_eq!(current.map(|version| version.serial()), shown.map(|number| self.serials[&number]));

        let keys = client.store.list_objects(&client.bucket, &everything()).await.unwrap().items;
        assert_eq!(keys.len(), usize::from(shown.is_some()));

        let id = Some(VersionId::Unique(self.serials[&number]));
        match verb {
            "shows" => shown == Some(number),
            "shows nothing" => shown.is_none(),
            "holds" => client.get_version(KEY, id).await.is_ok_and(|bytes| bytes == data(number.into(), 10)),
            "announces Put" | "announces Delete" => {
                let event = self.link.announced.lock().unwrap()[&client.bucket.name].clone();
                Some(event.version) == id && verb == format!("announces {:?}", event.kind)
            }
            "lacks" => listing.iter().all(|(held, _)| *held != number),
            _ => {
                let version = client.store.version(&client.bucket, KEY, id).await.unwrap();
                let status = client.store.replication_status(&client.bucket, KEY, &version).await.unwrap();
                verb == format!("reports {}", status.map_or("nothing for".into(), |it| format!("{it:?}")))
            }
        }
    }

    /// Returns each version's number, and whether it is the current object.
    async fn listing(&self, client: &Client) -> Vec<(u32, bool)> {
        let number =
            |id| self.serials.iter().find(|(_, serial)| VersionId::Unique(**serial) == id).map(|(it, _)| *it);
        let page = client.store.list_versions(&client.bucket, &everything(), None).await.unwrap();
        page.items
            .iter()
            .map(|item| (number(item.id).unwrap(), item.is_latest && item.object.is_some()))
            .collect()
    }

    async fn name_current(&mut self, client: &Client, number: u32) {
        self.serials.insert(number, client.store.current_serial(&client.bucket, KEY).await.unwrap().unwrap());
    }

    async fn apply(&self, client: &mut Client, rule: LifecycleRule) {
        client.configure(|bucket| bucket.lifecycle = vec![rule.clone()]).await;
        self.cluster.control().skip_time(DAY * 3);
        client.store.apply_lifecycle().await.unwrap();
        client.configure(|bucket| bucket.lifecycle.clear()).await;
    }

    /// Waits until a courier has offered the request, and returns whether one has.
    async fn pass(&self, client: &Client, number: u32, is_slow: bool) -> bool {
        let source = client.bucket.name.clone();
        *self.link.gate.lock().unwrap() = Gate::One { source, serial: self.serials[&number], is_slow };

        for _ in 0..RETRIED.as_secs() * 10 {
            let is_taken = matches!(*self.link.gate.lock().unwrap(), Gate::Closed);
            self.cluster.control().sleep(Duration::from_secs(1)).await;
            if is_taken {
                return true;
            }
        }
        false
    }
}

fn replicate_to(settings: &mut Settings, bucket: &str) {
    replicate(settings);
    settings.replication.as_mut().unwrap().bucket = bucket.into();
}

fn swap_rules(settings: &mut Settings) {
    let to = settings.replication.as_mut().unwrap();
    std::mem::swap(&mut to.rules, &mut to.disabled_rules);
}

/// Returns the versions in the order of a restore.
async fn backup(Client { store, bucket }: &Client) -> Vec<Parcel> {
    let page = store.version_page(bucket, KEY, None).await.unwrap();
    let mut parcels = Vec::new();
    for version in page.versions.iter().rev() {
        parcels.push(Parcel::of(store, bucket, Some(version), page.current).await.unwrap());
    }

    let newest_object = page.versions.iter().rev().rposition(|version| version.object.is_some());
    parcels[..=newest_object.unwrap_or(0)].rotate_right(1);
    parcels
}

async fn restore(client: &Client, backup: &[Parcel]) {
    let mut options = RequestOptions::default();
    options.backup_id = Some(7);
    let store = client.store.with(options);

    for Parcel { version, state } in backup.iter().cloned() {
        let (record, bytes) = version.unwrap();
        if store.would_restore(&client.bucket, KEY, &record, false).await.unwrap() {
            store.restore_with(&client.bucket, KEY, record, state, &mut body(&bytes), false).await.unwrap();
        }
    }
}

impl Parcel {
    async fn of(
        store: &Store,
        bucket: &Bucket,
        version: Option<&Version>,
        current: Option<CurrentRecord>,
    ) -> Result<Self, Error> {
        let mut state = version.map(Version::state).unwrap_or_default();
        state.current = current;
        let Some(version) = version else { return Ok(Self { version: None, state }) };

        let record = store.record(bucket, KEY, version).await?;
        let mut bytes = Vec::new();
        if version.object.is_some() {
            let download = store.read_unmetered(bucket, KEY, version, 0..record.size).await?;
            bytes = download.map_ok(|frame| frame.to_vec()).try_concat().await?;
        }
        Ok(Self { version: Some((record, bytes)), state })
    }
}

impl Link {
    /// Returns whether an admitted request is slow.
    fn admit(&self, bucket: &Bucket, version: Option<&Version>) -> Result<bool, String> {
        let mut gate = self.gate.lock().unwrap();
        match *gate {
            Gate::Open => Ok(false),
            Gate::One { ref source, serial, is_slow }
                if *source == bucket.name && serial == version.map_or(0, Version::serial) =>
            {
                *gate = Gate::Closed;
                Ok(is_slow)
            }
            _ => Err("the request is lost".into()),
        }
    }

    async fn land(&self, destination: &str, Parcel { version, state }: Parcel) -> Result<(), Error> {
        let bucket = self.store.bucket(destination).await?;
        match version {
            Some((record, bytes)) => {
                self.store.put_replica(&bucket, KEY, record, state, &mut body(&bytes)).await
            }
            None => self.store.mirror_record(&bucket, KEY, state.current.unwrap()).await,
        }
    }
}

impl OutboxTransport for Link {
    fn send_events<'a>(
        &'a self,
        _: Option<&'a Bucket>,
        batch: &'a EventBatch,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        let last = batch.events.last().map(|event| (batch.bucket.clone(), event.clone()));
        self.announced.lock().unwrap().extend(last);
        Box::pin(async { Ok(()) })
    }

    fn send_version<'a>(
        &'a self,
        _: &'a Bucket,
        _: &'a Replication,
        _: &'a str,
        _: &'a Version,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        unreachable!("each request carries the current record")
    }

    fn mirror<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        _: &'a str,
        version: Option<&'a Version>,
        record: CurrentRecord,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            let is_slow = self.admit(bucket, version)?;
            let parcel = Parcel::of(&self.store, bucket, version, Some(record)).await?;
            if is_slow {
                *self.in_flight.lock().unwrap() = Some((to.bucket.clone(), parcel));
                return Err("the request has timed out".into());
            }
            Ok(self.land(&to.bucket, parcel).await?)
        })
    }
}
