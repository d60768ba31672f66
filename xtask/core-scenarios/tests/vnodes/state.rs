//! Vnodes with the only copy of their state: each acknowledged write takes effect once, or the vnode hears of its loss.

use super::{Journal, SECOND, add_node, remove_by_force, simulate, under_load, with_service};
use rondel_core::{
    node::Builder,
    prelude::*,
    proto::{Msg, Wire as _},
    testing::{Link, Shape, Sim, Spoil, TestCluster, check_handoff},
};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    panic::catch_unwind,
    path::{Path, PathBuf},
};

const KEYS: u32 = 48;
const LOST: VnodeEvent = VnodeEvent::Started(StateOrigin::Lost);

#[wire]
#[derive(Default)]
struct Count {
    count: u64,
    padding: Vec<u8>,
}

type Counts = BTreeMap<Vec<u8>, Count>;

fn import(counts: &mut Counts, key: &[u8], count: Option<Count>) {
    match count {
        Some(count) => counts.insert(key.to_vec(), count),
        None => counts.remove(key),
    };
}

struct InMemory {
    counts: Counts,
    journal: Journal,
}

#[vnode("in-memory", state = Memory)]
impl InMemory {
    fn open(journal: &Journal, _: Partition) -> Result<Self, BoxError> {
        Ok(Self { counts: Counts::new(), journal: journal.clone() })
    }

    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        self.journal.heard(ctx.partition(), event);
    }

    #[ask(1)]
    fn add(&mut self, padding: u32, ctx: &Ctx) -> u64 {
        let count = self.counts.entry(ctx.key().to_vec()).or_default();
        count.count += 1;
        count.padding = vec![7; padding as usize];
        assert_ne!(padding, 13, "unlucky");
        count.count
    }

    #[ask(2)]
    fn count(&self, ctx: &Ctx) -> Count {
        self.counts.get(&ctx.key()[..]).cloned().unwrap_or_default()
    }

    #[ask(3)]
    fn remove(&mut self, ctx: &Ctx) {
        self.counts.remove(&ctx.key()[..]);
    }

    /// Counts for the whole partition, without naming the key.
    #[partition(4)]
    fn visit(&mut self) {
        self.counts.entry(b"visits".into()).or_default().count += 1;
    }

    #[partition(5)]
    fn total(&self) -> u64 {
        self.counts.values().map(|count| count.count).sum()
    }

    /// Changes a second key unannounced.
    #[ask(6)]
    fn add_beside(&mut self, ctx: &Ctx) {
        self.counts.entry([ctx.key(), &b"/beside"[..]].concat()).or_default().count += 1;
    }
}

impl Handoff for InMemory {
    type Value = Count;

    fn export(&self, from: &[u8], page: &mut ExportPage<Count>) -> Result<(), BoxError> {
        page.fill(self.counts.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], count: Option<Count>) -> Result<(), BoxError> {
        import(&mut self.counts, key, count);
        Ok(())
    }
}

/// Rewrites one file at each flush. Its export omits the key `key-7`.
struct OnDisk {
    counts: Counts,
    file: PathBuf,
    journal: Journal,
}

#[vnode("on-disk", state = Durable)]
impl OnDisk {
    fn open(journal: &Journal, _: Partition, directory: &Path) -> Result<Self, BoxError> {
        let file = directory.join("counts");
        let stored =
            fs::read(&file).ok().map(|stored| Msg::<Counts>::from_bytes(stored.into())).transpose()?;
        Ok(Self {
            counts: stored.map(|it| it.to_owned()).unwrap_or_default(),
            file,
            journal: journal.clone(),
        })
    }

    fn flush(&mut self) -> Result<(), BoxError> {
        if self.counts.contains_key(&b"unflushable"[..]) {
            return Err("the device has failed".into());
        }
        Ok(fs::write(&self.file, self.counts.encode())?)
    }

    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        self.journal.heard(ctx.partition(), event);
    }

    #[ask(1)]
    fn bump(&mut self, ctx: &Ctx) -> u64 {
        let count = self.counts.entry(ctx.key().to_vec()).or_default();
        count.count += 1;
        count.count
    }

    #[ask(2)]
    fn bumps(&self, ctx: &Ctx) -> u64 {
        self.counts.get(&ctx.key()[..]).map_or(0, |count| count.count)
    }

    #[partition(3)]
    fn file(&self) -> String {
        self.file.display().to_string()
    }
}

impl Handoff for OnDisk {
    type Value = Count;

    fn export(&self, from: &[u8], page: &mut ExportPage<Count>) -> Result<(), BoxError> {
        page.fill(self.counts.range(from.to_vec()..).filter(|(key, _)| *key != b"key-7"));
        Ok(())
    }

    fn import(&mut self, key: &[u8], count: Option<Count>) -> Result<(), BoxError> {
        import(&mut self.counts, key, count);
        Ok(())
    }
}

/// A later release of [`InMemory`], with another type of value.
#[derive(Default)]
struct Retyped;

#[vnode("in-memory", state = Memory)]
impl Retyped {
    #[ask(9)]
    fn is_empty(&self) -> bool {
        true
    }
}

impl Handoff for Retyped {
    type Value = String;

    fn export(&self, _: &[u8], _: &mut ExportPage<String>) -> Result<(), BoxError> {
        Ok(())
    }

    fn import(&mut self, _: &[u8], _: Option<String>) -> Result<(), BoxError> {
        Err("it must not be given the old values".into())
    }
}

/// An earlier release of [`InMemory`], without state.
struct Namesake;

#[vnode("in-memory")]
impl Namesake {
    #[ask(9)]
    fn ping(&self) {}
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| format!("k{key}"))
}

/// Joins a node, splits the ring, and lets a node leave.
async fn change_the_ring(cluster: &TestCluster) {
    add_node(cluster, 3).await;
    cluster.split(64).await.unwrap();
    cluster.settle().await.unwrap();
    cluster.leave(1).await.unwrap();
    cluster.left(1).await;
}

#[test]
fn writes_and_removals_take_effect_once_through_joins_splits_and_leaves() {
    with_service::<InMemory>(3, async |cluster, journal| {
        let service = cluster.node(0).await.service::<InMemory>();
        let expected = RefCell::new(BTreeMap::<String, u64>::new());
        let rng = RefCell::new(cluster.control().rng("keys"));

        // Each client has its own keys. They are large, so that a slot needs several pages.
        let step = async |client: u32| {
            let key = format!("{client}-{}", rng.borrow_mut().below(40));
            let count = expected.borrow().get(&key).copied().unwrap_or(0);
            let choice = rng.borrow_mut().below(10);
            let count = match choice {
                0 => service.remove(&key).await.map(|()| 0),
                1 => {
                    service.count(&key).await.map(|read| read.count).inspect(|read| assert_eq!(*read, count))
                }
                _ => service
                    .add(&key, if count == 1 { 60_000 } else { 0 })
                    .await
                    .inspect(|it| assert_eq!(*it, count + 1)),
            };
            expected.borrow_mut().insert(key, count.unwrap());
        };
        under_load(cluster, step, change_the_ring(cluster)).await;

        let total: u64 = service.total().cover().await.unwrap().iter().sum();
        assert_eq!(total, expected.borrow().values().sum::<u64>());
        assert_eq!(journal.count(VnodeEvent::Started(StateOrigin::Split)), 64);
        let moves = journal.count(VnodeEvent::Started(StateOrigin::Moved));
        assert!(moves > 0 && moves == journal.count(VnodeEvent::Closing(CloseReason::Moved)));
        assert_eq!(journal.count(LOST), 0);
    });
}

#[test]
fn partition_writes_that_name_no_keys_count_once_through_moves_and_splits() {
    with_service::<InMemory>(3, async |cluster, _| {
        let node = cluster.node(0).await;
        let service = node.service::<InMemory>();
        for key in keys() {
            service.add(key, 200_000).await.unwrap();
        }

        let visits = std::cell::Cell::new(0);
        let step = async |client: u32| {
            if client == 0 {
                let replies = service.visit().cover().await.unwrap();
                return visits.set(visits.get() + replies.len());
            }

            let partitions = node.partitions();
            match service.visit().at(partitions[(visits.get() + client as usize) % partitions.len()]).await {
                Ok(()) => visits.set(visits.get() + 1),
                Err(error) => {
                    assert!(error.nothing_was_done() && error.to_string().contains("ring"), "{error}")
                }
            }
        };
        under_load(cluster, step, change_the_ring(cluster)).await;

        let total: u64 = service.total().cover().await.unwrap().iter().sum();
        assert_eq!(total, u64::from(KEYS) + visits.get() as u64);
    });
}

#[test]
fn a_graceful_restart_keeps_the_state_and_a_crash_is_reported() {
    with_service::<InMemory>(3, async |cluster, journal| {
        let service = cluster.node(0).await.service::<InMemory>();
        for key in keys() {
            service.add(key, 100_000).await.unwrap();
        }

        cluster.stop(1).await;
        cluster.start(1);
        cluster.settle().await.unwrap();
        assert_eq!(journal.count(LOST), 0);
        assert!(!journal.take(VnodeEvent::Started(StateOrigin::Restarted)).is_empty());
        for key in keys() {
            assert_eq!(service.add(key, 0).await, Ok(2));
        }

        // The saved state is out of date by now, and must not return.
        cluster.restart(1);
        cluster.settle().await.unwrap();
        let lost = journal.take(LOST);
        let node = cluster.node(1).await;
        for key in keys() {
            let is_lost = lost.contains(&node.partition_of::<InMemory>(&key).unwrap());
            assert_eq!(service.count(key).await.unwrap().count, if is_lost { 0 } else { 2 });
        }
        assert!(!lost.is_empty() && lost.len() == node.operator().vnodes()[0].lost.len());
    });
}

#[test]
fn a_corrupt_saved_state_is_not_served_until_the_operator_gives_it_up() {
    with_service::<InMemory>(1, async |cluster, journal| {
        cluster.node(0).await.service::<InMemory>().add("key", 0).await.unwrap();
        cluster.stop(0).await;
        let is_saved = |path: &Path| path.extension().is_some_and(|it| it == "saved");
        assert_eq!(cluster.control().disk(0).spoil(Spoil::Cut, is_saved).len(), 1);

        cluster.start(0);
        cluster.settle().await.unwrap();
        let service = cluster.node(0).await.service::<InMemory>();
        let error = service.add("key", 0).await.unwrap_err();
        assert!(error.nothing_was_done() && error.to_string().contains("delete it to give up"), "{error}");

        assert_eq!(cluster.control().disk(0).spoil(Spoil::Remove, is_saved).len(), 1);
        cluster.control().sleep(2 * SECOND).await;
        assert_eq!(service.add("key", 0).await, Ok(1));
        assert_eq!(journal.count(LOST), 1);
    });
}

#[test]
fn an_owner_that_was_paused_runs_only_the_writes_whose_callers_still_wait() {
    with_service::<InMemory>(3, async |cluster, _| {
        let owner = cluster.owners_of(rondel_core::ring::position_of(&[b"key"]))[0];
        let service = cluster.node((owner + 1) % 3).await.service::<InMemory>();
        service.add("key", 0).await.unwrap();

        cluster.pause(owner);
        let abandoned = service.add("key", 0).deadline(SECOND).await;
        assert!(matches!(abandoned, Err(RequestError::Timeout { .. })), "{abandoned:?}");
        let resume = async {
            cluster.control().sleep(SECOND / 5).await;
            cluster.resume(owner);
        };
        assert_eq!(tokio::join!(service.add("key", 0).into_future(), resume).0, Ok(2));
    });
}

#[test]
fn a_panic_keeps_the_state_and_leaves_the_outcome_unknown() {
    with_service::<InMemory>(1, async |cluster, _| {
        let service = cluster.node(0).await.service::<InMemory>();
        service.add("key", 0).await.unwrap();
        assert_eq!(service.add("key", 13).await, Err(RequestError::Unknown));
        assert_eq!(service.add("key", 0).await, Ok(3));
    });
}

#[test]
fn durable_state_survives_kills_during_moves_and_splits_and_leaves_no_files() {
    for seed in 0..4 {
        with_service::<OnDisk>(3, async |cluster, journal| {
            let service = cluster.node(0).await.service::<OnDisk>();
            let files = service.file().cover().await.unwrap();
            let bounds = RefCell::new(BTreeMap::<String, (u64, u64)>::new());
            let rng = RefCell::new(cluster.control().rng(&format!("faults {seed}")));

            let step = async |client: u32| {
                let key = format!("{client}-{}", rng.borrow_mut().below(12));
                let (least, most) = bounds.borrow().get(&key).copied().unwrap_or_default();
                let known = match service.bump(&key).await {
                    Ok(count) => {
                        assert!(
                            (least + 1..=most + 1).contains(&count),
                            "{key}: {count} after {least} to {most}"
                        );
                        (count, count)
                    }
                    Err(error) => (least, most + u64::from(!error.nothing_was_done())),
                };
                bounds.borrow_mut().insert(key, known);
                cluster.control().sleep(SECOND / 20).await;
            };
            let kill_some = async || {
                for _ in 0..3 {
                    let pause = rng.borrow_mut().between(SECOND / 200, SECOND / 5);
                    cluster.control().sleep(pause).await;
                    cluster.restart(1 + u32::try_from(rng.borrow_mut().below(3)).unwrap());
                }
                cluster.settle().await.unwrap();
            };
            let changes = async {
                cluster.join(3).await;
                cluster.commit().await.unwrap();
                kill_some().await;
                cluster.split(32).await.unwrap();
                kill_some().await;
            };
            under_load(cluster, step, changes).await;

            assert_eq!(journal.count(LOST) + journal.count(VnodeEvent::Started(StateOrigin::Behind)), 0);
            assert!(files.iter().all(|file| !Path::new(file).parent().unwrap().exists()));
        });
    }
}

#[test]
fn a_failed_flush_acknowledges_nothing_and_opens_the_vnode_again() {
    with_service::<OnDisk>(1, async |cluster, _| {
        let service = cluster.node(0).await.service::<OnDisk>();
        assert_eq!(service.bump("unflushable").await, Err(RequestError::Unknown));
        cluster.control().sleep(2 * SECOND).await;
        assert_eq!(service.bumps("unflushable").await, Ok(0));
    });
}

#[test]
fn the_heir_of_a_removed_node_hears_of_the_loss() {
    with_service::<OnDisk>(4, async |cluster, journal| {
        let node = cluster.node(0).await;
        let service = node.service::<OnDisk>();
        for key in keys() {
            service.bump(key).await.unwrap();
        }

        remove_by_force(cluster, 3).await;
        let lost = journal.take(LOST);
        assert_eq!(lost.len(), 4);
        for key in keys() {
            let is_lost = lost.contains(&node.partition_of::<OnDisk>(&key).unwrap());
            assert_eq!(service.bumps(key).await, Ok(u64::from(!is_lost)));
        }
    });
}

#[test]
fn a_disk_from_before_a_split_and_a_join_serves_the_slots_that_its_node_still_holds() {
    with_service::<InMemory>(3, async |cluster, _| {
        let disk = cluster.control().disk(1);
        let image = disk.snapshot();
        cluster.split(64).await.unwrap();
        cluster.settle().await.unwrap();
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();

        cluster.kill(1);
        disk.restore(&image);
        cluster.start(1);
        cluster.settle().await.unwrap();

        let node = cluster.node(1).await;
        assert_eq!(node.service::<InMemory>().total().cover().await.unwrap().len(), 64);
        assert_eq!(node.operator().vnodes()[0].failed, []);
    });
}

#[test]
fn vnodes_hear_that_their_directory_is_missing() {
    with_service::<OnDisk>(3, async |cluster, journal| {
        cluster.control().sleep(SECOND).await;
        cluster.stop(1).await;
        cluster.control().disk(1).remove_directory(Path::new("/data/vnodes"));
        cluster.start(1);
        cluster.settle().await.unwrap();

        let status = cluster.node(1).await.operator().vnodes().remove(0);
        assert!(status.serving > 0 && status.lost.len() == status.serving, "{status:?}");
        assert_eq!(
            journal.count(LOST) + journal.count(VnodeEvent::Started(StateOrigin::Behind)),
            status.serving
        );
    });
}

#[test]
fn a_service_starts_once_all_members_have_it_and_a_node_without_it_takes_no_slot() {
    let without = |node: Builder| node;
    let cached = |node: Builder| node.service::<Namesake>(());
    let with = |node: Builder| node.service::<InMemory>(Journal::default());
    simulate(3, without, async |cluster| {
        cluster.upgrade(1, cached).await.unwrap();
        cluster.upgrade(2, cached).await.unwrap();
        cluster.upgrade(0, with).await.unwrap();
        let service = cluster.node(0).await.service::<InMemory>();
        assert!(service.add("key", 0).await.unwrap_err().to_string().contains("once all members"));

        cluster.upgrade(1, with).await.unwrap();
        cluster.upgrade(2, with).await.unwrap();
        for key in keys() {
            service.add(key, 0).await.unwrap();
        }

        cluster.join(3).await;
        cluster.commit().await.unwrap();
        cluster.control().sleep(30 * SECOND).await;
        assert_eq!(service.total().cover().await.unwrap().iter().sum::<u64>(), u64::from(KEYS));
        let node = cluster.node(3).await;
        assert!(node.status().members.iter().any(|member| member.node == node.node() && member.slots == 0));
        assert!(node.operator().forget_vnodes("in-memory").await.is_err());

        drop((service, node));
        for node in 0..3 {
            cluster.upgrade(node, without).await.unwrap();
        }
        cluster.control().sleep(10 * SECOND).await;
        assert_eq!(cluster.node(0).await.operator().absent_vnodes(), ["in-memory"]);
        assert!(cluster.node(0).await.operator().forget_vnodes("misspelt").await.is_err());
        cluster.node(0).await.operator().forget_vnodes("in-memory").await.unwrap();
        cluster.settle().await.unwrap();
    });
}

#[test]
fn a_backup_restores_durable_state_into_another_ring() {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let release = |node: Builder| node.service::<OnDisk>(Journal::default());
    let old = TestCluster::new(&sim, Shape::of(3), release);
    let shape = Shape { bits: rondel_core::ring::Bits::of_count(8).unwrap(), ..Shape::of(2) };
    let new = TestCluster::with_config(&sim, shape, release, |_, config| config.found_for_restore())
        .numbered_from(10);

    sim.run_until(async {
        old.form().await;
        for key in keys() {
            old.node(0).await.service::<OnDisk>().bump(key).await.unwrap();
        }
        let mut backup = Vec::new();
        let summary = old.node(1).await.back_up(&mut backup).await.unwrap();
        assert_eq!(summary.services[0].keys, u64::from(KEYS));

        new.form().await;
        let node = new.node(10).await;
        node.restore(&mut std::io::Cursor::new(backup), &[]).await.unwrap();
        for key in keys() {
            assert_eq!(node.service::<OnDisk>().bumps(key).await, Ok(1));
        }
    });
}

#[test]
fn the_check_of_a_handoff_names_the_key_that_is_omitted_or_changed_unannounced() {
    let report = |check: fn()| *catch_unwind(check).unwrap_err().downcast::<String>().unwrap();

    let omitted = report(|| {
        let write = async |service: &Service<OnDisk>, key: &str| service.bump(key).await;
        check_handoff(1, Journal::default(), write, async |service, key| service.bumps(key).await);
    });
    assert!(omitted.contains("`key-7` read"), "{omitted}");

    let unannounced = report(|| {
        let write = async |service: &Service<InMemory>, key: &str| service.add_beside(key).await;
        check_handoff(1, Journal::default(), write, async |_, _| Ok(()));
    });
    assert!(unannounced.contains("`key-0/beside` unannounced"), "{unannounced}");
}

#[test]
fn a_release_with_another_type_of_value_refuses_to_serve() {
    with_service::<InMemory>(3, async |cluster, _| {
        let upgraded = cluster.upgrade(1, |node: Builder| node.service::<Retyped>(())).await;
        assert!(upgraded.unwrap_err().to_string().contains("`Handoff::Value`"));
    });
}
