//! Quorum tally: the state of one operation's replica requests (asks), and what they add up to.

use super::{Achieved, Quorum, Unmet};
use crate::ring::{ActiveList, Occupant, Seat, Serving};
use rondel_proto::id::NodeId;
use smallvec::SmallVec;

/// Maximum requests per operation, because sets of nodes are 128-bit masks.
const ASKS_MAX: usize = 128;

/// The id of a replica request within its tally.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AskId(usize);

/// The state of a replica request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AskState {
    /// Not sent yet.
    Unsent,
    /// Sent; no answer yet.
    Sent,
    /// The write is in the replica's memory, but not yet durable.
    Accepted,
    /// The replica acknowledged the request.
    Acked,
    /// The request to the replica will not succeed.
    Failed,
}

/// A request to one node, with bit masks of the slots that it addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ask {
    /// The recipient.
    pub node: NodeId,
    /// The slots for which the node is the owner or the incoming owner.
    pub owned: u16,
    /// The slots for which the node is a fallback.
    pub stand_in: u16,
    /// The state of the request.
    pub state: AskState,
    /// The occupant that is addressed; `None` if the node is only a fallback.
    member: Option<Occupant>,
    /// Bit mask of the seats that the node covers as a fallback.
    stands_for: u32,
    /// Bit mask over the tally's seats that `member` occupies. It is kept because every count needs it.
    occupies: u32,
}

/// The state of an operation's quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The quorum is not met yet, but still can be.
    Waiting,
    /// The quorum is met.
    Satisfied(Achieved),
    /// The quorum can't be met, even if all open requests succeed.
    Impossible(Unmet),
}

/// Counts the successes of one operation over the slots of an active list.
///
/// Each entry of the list gets one request. An acknowledgement covers every seat of the addressed occupant, at any
/// `ver`, because what matters is that its store has the item. It also covers the seats for which this request was a
/// fallback. A write that is only in memory counts for `need` alone.
///
/// A hedge can make an impossible quorum possible again, so the coordinator must hedge before it asks for the verdict.
#[derive(Debug, Clone)]
pub struct Tally {
    quorum: Quorum,
    seats: SmallVec<Seat, 3>,
    asks: SmallVec<Ask, 3>,
    /// Number of distinct nodes in the active list, which caps the number of nodes required.
    nodes_listed: u8,
    /// A further cap on the number of nodes required.
    nodes_able: u8,
}

impl Tally {
    /// Creates the tally for an operation on an active list. No request is marked as sent.
    ///
    /// # Errors
    /// [`Unmet`] if the list can't satisfy the quorum even if all its nodes respond; `have` is the most that it could
    /// give.
    pub fn new(quorum: Quorum, list: &ActiveList) -> Result<Self, Unmet> {
        let mut tally = Self {
            quorum,
            seats: SmallVec::new(),
            asks: SmallVec::new(),
            nodes_listed: 0,
            nodes_able: u8::MAX,
        };
        tally.follow(list)?;
        Ok(tally)
    }

    /// Switches to a newer active list of the same partition, after a replica has rejected the old one as stale.
    ///
    /// Successes are kept if they cover seats of the new list. An unsent request is added for each listed node that has
    /// neither succeeded nor a request outstanding.
    ///
    /// # Errors
    /// [`Unmet`] if the new list can't satisfy the quorum any more; `have` is what it could give.
    pub fn follow(&mut self, list: &ActiveList) -> Result<(), Unmet> {
        let before = std::mem::replace(&mut self.seats, list.seats().into());
        for ask in &mut self.asks {
            let stood = bits(ask.stands_for).map(|seat| before[seat]);
            ask.stands_for = stood.fold(0, |mask, seat| mask | mask_of(&self.seats, |other| *other == seat));
            ask.occupies = seats_of(&self.seats, ask.member);
        }
        let fresh = asks_of(list);
        self.nodes_listed = count(&self.seats, &fresh, |_| true).nodes;
        for ask in fresh {
            if let Some(ask) = self.still_needed(ask).filter(|_| self.asks.len() < ASKS_MAX) {
                self.asks.push(ask);
            }
        }
        self.hopeless().map_or(Ok(()), Err)
    }

    /// Requires at most `count` distinct nodes for R, W and DW, as if all others were down. Every slot must still be
    /// covered, and PW and `node_confirms` stay strict.
    #[doc(hidden)]
    pub fn limit_nodes(&mut self, count: u8) {
        self.nodes_able = count;
    }

    /// Returns the part of a request that no pending or successful request to the same node covers.
    fn still_needed(&self, mut ask: Ask) -> Option<Ask> {
        let alive = || self.asks.iter().filter(|it| it.node == ask.node && it.state != AskState::Failed);
        if alive().any(|other| other.member == ask.member) {
            (ask.owned, ask.member, ask.occupies) = (0, None, 0);
        }
        ask.stands_for &= !alive().fold(0, |mask, other| mask | other.stands_for);
        ask.stand_in &= bits(ask.stands_for).fold(0, |slots, seat| slots | 1 << self.seats[seat].slot);
        (ask.owned | ask.stand_in != 0).then_some(ask)
    }

    /// Returns the quorum that the operation requires.
    #[must_use]
    pub fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Returns every replica request of the operation, with its id.
    pub fn asks(&self) -> impl ExactSizeIterator<Item = (AskId, &Ask)> {
        self.asks.iter().enumerate().map(|(number, ask)| (AskId(number), ask))
    }

    /// Returns the requests that have not been sent.
    pub fn unsent(&self) -> impl Iterator<Item = (AskId, &Ask)> {
        self.asks().filter(|(_, ask)| ask.state == AskState::Unsent)
    }

    /// Returns the request with this id.
    ///
    /// # Panics
    /// If the id belongs to another tally.
    #[must_use]
    pub fn ask(&self, id: AskId) -> &Ask {
        &self.asks[id.0]
    }

    /// Marks a request as sent.
    pub fn sent(&mut self, id: AskId) {
        self.change(id, AskState::Sent);
    }

    /// Records that a write is in the replica's memory, where it can still be lost.
    pub fn accepted(&mut self, id: AskId) {
        if matches!(self.asks[id.0].state, AskState::Unsent | AskState::Sent) {
            self.change(id, AskState::Accepted);
        }
    }

    /// Records that a request succeeded. For a write, this means that it is durable on the replica.
    pub fn acked(&mut self, id: AskId) {
        self.change(id, AskState::Acked);
    }

    /// Records that a request failed. A write that was only in memory no longer counts, but an acknowledgement is never
    /// revoked.
    pub fn failed(&mut self, id: AskId) {
        self.change(id, AskState::Failed);
    }

    /// Counts this request as a fallback's, for the same seats.
    pub(super) fn disown(&mut self, id: AskId) {
        let ask = &mut self.asks[id.0];
        if ask.member.take().is_some() {
            ask.stands_for |= std::mem::take(&mut ask.occupies);
            ask.stand_in |= std::mem::take(&mut ask.owned);
        }
    }

    /// Adds an unsent request to `node` as a fallback for the slot's uncovered seats, and returns its id. Returns
    /// `None` if the quorum is strict, the slot has succeeded, or the operation has reached its limit of requests.
    pub fn hedge(&mut self, slot: u8, node: NodeId) -> Option<AskId> {
        let filled = self.fillers(|ask| ask.state == AskState::Acked);
        let lacking = |at: &usize| self.seats[*at].slot == slot && filled[*at].all == 0;
        let stands_for = (0..self.seats.len()).filter(lacking).fold(0, |mask, at| mask | 1 << at);
        if self.quorum.strict || stands_for == 0 || self.asks.len() >= ASKS_MAX {
            return None;
        }
        let state = AskState::Unsent;
        self.asks.push(Ask {
            node,
            owned: 0,
            stand_in: 1 << slot,
            state,
            member: None,
            stands_for,
            occupies: 0,
        });
        Some(AskId(self.asks.len() - 1))
    }

    /// Returns the bit mask of the slots that have not succeeded, which a write may hedge.
    #[must_use]
    pub fn open_slots(&self) -> u16 {
        let filled = self.fillers(|ask| ask.state == AskState::Acked);
        let open = self.seats.iter().zip(&filled).filter(|(_, filler)| filler.all == 0);
        open.fold(0, |slots, (seat, _)| slots | 1 << seat.slot)
    }

    /// Returns the bit mask of the slots that can't succeed without a new request.
    #[must_use]
    pub fn lost_slots(&self) -> u16 {
        let hoped = self.fillers(|ask| ask.state != AskState::Failed);
        let lost = self.seats.iter().zip(&hoped).filter(|(_, filler)| filler.all == 0);
        lost.fold(0, |slots, (seat, _)| slots | 1 << seat.slot)
    }

    /// Selects the fewest unsent requests that, with those in flight, can meet the quorum, or all of them if none can.
    /// Lower ranks are preferred. The returned requests are marked as sent.
    pub fn choose<R: Ord>(&mut self, rank: impl Fn(&Ask) -> R) -> Vec<AskId> {
        let mut chosen = Vec::new();
        while !self.would_do() {
            let Some(next) = self.best_unsent(&rank) else { return chosen };
            self.sent(next);
            chosen.push(next);
        }
        for at in (0..chosen.len()).rev() {
            self.asks[chosen[at].0].state = AskState::Unsent;
            if self.would_do() {
                chosen.remove(at);
            } else {
                self.sent(chosen[at]);
            }
        }
        chosen
    }

    /// Marks the best unsent request as sent and returns it, even if the quorum does not need it. Used to hedge a read.
    pub fn choose_one<R: Ord>(&mut self, rank: impl Fn(&Ask) -> R) -> Option<AskId> {
        let next = self.best_unsent(&rank)?;
        self.sent(next);
        Some(next)
    }

    /// Returns the state of the quorum.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let (achieved, durable) = self.counted();
        if self.missing(achieved, durable).is_none() {
            return Verdict::Satisfied(achieved);
        }
        match self.hopeless() {
            Some(unmet) => Verdict::Impossible(unmet.having(achieved, durable)),
            None => Verdict::Waiting,
        }
    }

    /// Returns the successes so far, including writes that are only in memory.
    #[must_use]
    pub fn achieved(&self) -> Achieved {
        self.count(|ask| matches!(ask.state, AskState::Acked | AskState::Accepted))
    }

    /// Returns the durable successes so far.
    #[must_use]
    pub fn durable(&self) -> Achieved {
        self.count(|ask| ask.state == AskState::Acked)
    }

    /// Returns the part of the quorum that is unmet now, if any. Used when an operation times out.
    #[must_use]
    pub fn shortfall(&self) -> Option<Unmet> {
        let (achieved, durable) = self.counted();
        self.missing(achieved, durable)
    }

    /// Returns all successes so far, and the durable ones.
    fn counted(&self) -> (Achieved, Achieved) {
        let achieved = self.achieved();
        let some_in_memory = self.asks.iter().any(|ask| ask.state == AskState::Accepted);
        (achieved, if some_in_memory { self.durable() } else { achieved })
    }

    fn change(&mut self, id: AskId, state: AskState) {
        let ask = &mut self.asks[id.0];
        if ask.state != AskState::Acked {
            ask.state = state;
        }
    }

    fn best_unsent<R: Ord>(&self, rank: &impl Fn(&Ask) -> R) -> Option<AskId> {
        self.unsent().min_by_key(|(id, ask)| (rank(ask), *id)).map(|(id, _)| id)
    }

    fn would_do(&self) -> bool {
        let asked = self.count(|ask| !matches!(ask.state, AskState::Unsent | AskState::Failed));
        self.missing(asked, asked).is_none()
    }

    /// Returns what remains unmet even if all open requests succeed.
    fn hopeless(&self) -> Option<Unmet> {
        let hoped = self.count(|ask| ask.state != AskState::Failed);
        self.missing(hoped, hoped)
    }

    fn missing(&self, have: Achieved, durable: Achieved) -> Option<Unmet> {
        let Quorum { need, durable: durably, owners, nodes, .. } = self.quorum;
        let nodes_max = self.nodes_listed.min(self.nodes_able);
        let lacks = |have: Achieved, need: u8| have.slots < need || have.nodes < need.min(nodes_max);
        if durable.owners < owners {
            Some(Unmet::Owners { need: owners, have: durable.owners })
        } else if durable.nodes < nodes {
            Some(Unmet::Nodes { need: nodes, have: durable.nodes })
        } else if lacks(have, need) {
            Some(Unmet::Slots { need, have: have.copies() })
        } else if lacks(durable, durably) {
            Some(Unmet::Durable { need: durably, have: durable.copies() })
        } else {
            None
        }
    }

    fn fillers(&self, counts: impl Fn(&Ask) -> bool) -> Vec<Filler> {
        (0..self.seats.len()).map(|at| filler(at, &self.asks, &counts)).collect()
    }

    fn count(&self, counts: impl Fn(&Ask) -> bool) -> Achieved {
        count(&self.seats, &self.asks, counts)
    }
}

/// Returns one unsent request per entry of the list.
fn asks_of(list: &ActiveList) -> SmallVec<Ask, 3> {
    let serves = |node, seat: &Seat| {
        seat.member.node == node && list.entry(node).is_some_and(|entry| entry.owned >> seat.slot & 1 == 1)
    };

    let mut asks = SmallVec::new();
    for &Serving { node, owned, stand_in } in list.entries() {
        let is_own = |seat: &&Seat| seat.member.node == node && owned >> seat.slot & 1 == 1;
        let stands_for = |seat: &Seat| stand_in >> seat.slot & 1 == 1 && !serves(seat.member.node, seat);
        let member = list.seats().iter().find(is_own).map(|seat| seat.member);
        asks.push(Ask {
            node,
            owned,
            stand_in,
            state: AskState::Unsent,
            member,
            stands_for: mask_of(list.seats(), stands_for),
            occupies: seats_of(list.seats(), member),
        });
    }
    asks
}

/// Returns the nodes that cover seat number `at` if exactly the selected requests succeed.
fn filler(at: usize, asks: &[Ask], counts: &impl Fn(&Ask) -> bool) -> Filler {
    let mut filler = Filler::default();
    for ask in asks.iter().filter(|ask| counts(ask)) {
        let in_person = ask.occupies >> at & 1 == 1;
        if in_person || ask.stands_for >> at & 1 == 1 {
            filler.in_person |= in_person;
            filler.all |= node_bit(asks, ask.node);
        }
    }
    filler
}

/// Returns the bit that stands for a node in a set: that of its first request.
fn node_bit(asks: &[Ask], node: NodeId) -> u128 {
    1 << asks.iter().position(|ask| ask.node == node).expect("the node has a request")
}

/// Returns what the selected requests achieve if they succeed. A request calls this many times.
fn count(seats: &[Seat], asks: &[Ask], counts: impl Fn(&Ask) -> bool) -> Achieved {
    let is_moving = seats.array_windows().any(|[left, right]| left.slot == right.slot);
    if is_moving { count_moving(seats, asks, &counts) } else { count_stable(asks, counts) }
}

/// As [`count`], if each slot has one seat.
fn count_stable(asks: &[Ask], counts: impl Fn(&Ask) -> bool) -> Achieved {
    let mut covered = 0;
    let mut covered_in_person = 0;
    let mut nodes = 0_u128;
    for ask in asks.iter().filter(|ask| counts(ask)) {
        if ask.occupies | ask.stands_for != 0 {
            covered |= ask.occupies | ask.stands_for;
            covered_in_person |= ask.occupies;
            nodes |= node_bit(asks, ask.node);
        }
    }

    let number = |ones: u32| u8::try_from(ones).expect("at most 128 asks");
    Achieved {
        slots: number(covered.count_ones()),
        nodes: number(nodes.count_ones()),
        owners: number(covered_in_person.count_ones()),
    }
}

/// As [`count`], for any seats.
#[cold]
fn count_moving(seats: &[Seat], asks: &[Ask], counts: &dyn Fn(&Ask) -> bool) -> Achieved {
    let (mut achieved, mut nodes, mut sides) = (Achieved::default(), 0, Vec::new());
    let mut first = 0;
    for slot in seats.chunk_by(|left, right| left.slot == right.slot) {
        let owner = filler(first, asks, &counts);
        // A slot has a second seat while it moves.
        let next = (slot.len() > 1).then(|| filler(first + 1, asks, &counts));
        first += slot.len();
        if owner.all == 0 || next.is_some_and(|next| next.all == 0) {
            continue;
        }
        achieved.slots += 1;
        achieved.owners += u8::from(owner.in_person && next.is_none_or(|next| next.in_person));
        match next {
            Some(next) => sides.push((owner.all, next.all)),
            None => nodes |= owner.all,
        }
    }
    achieved.nodes = u8::try_from(fewest(nodes, &sides)).expect("at most 128 asks");
    achieved
}

/// Returns the bit mask of the seats that a member occupies.
fn seats_of(seats: &[Seat], member: Option<Occupant>) -> u32 {
    member.map_or(0, |member| mask_of(seats, |seat| seat.member == member))
}

fn mask_of(seats: &[Seat], holds: impl Fn(&Seat) -> bool) -> u32 {
    let seats = seats.iter().enumerate().filter(|(_, seat)| holds(seat));
    seats.fold(0, |mask, (at, _)| mask | 1 << at)
}

impl Unmet {
    /// Returns the same kind of shortfall with other counts.
    fn having(self, have: Achieved, durable: Achieved) -> Self {
        match self {
            Self::Owners { need, .. } => Self::Owners { need, have: durable.owners },
            Self::Nodes { need, .. } => Self::Nodes { need, have: durable.nodes },
            Self::Durable { need, .. } => Self::Durable { need, have: durable.copies() },
            Self::Slots { need, .. } => Self::Slots { need, have: have.copies() },
        }
    }
}

/// The nodes that cover a seat, as a bit mask over the index of each node's first request.
#[derive(Debug, Clone, Copy, Default)]
struct Filler {
    all: u128,
    in_person: bool,
}

/// Returns the fewest distinct nodes that can remain when each pair loses one side.
///
/// A move keeps the replicas of one side, and which one is not known yet. More nodes on a side never lower the result.
fn fewest(nodes: u128, sides: &[(u128, u128)]) -> u32 {
    match sides {
        [] => nodes.count_ones(),
        [(left, right), rest @ ..] if left & !nodes == 0 || right & !nodes == 0 => fewest(nodes, rest),
        [(left, right), rest @ ..] => fewest(nodes | left, rest).min(fewest(nodes | right, rest)),
    }
}

fn bits(mask: u32) -> impl Iterator<Item = usize> {
    let remaining = std::iter::successors(Some(mask), |mask| Some(mask & mask.wrapping_sub(1)));
    remaining.take_while(|mask| *mask != 0).map(|mask| mask.trailing_zeros() as usize)
}
