//! Four reads and updates of large rows on two nodes, each of which has the memory for one row in each role.
//!
//! No deadline ever passes, so a cycle of waits shows as a state in which no request can go on. Each request may be
//! abandoned, and may find once that its row has outgrown its charge.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const REQUESTS: usize = 4;
const CAN_FINISH: &str = "an unfinished request can go on";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    SeparateRoles,
    UpdatesWaitOutsideTheLane,
    ReleaseBeforeGrowing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Reader,
    Coordinator,
    Replica,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    New,
    /// It waits for memory on its own node, in no key's queue.
    Waiting,
    /// An update is in its key's queue on its own node.
    QueuedHere,
    /// Its fetch or replica write is in the key's queue on the other node.
    QueuedThere,
    /// That job has memory, and waits only for the disk.
    RunningThere,
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    is_update: bool,
    node: usize,
    key: usize,
    step: Step,
    /// The number of earlier jobs in its queue.
    place: u8,
    has_charge: bool,
    has_grown: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    requests: [Request; REQUESTS],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Advance(usize),
    Grow(usize),
    Abandon(usize),
}

impl Request {
    fn role(&self) -> Role {
        if self.is_update { Role::Coordinator } else { Role::Reader }
    }

    /// Returns the node and the key in whose queue it is.
    fn queue(&self) -> Option<(usize, usize)> {
        match self.step {
            Step::QueuedHere => Some((self.node, self.key)),
            Step::QueuedThere => Some((1 - self.node, self.key)),
            _ => None,
        }
    }
}

impl State {
    fn initial(without: Option<Rule>) -> impl Iterator<Item = Self> {
        // The two requests of a node are interchangeable.
        let pairs = || (0..4).flat_map(|first| (first..4).map(move |second| [first, second]));
        let request = |node, kind: usize| Request {
            is_update: kind >= 2,
            node,
            key: KEYS[kind % 2],
            step: Step::New,
            place: 0,
            has_charge: false,
            has_grown: false,
        };
        pairs().flat_map(move |[a, b]| {
            pairs().map(move |[c, d]| Self {
                without,
                requests: [request(0, a), request(0, b), request(1, c), request(1, d)],
            })
        })
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Returns how many rows are charged to the memory that a role uses on a node.
    fn used(&self, node: usize, role: Role) -> usize {
        let shares = |other| other == role || !self.has(Rule::SeparateRoles);
        let charges = self.requests.iter().filter(|it| match it.node == node {
            true => it.has_charge && shares(it.role()),
            false => it.step == Step::RunningThere && shares(Role::Replica),
        });
        charges.count()
    }

    fn go_to(&mut self, index: usize, step: Step) {
        if let Some(left) = self.requests[index].queue() {
            let place = self.requests[index].place;
            let later = self.requests.iter_mut().filter(|it| it.queue() == Some(left) && it.place > place);
            later.for_each(|it| it.place -= 1);
        }

        self.requests[index].step = step;
        let joined = self.requests[index].queue();
        let queued = self.requests.iter().filter(|it| joined.is_some() && it.queue() == joined).count();
        self.requests[index].place = u8::try_from(queued.saturating_sub(1)).unwrap_or(u8::MAX);
        self.requests[index].has_charge &= step != Step::Done;
    }

    fn advance(&mut self, index: usize) -> Option<()> {
        let request = self.requests[index];
        let has_room = self.used(request.node, request.role()) == 0;
        require(request.place == 0)?;

        let next = match request.step {
            Step::New if request.is_update => Step::QueuedHere,
            Step::New => Step::Waiting,
            Step::Waiting => {
                require(has_room)?;
                self.requests[index].has_charge = true;
                if request.is_update { Step::QueuedHere } else { Step::QueuedThere }
            }
            Step::QueuedHere if request.has_charge || has_room => {
                self.requests[index].has_charge = true;
                Step::QueuedThere
            }
            Step::QueuedHere => self.has(Rule::UpdatesWaitOutsideTheLane).then_some(Step::Waiting)?,
            Step::QueuedThere => {
                (self.used(1 - request.node, Role::Replica) == 0).then_some(Step::RunningThere)?
            }
            Step::RunningThere => Step::Done,
            Step::Done => return None,
        };
        self.go_to(index, next);
        Some(())
    }

    fn grow(&mut self, index: usize) -> Option<()> {
        let request = self.requests[index];
        let finds_row = if request.is_update { Step::QueuedHere } else { Step::QueuedThere };
        require(request.step == finds_row && request.place == 0 && request.has_charge && !request.has_grown)?;

        self.requests[index].has_grown = true;
        self.requests[index].has_charge = !self.has(Rule::ReleaseBeforeGrowing);
        self.go_to(index, Step::Waiting);
        Some(())
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        (0..REQUESTS).flat_map(|at| [Action::Advance(at), Action::Grow(at), Action::Abandon(at)]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Advance(index) => self.advance(index),
            Action::Grow(index) => self.grow(index),
            Action::Abandon(index) => {
                require(self.requests[index].step == Step::Waiting)?;
                self.go_to(index, Step::Done);
                Some(())
            }
        }
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always(CAN_FINISH, |_, state: &Self| {
                let is_over = state.requests.iter().all(|it| it.step == Step::Done);
                is_over || (0..REQUESTS).any(|index| { *state }.advance(index).is_some())
            }),
            Property::always("no role exceeds its memory", |_, state: &Self| {
                let roles = [Role::Reader, Role::Coordinator, Role::Replica];
                roles.into_iter().all(|role| state.used(0, role).max(state.used(1, role)) <= 1)
            }),
        ]
    }
}

#[test]
fn requests_that_hold_memory_can_always_finish() {
    verify(State::initial(None));

    for rule in [Rule::SeparateRoles, Rule::UpdatesWaitOutsideTheLane, Rule::ReleaseBeforeGrowing] {
        refute(rule, CAN_FINISH, State::initial(Some(rule)));
    }
}
