//! A randomized model of discovery, on the production state machine.
//!
//! A survey asks one peer per step, so a node may pause for any time between two questions. Meanwhile an operator stops,
//! starts and empties nodes, questions get lost, and DNS leads to the wrong peer.

use super::{Discovery, DiscoveryStep, PeerAnswer, PeerSurvey, WaitReason};
use crate::env::Rng;

#[derive(Default)]
struct Machine {
    has_data: bool,
    is_running: bool,
    /// The state machine of a running node without data, and its unfinished survey.
    search: Option<(Discovery, PeerSurvey)>,
    /// A member has admitted the node, which has not saved the cluster state yet.
    is_admitted: bool,
}

struct World {
    machines: Vec<Machine>,
    rng: Rng,
    fault_chance: f64,
}

impl World {
    fn new(seed: u64, size: usize) -> Self {
        let machines = (0..size).map(|_| Machine::default()).collect();
        Self { machines, rng: Rng::from_seed(seed), fault_chance: 0.0 }
    }

    fn start(&mut self, node: usize) {
        // With one founder, only the other rules keep an emptied node from serving a second cluster.
        let discovery = Discovery::new(&node.to_string(), self.rng.u64(), Some(1));
        let has_data = self.machines[node].has_data;
        let search = (!has_data).then(|| (discovery, PeerSurvey::default()));
        self.machines[node] = Machine { has_data, is_running: true, search, is_admitted: false };
    }

    fn stop(&mut self, node: usize, keeps_data: bool) {
        let has_data = self.machines[node].has_data && keeps_data;
        self.machines[node] = Machine { has_data, ..Machine::default() };
    }

    fn ask(&mut self, peer: usize) -> PeerAnswer {
        let is_stale = self.rng.chance(self.fault_chance);
        let machine = &self.machines[if is_stale { self.rng.index(self.machines.len()) } else { peer }];
        match &machine.search {
            _ if !machine.is_running || self.rng.chance(self.fault_chance) => {
                PeerAnswer::Silent(String::new())
            }
            Some((discovery, _)) => PeerAnswer::Empty(discovery.announcement()),
            None => PeerAnswer::Occupied,
        }
    }

    fn step(&mut self, node: usize) {
        let hosts = self.machines.len();
        let machine = &mut self.machines[node];
        machine.has_data |= std::mem::take(&mut machine.is_admitted);
        let Some((discovery, survey)) = &mut machine.search else { return };

        let peer = survey.answers.len();
        if peer < hosts {
            let answer = self.ask(peer);
            self.machines[node].search.as_mut().unwrap().1.answers.insert(peer.to_string(), answer);
            return;
        }

        match discovery.handle_survey(&PeerSurvey { hosts, ..std::mem::take(survey) }) {
            DiscoveryStep::Found => {
                assert!(
                    !self.machines.iter().any(|other| other.has_data || other.is_admitted),
                    "a second cluster"
                );
            }
            DiscoveryStep::Join(_)
                if self.machines.iter().any(|other| other.has_data && other.is_running) => {}
            DiscoveryStep::Join(_) | DiscoveryStep::Wait(_) => return,
        }
        self.machines[node].search = None;
        self.machines[node].is_admitted = true;
    }

    fn steps(&mut self, node: usize, count: usize) {
        (0..count).for_each(|_| self.step(node));
    }
}

#[test]
fn no_node_founds_a_cluster_while_data_exists_and_all_join_once_the_faults_end() {
    for seed in 0..2_000_u16 {
        let size = 2 + usize::from(seed % 4);
        let mut world = World { fault_chance: 0.02, ..World::new(seed.into(), size) };
        for _ in 0..300 {
            let node = world.rng.index(size);
            match world.rng.index(16) {
                _ if !world.machines[node].is_running => world.start(node),
                fault @ 0..3 => world.stop(node, fault == 0),
                count => world.steps(node, count - 2),
            }
        }

        world.fault_chance = 0.0;
        (0..size).for_each(|node| world.start(node));
        (0..5 * size).for_each(|turn| world.steps(turn % size, size + 1));
        assert!(world.machines.iter().all(|machine| machine.has_data), "seed {seed}");
    }
}

#[test]
fn a_peer_that_restarts_or_has_chosen_another_founder_delays_the_founding() {
    let mut discovery = Discovery::new("b", 1, Some(2));
    let mut step = |run, founder: &str| {
        let mut peer = Discovery::new("c", run, Some(2)).announcement();
        peer.founder = Some(founder.to_owned());
        let answers =
            [discovery.announcement(), peer].map(|node| (node.name.clone(), PeerAnswer::Empty(node)));
        discovery.handle_survey(&PeerSurvey { hosts: 1, answers: answers.into() })
    };

    assert_eq!(step(2, "a"), DiscoveryStep::Wait(WaitReason::Unconfirmed("c".into())));
    assert_eq!(step(3, "b"), DiscoveryStep::Wait(WaitReason::FirstRound));
    assert_eq!(step(3, "b"), DiscoveryStep::Found);
}

#[test]
fn a_name_with_too_few_addresses_or_a_node_without_founders_founds_nothing() {
    for (founders, reason) in
        [(Some(3), WaitReason::TooFew { found: 1, needed: 3 }), (None, WaitReason::NoFounder)]
    {
        let mut discovery = Discovery::new("a", 1, founders);
        let answers = [("a".to_owned(), PeerAnswer::Empty(discovery.announcement()))].into();
        assert_eq!(discovery.handle_survey(&PeerSurvey { hosts: 1, answers }), DiscoveryStep::Wait(reason));
    }
}
