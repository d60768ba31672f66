//! Minimum-cost flow for the claim algorithm: assigns one slot of every partition (a layer), so that each member's
//! count lies within its window.
//!
//! It uses successive shortest paths. Each partition first goes to its cheapest member. Then, while a member has too
//! many or too few, partitions are passed along the cheapest chain of members. Each chain keeps the assignment optimal
//! for its counts, so the result is too.
//!
//! Costs are in tiers, and a lower tier never outweighs a higher one: sharing a node, sharing a zone, leaving a window,
//! moving.

use std::cmp::Reverse;

/// With up to this many members, each chain gets a search of its own, which spreads the moves best. A search takes time
/// quadratic in the members, so with more of them its result is reused.
const SEARCH_EACH_MAX: usize = 64;

/// The cost of assigning a slot to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cost(i64);

impl Cost {
    const ZONE: i64 = 1 << 30;
    /// A chain that costs this much makes some partition share a zone or a node, whatever it saves in moves.
    const SHARING: i64 = Self::ZONE / 2;
    /// Higher than any sum of lower-tier costs, as there are at most 2^15 partitions.
    const NODE: i64 = 1 << 46;

    /// The occupant stays.
    pub(super) const KEEPS: Self = Self(0);

    /// The cost of a move. It is higher if the new occupant or its zone is needed for another slot of the partition, or
    /// if another slot should move instead.
    pub(super) fn moves(disturbs: bool, wrong_one: bool) -> Self {
        Self(2 + 2 * i64::from(disturbs) + i64::from(wrong_one))
    }

    /// Adds the penalty for exceeding the partition's limit per zone.
    pub(super) fn sharing_zone(self) -> Self {
        Self(self.0 + Self::ZONE)
    }

    /// Adds the penalty for exceeding the partition's limit per node.
    pub(super) fn sharing_node(self) -> Self {
        Self(self.0 + Self::NODE)
    }
}

/// How many partitions of the layer a member should get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) at_least: u64,
    pub(super) at_most: u64,
}

/// The transfer of one partition between two members: added cost, tie-breaker, and partition.
type Step = (i64, u64, usize);

pub(super) struct Layer<F> {
    slot: usize,
    cost: F,
    windows: Vec<Window>,
    /// For each partition, the member that has it.
    holder: Vec<usize>,
    /// Per member, its partitions.
    held: Vec<Vec<usize>>,
    /// Per pair of members, the cheapest partition of the first to give to the second.
    steps: Vec<Vec<Option<Step>>>,
}

impl<F: Fn(usize, usize) -> Cost> Layer<F> {
    /// Assigns each partition to its cheapest member. Ties go to the member with the most room in its window.
    pub(super) fn new(slot: usize, partitions: usize, windows: Vec<Window>, cost: F) -> Self {
        let members = windows.len();
        let mut held: Vec<Vec<usize>> = vec![Vec::new(); members];
        let mut holder = Vec::with_capacity(partitions);
        for partition in 0..partitions {
            let burden = |member: &usize| {
                let (has, window) = (held[*member].len() as u64, windows[*member]);
                let free = window.at_most.saturating_sub(has);
                (cost(partition, *member).0, Reverse(free), scatter(slot, partition, *member))
            };
            let cheapest = (0..members).min_by_key(burden).expect("there is a member");
            held[cheapest].push(partition);
            holder.push(cheapest);
        }
        let mut layer = Self { slot, cost, windows, holder, held, steps: vec![vec![None; members]; members] };
        for member in 0..members {
            layer.find_steps(member);
        }
        layer
    }

    /// Moves partitions along the cheapest chains until every window is met as far as possible.
    pub(super) fn balance(&mut self) {
        self.pass_along(Self::excess, Self::room);
        self.pass_along(Self::spare, Self::lack);
    }

    fn pass_along(&mut self, source: fn(&Self, usize) -> bool, sink: fn(&Self, usize) -> bool) {
        let members = self.windows.len();
        while let Some((cost, chain)) = self.cheapest_chain(source, sink) {
            self.apply(&chain);
            if members <= SEARCH_EACH_MAX {
                continue;
            }
            // No later chain is cheaper than this one, so a single step of the same cost is a cheapest chain too.
            for from in 0..members {
                for to in 0..members {
                    while source(self, from)
                        && sink(self, to)
                        && self.steps[from][to].is_some_and(|(added, ..)| added == cost)
                    {
                        self.apply(&[from, to]);
                    }
                }
            }
        }
    }

    pub(super) fn into_assignment(self) -> Vec<usize> {
        self.holder
    }

    fn has(&self, member: usize) -> u64 {
        self.held[member].len() as u64
    }

    fn excess(&self, member: usize) -> bool {
        self.has(member) > self.windows[member].at_most
    }

    fn room(&self, member: usize) -> bool {
        self.has(member) < self.windows[member].at_most
    }

    fn spare(&self, member: usize) -> bool {
        self.has(member) > self.windows[member].at_least
    }

    fn lack(&self, member: usize) -> bool {
        self.has(member) < self.windows[member].at_least
    }

    /// Finds the cheapest chain of members from a source to a sink. It uses Bellman-Ford, because steps can have
    /// negative cost. Chains that would increase node or zone sharing are rejected.
    fn cheapest_chain(
        &self,
        source: impl Fn(&Self, usize) -> bool,
        sink: impl Fn(&Self, usize) -> bool,
    ) -> Option<(i64, Vec<usize>)> {
        let members = self.windows.len();
        let mut reached: Vec<Option<(i64, usize)>> =
            (0..members).map(|member| source(self, member).then_some((0, member))).collect();
        for _ in 0..members {
            let mut changed = false;
            for from in 0..members {
                let Some((so_far, _)) = reached[from] else { continue };
                for (to, step) in self.steps[from].iter().enumerate() {
                    let Some((step, ..)) = *step else { continue };
                    let total = so_far + step;
                    if reached[to].is_none_or(|(known, _)| total < known) {
                        reached[to] = Some((total, from));
                        changed = true;
                    }
                }
            }
            if !changed {
                break;
            }
        }
        let ends = (0..members).filter(|&member| sink(self, member));
        let costs = ends.filter_map(|member| Some((reached[member]?.0, member)));
        let (cost, end) = costs.min()?;
        if cost >= Cost::SHARING {
            return None;
        }
        let mut chain = vec![end];
        let mut at = end;
        while let Some((_, from)) = reached[at].filter(|&(_, from)| from != at) {
            chain.push(from);
            at = from;
        }
        chain.reverse();
        Some((cost, chain))
    }

    fn apply(&mut self, chain: &[usize]) {
        let steps: Vec<(usize, usize)> = chain
            .windows(2)
            .map(|pair| (self.steps[pair[0]][pair[1]].expect("a chain is made of steps").2, pair[1]))
            .collect();
        for (partition, to) in steps {
            let from = self.holder[partition];
            self.held[from].retain(|&other| other != partition);
            self.held[to].push(partition);
            self.holder[partition] = to;
            self.forget_steps(from, partition);
            self.offer_steps(to, partition);
        }
    }

    fn step(&self, partition: usize, to: usize) -> Step {
        let from = self.holder[partition];
        let added = (self.cost)(partition, to).0 - (self.cost)(partition, from).0;
        (added, scatter(self.slot, partition, to), partition)
    }

    fn find_steps(&mut self, from: usize) {
        for to in (0..self.windows.len()).filter(|&to| to != from) {
            self.steps[from][to] = self.held[from].iter().map(|&partition| self.step(partition, to)).min();
        }
    }

    /// Recomputes the steps that used a partition which `from` has lost.
    fn forget_steps(&mut self, from: usize, partition: usize) {
        for to in 0..self.windows.len() {
            if self.steps[from][to].is_some_and(|(.., used)| used == partition) {
                self.steps[from][to] = self.held[from].iter().map(|&other| self.step(other, to)).min();
            }
        }
    }

    /// Updates the steps of `from` with a partition that it has gained.
    fn offer_steps(&mut self, from: usize, partition: usize) {
        for to in (0..self.windows.len()).filter(|&to| to != from) {
            let step = self.step(partition, to);
            if self.steps[from][to].is_none_or(|known| step < known) {
                self.steps[from][to] = Some(step);
            }
        }
    }
}

/// A tie-breaker that differs per slot (the SplitMix64 finalizer). It gives a node's partitions different co-owners,
/// which spreads its load when it fails and leaves choices when the next member joins.
fn scatter(slot: usize, partition: usize, member: usize) -> u64 {
    let mut mixed = (slot as u64) << 56 | (partition as u64) << 32 | member as u64;
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ mixed >> 31
}
