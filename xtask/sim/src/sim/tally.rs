//! CRDT workload under the same faults: clients that update maps, and the checks of the final values.
//!
//! An update atomically increments a counter and adds its number to two sets. Clients remove numbers that they have
//! read from one of the sets. So the other set lists every applied update, and the counter must equal their sum,
//! whatever responses the clients received.

use super::run::{Violation, at_node};
use parking_lot::Mutex;
use rondel_core::{
    Cluster,
    env::Rng,
    request::{Need, Options},
    testing::TestCluster,
};
use rondel_dt::{Change, Client, Config, Field, Key, Kind, MapChange, MapKey, UpdateError, Value};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How many maps there are.
const MAPS: u64 = 3;
/// How many clients change them.
pub(super) const CLIENTS: u32 = 2;
/// The default upper bound of a client's pause between updates.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(600);
/// The longest that an update or a read waits.
const UPDATE_MAX: Duration = Duration::from_secs(8);
/// How long a map may be unreadable once all is healed.
const UNREADABLE_MAX: Duration = Duration::from_secs(75);
/// How likely a client removes something that it has read.
const REMOVAL_CHANCE: f64 = 0.25;

/// What the clients know of their updates, by number.
#[derive(Clone, Default)]
pub(super) struct Tally(Arc<Mutex<BTreeMap<u32, Update>>>);

#[derive(Debug, Clone, Copy)]
struct Update {
    map: u64,
    made: UpdateOutcome,
    /// Whether its number was removed again.
    removed: UpdateOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UpdateOutcome {
    No,
    Perhaps,
    Yes,
}

impl UpdateOutcome {
    /// Classifies a response. `None` means that the client's node was gone.
    fn of<T>(told: Option<Result<T, UpdateError>>) -> Self {
        match told {
            Some(Ok(_)) => Self::Yes,
            Some(Err(error)) if error.nothing_was_done() => Self::No,
            _ => Self::Perhaps,
        }
    }
}

/// The contents of a map.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MapContents {
    pub(super) counted: i128,
    pub(super) made: BTreeSet<u32>,
    pub(super) left: BTreeSet<u32>,
}

impl Tally {
    /// Updates maps until the given simulation time, with a bounded random pause between updates.
    pub(super) async fn work(self, cluster: TestCluster, client: u32, until: Duration, pause_max: Duration) {
        let control = cluster.control();
        let mut rng = control.rng(&format!("data types {client}"));
        while control.elapsed() < until {
            let up: Vec<_> = cluster.nodes().into_iter().filter(|node| cluster.is_serving(*node)).collect();
            if let Some(node) = rng.choose(&up).and_then(|node| cluster.running(*node)) {
                self.step(&cluster, &node, &mut rng).await;
            }
            control.sleep(rng.between(Duration::ZERO, pause_max)).await;
        }
    }

    async fn step(&self, cluster: &TestCluster, node: &Cluster, rng: &mut Rng) {
        let number = rng.below(MAPS);
        let deadline = Duration::from_millis([500, 2_000, 8_000][rng.index(3)]);
        let map = map(node, number, Options { deadline, ..Options::default() });
        // A paused node answers late.
        let patience = deadline + Duration::from_secs(1);
        if !rng.chance(REMOVAL_CHANCE) {
            let update = self.begin(number);
            let told = async move { map.update(change(update), None).await };
            let made = UpdateOutcome::of(at_node(cluster.control(), node, patience, told).await);
            self.note(update, |known| known.made = made);
            return;
        }
        let reader = map.clone();
        let read = at_node(cluster.control(), node, patience, async move { reader.fields().await }).await;
        let Some(Ok((fields, seen))) = read else { return };
        let Some(update) = said(fields).left.first().copied() else { return };
        // From here on the element may be removed, even if this client gets no response.
        self.note(update, |known| known.removed = known.removed.max(UpdateOutcome::Perhaps));
        let removal = MapChange::new().take("left", [update.to_string()]);
        let told = async move { map.update(removal, Some(&seen)).await };
        let removed = UpdateOutcome::of(at_node(cluster.control(), node, patience, told).await);
        self.note(update, |known| known.removed = known.removed.max(removed));
    }

    fn begin(&self, map: u64) -> u32 {
        let mut updates = self.0.lock();
        let number = updates.last_key_value().map_or(1, |(last, _)| last + 1);
        updates.insert(number, Update { map, made: UpdateOutcome::Perhaps, removed: UpdateOutcome::No });
        number
    }

    fn note(&self, update: u32, note: impl FnOnce(&mut Update)) {
        if let Some(known) = self.0.lock().get_mut(&update) {
            note(known);
        }
    }

    /// After healing, checks every map on every ready node against the clients' history.
    pub(super) async fn check(&self, cluster: &TestCluster) -> Vec<Violation> {
        let mut violations = Vec::new();
        for node in cluster.nodes().into_iter().filter(|node| cluster.is_serving(*node)) {
            for number in 0..MAPS {
                let problem = match read(cluster, node, number).await {
                    Some(said) => self.problem(number, &said),
                    None => Some("it can't be read though all is healed".to_owned()),
                };
                violations
                    .extend(problem.map(|problem| {
                        Violation(format!("map {number} as node {node} reads it: {problem}"))
                    }));
            }
        }
        violations
    }

    /// Checks the maps that a node returns. No update may be in flight.
    pub(super) async fn look(&self, cluster: &TestCluster, node: u32) -> Vec<String> {
        let mut problems = Vec::new();
        for number in 0..MAPS {
            let Some(running) = cluster.running(node) else { return problems };
            let map = map(&running, number, Options { deadline: UPDATE_MAX, ..Options::default() });
            let read = async move { map.fields().await };
            let answer = at_node(cluster.control(), &running, UPDATE_MAX, read).await;
            if let Some(Ok((fields, _))) = answer {
                problems
                    .extend(self.problem(number, &said(fields)).map(|what| format!("map {number}: {what}")));
            }
        }
        problems
    }

    fn problem(&self, map: u64, said: &MapContents) -> Option<String> {
        let updates = self.0.lock();
        let ours = updates.iter().filter(|(_, update)| update.map == map);
        let which = |wanted: &dyn Fn(&Update) -> bool| -> BTreeSet<u32> {
            ours.clone().filter(|(_, update)| wanted(update)).map(|(number, _)| *number).collect()
        };
        let lost = &which(&|update| update.made == UpdateOutcome::Yes) - &said.made;
        let invented = &said.made - &which(&|update| update.made != UpdateOutcome::No);
        let sum: i128 = said.made.iter().map(|update| i128::from(amount(*update))).sum();
        let removed_lost = &(&said.made - &which(&|update| update.removed != UpdateOutcome::No)) - &said.left;
        let came_back = &said.left & &which(&|update| update.removed == UpdateOutcome::Yes);
        let stray = &said.left - &said.made;
        if !lost.is_empty() {
            Some(format!("updates {lost:?} were acknowledged and are lost"))
        } else if !invented.is_empty() {
            Some(format!(
                "updates {invented:?} are there, but their clients were told that they were not made"
            ))
        } else if said.counted != sum {
            Some(format!("it has counted {} for updates that come to {sum}", said.counted))
        } else if !removed_lost.is_empty() {
            Some(format!("numbers {removed_lost:?} are gone that nobody has removed"))
        } else if !came_back.is_empty() || !stray.is_empty() {
            Some(format!("numbers {came_back:?} {stray:?} are there that were removed, or never added"))
        } else {
            None
        }
    }
}

fn map(node: &Cluster, number: u64, options: Options) -> MapKey {
    // A link carries only keys whose bucket type exists.
    let key = Key::new("default", "tallies", number.to_string()).expect("a short name is a good one");
    Client::new(node, Config::default()).map(key).with_options(options)
}

/// An update's increment. It differs from the next update's, and is sometimes negative.
pub(super) fn amount(update: u32) -> i64 {
    i64::from(update % 11) - 2
}

pub(super) fn change(update: u32) -> MapChange {
    let name = update.to_string();
    let made = Change::Gset(vec![name.clone().into()]);
    MapChange::new().count("counted", amount(update)).update("made", made).add("left", [name])
}

async fn read(cluster: &TestCluster, node: u32, number: u64) -> Option<MapContents> {
    let all = Options { need: Need::All, deadline: Duration::from_secs(8), ..Options::default() };
    let until = cluster.control().elapsed() + UNREADABLE_MAX;
    while cluster.control().elapsed() < until {
        let map = map(&cluster.running(node)?, number, all.clone());
        if let Ok((fields, _)) = map.fields().await {
            return Some(said(fields));
        }
        cluster.control().sleep(Duration::from_secs(1)).await;
    }
    None
}

pub(super) fn said(fields: BTreeMap<Field, Value>) -> MapContents {
    let numbers = |name, kind| match fields.get(&Field::new(name, kind)) {
        Some(Value::Set(set) | Value::Gset(set)) => {
            set.iter().filter_map(|it| std::str::from_utf8(it).ok()?.parse().ok()).collect()
        }
        _ => BTreeSet::new(),
    };
    let counted = match fields.get(&Field::new("counted", Kind::Counter)) {
        Some(Value::Counter(counted)) => *counted,
        _ => 0,
    };
    MapContents { counted, made: numbers("made", Kind::Gset), left: numbers("left", Kind::Set) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_promise_is_named() {
        let tally = Tally::default();
        for made in [UpdateOutcome::Yes, UpdateOutcome::Yes, UpdateOutcome::Perhaps, UpdateOutcome::No] {
            let update = tally.begin(0);
            tally.note(update, |known| known.made = made);
        }
        tally.note(2, |known| known.removed = UpdateOutcome::Yes);
        let said = |made: &[u32], left: &[u32], more: i128| {
            let counted: i128 = made.iter().map(|update| i128::from(amount(*update))).sum();
            let of = |numbers: &[u32]| numbers.iter().copied().collect();
            tally.problem(0, &MapContents { counted: counted + more, made: of(made), left: of(left) })
        };
        assert_eq!((said(&[1, 2], &[1], 0), said(&[1, 2, 3], &[1, 3], 0)), (None, None));
        for (broken, says) in [
            (said(&[2], &[], 0), "{1} were acknowledged"),
            (said(&[1, 2, 4], &[1, 4], 0), "{4} are there"),
            (said(&[1, 2], &[1], 1), "has counted"),
            (said(&[1, 2], &[], 0), "{1} are gone"),
            (said(&[1, 2], &[1, 2], 0), "{2} {} are there"),
        ] {
            assert!(broken.as_ref().is_some_and(|text| text.contains(says)), "{broken:?} instead of {says}");
        }
    }
}
