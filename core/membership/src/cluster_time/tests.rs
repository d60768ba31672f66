//! Scripted and random histories of polls. All boot clocks show the true time, so an offset is a clock's error.

use super::*;
use crate::env::Rng;

const POLL_MS: u64 = 10_000;
const POLLS_PER_PERIOD: u64 = 12;
const YEAR_MS: i64 = 365 * 86_400_000;
const RIGHT: ClockOffsets = ClockOffsets { now_ms: 0, passed_ms: Some(0) };

fn start(wall: i64, steady: SteadyTime) -> Timekeeper {
    Timekeeper::new(wall, steady, None, POLLS_PER_PERIOD * POLL_MS)
}

fn restart(keeper: &Timekeeper, wall: i64, downtime_ms: i64) -> Timekeeper {
    let floor = keeper.floor().map(|floor| floor - downtime_ms);
    Timekeeper::new(wall, keeper.steady().rebased(-downtime_ms), floor, POLLS_PER_PERIOD * POLL_MS)
}

fn sample(wall: i64, steady: Option<i64>) -> ClockSample {
    ClockSample { wall: OffsetRange { low: wall, high: wall }, steady, floor: None }
}

fn reply(keeper: &Timekeeper, wall: i64) -> ClockSample {
    ClockSample { floor: keeper.floor(), ..sample(wall, keeper.steady().offset()) }
}

fn founder(wall: i64) -> Timekeeper {
    let mut keeper = start(wall, SteadyTime::Unknown);
    keeper.finish_poll(&[sample(wall, None)], 1, 0);
    keeper
}

#[test]
fn a_new_store_destroys_nothing_until_a_majority_replies() {
    let mut keeper = start(YEAR_MS, SteadyTime::Unknown);
    keeper.finish_poll(&[sample(YEAR_MS, None)], 3, POLL_MS);
    assert_eq!(keeper.offsets().passed_ms, None);

    keeper.finish_poll(&[sample(YEAR_MS, None), sample(0, None)], 3, POLL_MS);
    assert_eq!(keeper.offsets().passed_ms, Some(0));
}

#[test]
fn an_upgraded_store_takes_the_earlier_of_its_estimate_and_the_majority() {
    for (estimate, walls) in [(0, YEAR_MS), (YEAR_MS, 0)] {
        let mut keeper = start(walls, SteadyTime::AtMost(estimate));
        keeper.finish_poll(&[sample(walls, None); 3], 3, POLL_MS);
        assert_eq!(keeper.steady().offset(), Some(0));
    }
}

#[test]
fn clocks_that_are_reset_do_not_take_stamps_back_by_an_earlier_outage() {
    const OUTAGE_MS: i64 = 36_000_000;
    let mut keeper = restart(&founder(0), 0, OUTAGE_MS);
    keeper.finish_poll(&[sample(0, Some(-OUTAGE_MS)); 3], 3, POLL_MS);

    let mut keeper = restart(&keeper, -YEAR_MS, 5);
    assert_eq!(keeper.offsets().now_ms, -5);
    keeper.finish_poll(&[sample(-YEAR_MS, Some(-OUTAGE_MS)); 3], 3, POLL_MS);
    assert_eq!(keeper.offsets().now_ms, -5);
}

#[test]
fn a_node_that_restarts_beside_one_other_voter_follows_the_right_clock() {
    const DOWNTIME_MS: i64 = 600_000;
    for (own_wall, peer_wall) in [(YEAR_MS, 0), (-YEAR_MS, 0), (0, YEAR_MS), (0, -YEAR_MS)] {
        for peer in [founder(0), restart(&founder(0), peer_wall, DOWNTIME_MS)] {
            let mut keeper = restart(&founder(0), own_wall, DOWNTIME_MS);
            keeper.finish_poll(&[reply(&keeper, own_wall), reply(&peer, peer_wall)], 3, POLL_MS);
            assert_eq!(keeper.offsets().now_ms, 0, "{own_wall} beside {peer_wall} of {peer:?}");
        }
    }
}

#[test]
fn a_slow_clock_passes_for_a_shorter_outage_only_if_both_nodes_were_down() {
    const DOWNTIME_MS: i64 = 600_000;
    const SLOW_MS: i64 = -300_000;
    for (peer, expected) in [(founder(0), 0), (restart(&founder(0), SLOW_MS, DOWNTIME_MS), SLOW_MS)] {
        let mut keeper = restart(&founder(0), 0, DOWNTIME_MS);
        keeper.finish_poll(&[reply(&keeper, 0), reply(&peer, SLOW_MS)], 3, POLL_MS);
        assert_eq!(keeper.offsets().now_ms, expected);
    }
}

#[test]
fn a_store_without_a_floor_keeps_its_clock_in_a_dispute() {
    let mut keeper = start(0, SteadyTime::AtMost(0));
    for _ in 0..2 {
        keeper.finish_poll(&[reply(&keeper, 0), sample(-YEAR_MS, None)], 3, POLL_MS);
    }
    assert_eq!(keeper.offsets().now_ms, 0);
}

#[test]
fn one_wrong_clock_never_puts_a_node_ahead_that_has_heard_a_majority() {
    for seed in 0..1_000 {
        let mut history = History::new(seed);
        if history.voters == 1 {
            continue;
        }

        history.has_one_wrong_clock = true;
        let wrong = history.rng.index(history.machines.len());
        for _ in 0..4 * POLLS_PER_PERIOD {
            if history.rng.chance(0.15) {
                history.machines[wrong].wall = [0, YEAR_MS, -YEAR_MS, 5_000][history.rng.index(4)];
            }
            history.stop_and_start(0.2, 0.3);
            history.poll(0.75);
        }
    }
}

#[test]
fn slow_replies_do_not_move_a_right_clock() {
    let mut keeper = founder(0);
    let slow =
        ClockSample { wall: OffsetRange { low: -60_000, high: 5 }, steady: Some(-60_000), floor: None };
    keeper.finish_poll(&[slow; 3], 3, POLL_MS);
    assert_eq!(keeper.offsets(), RIGHT);
}

#[test]
fn a_lasting_correction_is_believed_before_the_peers_believe_it() {
    for error in [YEAR_MS, -YEAR_MS] {
        let mut keeper = founder(error);
        for _ in 0..=2 * POLLS_PER_PERIOD {
            keeper.finish_poll(&[sample(0, Some(error)); 3], 3, POLL_MS);
        }
        assert_eq!(keeper.offsets(), RIGHT);
    }
}

#[test]
fn random_faults_never_destroy_early_and_leave_no_error() {
    for seed in 0..1_000 {
        let mut history = History::new(seed);
        for _ in 0..8 * POLLS_PER_PERIOD {
            history.set_clocks();
            history.stop_and_start(0.08, 0.3);
            history.poll(0.75);
        }

        history.machines.iter_mut().for_each(|machine| machine.wall = 0);
        history.stop_and_start(0.0, 1.0);
        for _ in 0..=2 * POLLS_PER_PERIOD {
            history.poll(1.0);
        }
        assert!(history.machines.iter().all(|machine| machine.keeper.offsets() == RIGHT), "seed {seed}");
    }
}

struct Machine {
    keeper: Timekeeper,
    wall: i64,
    is_up: bool,
    /// It has heard a majority of right clocks, and has neither restarted nor heard a wrong majority since.
    is_synced: bool,
}

struct History {
    seed: u64,
    rng: Rng,
    /// The voters, and then one other member.
    machines: Vec<Machine>,
    voters: usize,
    /// The number of rounds in which most voters have been wrong.
    wrong_rounds: u64,
    /// For how long any machine has been down.
    downtime_ms: i64,
    /// All clocks but one are always right.
    has_one_wrong_clock: bool,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let voters = 1 + rng.index(5);
        let machine = |_| Machine { keeper: founder(0), wall: 0, is_up: true, is_synced: true };
        Self {
            seed,
            rng,
            machines: (0..=voters).map(machine).collect(),
            voters,
            wrong_rounds: 0,
            downtime_ms: 0,
            has_one_wrong_clock: false,
        }
    }

    fn set_clocks(&mut self) {
        if self.rng.chance(0.15) {
            let wall = [0, YEAR_MS, -YEAR_MS, 5_000][self.rng.index(4)];
            for machine in self.machines.iter_mut().filter(|_| self.rng.chance(0.5)) {
                machine.wall = wall;
            }
        }

        let voters = &mut self.machines[..self.voters];
        if voters.iter().filter(|voter| voter.wall != 0).count() > self.voters / 2 {
            self.wrong_rounds += 1;
            if self.wrong_rounds > POLLS_PER_PERIOD {
                voters[self.voters / 2..].iter_mut().for_each(|voter| voter.wall = 0);
            }
        }
    }

    fn stop_and_start(&mut self, stop_chance: f64, start_chance: f64) {
        let mut may_replace =
            self.voters > 1 && self.machines.iter().all(|it| it.keeper.steady().offset().is_some());
        if self.machines.iter().any(|machine| !machine.is_up) {
            self.downtime_ms += POLL_MS.cast_signed();
        }

        for machine in &mut self.machines {
            if machine.is_up {
                machine.is_up = !self.rng.chance(stop_chance);
                continue;
            }

            machine.keeper = restart(&machine.keeper, machine.wall, POLL_MS.cast_signed());
            if may_replace && self.rng.chance(0.1) {
                machine.keeper = start(machine.wall, SteadyTime::Unknown);
                may_replace = false;
            }
            machine.is_synced = false;
            machine.is_up = self.rng.chance(start_chance);
        }
    }

    fn poll(&mut self, reply_chance: f64) {
        let seed = self.seed;
        for index in 0..self.machines.len() {
            let heard =
                self.machines[..self.voters].iter().filter(|it| it.is_up && self.rng.chance(reply_chance));
            let samples: Vec<_> = heard.map(|it| reply(&it.keeper, it.wall)).collect();
            let machine = &mut self.machines[index];
            if !machine.is_up {
                continue;
            }

            for count in 0..samples.len() {
                machine.keeper.observe(&samples[..count], self.voters);
            }
            let range = machine.keeper.finish_poll(&samples, self.voters, POLL_MS);

            let right = samples.iter().filter(|sample| sample.wall.low == 0).count();
            machine.is_synced |= right > self.voters / 2;
            machine.is_synced &= samples.len() - right <= self.voters / 2;

            let ClockOffsets { now_ms, passed_ms } = machine.keeper.offsets();
            assert!(passed_ms <= Some(0), "seed {seed}: a node destroys early");
            assert!(!machine.is_synced || now_ms == 0, "seed {seed}: a synced node is wrong");
            if self.has_one_wrong_clock && range.is_some() && machine.keeper.floor().is_some() {
                assert!(now_ms <= 0, "seed {seed}: one clock puts a node ahead");
            }
            assert!(passed_ms.is_none() || now_ms >= -self.downtime_ms, "seed {seed}: a node stamps early");
        }
    }
}
