//! Two entities send to a third, which has two instances and a bound on its receipts.
//!
//! A notice is empty, so the receiver may read a sender at any time. A write that lands late is an instance that pauses
//! before its commit. A sender's commit depends only on its record and a reply, so it is one step.
//!
//! The models of entities assume that tokens never repeat, so accepting the loss of a majority can lose or repeat
//! sends. They leave out the hosts' leases, timers, retries, stored replies, sends of an entity to itself, and deletes
//! during a backup.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::Property;

/// How many sends each sender makes.
const SENDS: [u8; 2] = [3, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    UniqueIds,
    UniqueTokens,
    EmptyNotice,
    CreateFirst,
    LoadFirst,
    OneViewAtATime,
    KeepRecord,
    ReplyAfterCommit,
    TrimById,
    ForgetByReading,
    WaitWhenFull,
    DeleteKeepsReceipts,
    DeleteKeepsOutbox,
    CancelFirstOnly,
    ForgetAbsentSender,
}

/// A set of the numbers or ids of one sender's sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct SendSet(u8);

impl SendSet {
    fn contains(self, send: u8) -> bool {
        self.0 & (1 << send) != 0
    }

    fn insert(&mut self, send: u8) {
        self.0 |= 1 << send;
    }

    fn first(self) -> Option<u8> {
        (0..SENDS[0]).find(|send| self.contains(*send))
    }

    fn after(self, send: u8) -> Self {
        Self(self.0 & (u8::MAX << (send + 1)))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sender {
    exists: bool,
    outbox: SendSet,
    /// The ids in replies, each of which may arrive at any later time, and any number of times.
    replies: SendSet,
    /// The id of each send, by its number.
    ids: [u8; SENDS[0] as usize],
    next_id: u8,
    sent: u8,
    applied: SendSet,
    cancelled: SendSet,
}

impl Sender {
    fn find(&self, outbox: SendSet, id: Option<u8>) -> Option<u8> {
        (0..self.sent).find(|send| outbox.contains(*send) && Some(self.ids[usize::from(*send)]) == id)
    }
}

/// The receiver's record: for each sender, the id of the last send that ran.
type Receipts = [Option<u8>; 2];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Instance {
    /// `Some(None)` if the instance has found no record.
    loaded: Option<Option<Receipts>>,
    /// A sender, and its outbox as the instance has read it.
    view: Option<(usize, SendSet)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    receipts_max: usize,
    senders: [Sender; 2],
    record: Option<Receipts>,
    instances: [Instance; 2],
    has_repeated_or_reordered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Send(usize),
    Trim(usize, u8),
    Cancel(usize, u8),
    DeleteSender(usize),
    Load(usize),
    /// The empty record, or the commit of an ordinary call.
    Write(usize),
    Read(usize, usize),
    /// Without `EmptyNotice`: a notice that carries the first send of the first sender.
    Push(usize),
    /// Runs this many sends in one commit.
    Run(usize, u8),
    Forget(usize),
    DeleteReceiver(usize),
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The compare-and-set. An instance with an old token can never commit, so it is dropped at once.
    fn commit(&mut self, instance: usize, record: Option<Receipts>) -> Option<()> {
        require(self.instances[instance].loaded? == self.record)?;
        self.record = record;
        self.instances[instance].loaded = Some(record);

        let other = 1 - instance;
        if !self.has(Rule::OneViewAtATime) {
            // The two stand for overlapping pulls of one instance.
            self.instances[other].loaded = Some(record);
        } else if self.has(Rule::UniqueTokens) && self.instances[other].loaded.flatten().is_some() {
            self.instances[other] = Instance::default();
        }
        Some(())
    }

    fn run(&mut self, instance: usize, count: u8) -> Option<()> {
        let (from, outbox) = self.instances[instance].view?;
        let mut receipts = self.instances[instance].loaded?.unwrap_or_default();
        if receipts[from].is_none() && receipts.iter().flatten().count() == self.receipts_max {
            require(!self.has(Rule::WaitWhenFull))?;
            receipts = Receipts::default();
        }

        let sender = &mut self.senders[from];
        for _ in 0..count {
            let send =
                sender.find(outbox, receipts[from]).map_or(outbox, |last| outbox.after(last)).first()?;
            self.has_repeated_or_reordered |= sender.applied.0 >> send != 0;
            sender.applied.insert(send);
            receipts[from] = Some(sender.ids[usize::from(send)]);
        }

        sender.replies.insert(receipts[from]?);
        self.commit(instance, Some(receipts))
    }

    /// Whether one new instance can deliver all sends and remove all records, without an operator.
    fn drains(mut self) -> bool {
        use Action::*;
        let trims = |from| (0..SENDS[from]).map(move |id| Trim(from, id));
        let pull = |from| [Read(0, from), Run(0, 2), Run(0, 1)].into_iter().chain(trims(from));
        let visit = |from| pull(from).chain([DeleteSender(from), Read(0, from), Forget(0)]);

        // The first sender may have to wait for the second one's receipt.
        let visits = [0, 1, 0].into_iter().flat_map(visit);
        for action in [Load(0), Write(0)].into_iter().chain(visits).chain([DeleteReceiver(0)]) {
            let mut next = self;
            if next.step(action).is_some() {
                self = next;
            }
        }
        self.record.is_none() && self.senders.iter().all(|sender| !sender.exists)
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let mut actions = Vec::new();
        for at in KEYS {
            actions
                .extend([Send, DeleteSender, Load, Write, Push, Forget, DeleteReceiver].map(|step| step(at)));
            actions.extend([Read(at, 0), Read(at, 1), Run(at, 1), Run(at, 2)]);
            actions.extend((0..SENDS[at]).flat_map(|send| [Trim(at, send), Cancel(at, send)]));
        }
        actions
    }

    fn step(&mut self, action: Action) -> Option<()> {
        let without = self.without;
        let has = |rule| without != Some(rule);

        match action {
            Action::Send(from) => {
                let sender = &mut self.senders[from];
                require(sender.sent < SENDS[from])?;
                sender.exists = true;
                sender.outbox.insert(sender.sent);
                sender.ids[usize::from(sender.sent)] = sender.next_id;
                sender.sent += 1;
                sender.next_id += 1;
            }
            Action::Trim(from, id) => {
                let sender = &mut self.senders[from];
                require(sender.replies.contains(id))?;
                let guess = sender.outbox.first().filter(|_| !has(Rule::TrimById));
                sender.outbox = sender.outbox.after(sender.find(sender.outbox, Some(id)).or(guess)?);
            }
            Action::Cancel(from, send) => {
                let sender = &mut self.senders[from];
                require(sender.outbox.contains(send))?;
                require(sender.outbox.first() == Some(send) || !has(Rule::CancelFirstOnly))?;
                sender.outbox.0 &= !(1 << send);
                sender.cancelled.insert(send);
            }
            Action::DeleteSender(from) => {
                let sender = &mut self.senders[from];
                require(sender.outbox.first().is_none() || !has(Rule::DeleteKeepsOutbox))?;
                sender.exists = false;
                sender.outbox = SendSet::default();
                if !has(Rule::UniqueIds) {
                    sender.next_id = 0;
                }
            }
            Action::Load(instance) => {
                let view = self.instances[instance].view.filter(|_| !has(Rule::LoadFirst));
                self.instances[instance] = Instance { loaded: Some(self.record), view };
            }
            Action::Write(instance) => self.commit(instance, Some(self.record.unwrap_or_default()))?,
            Action::Read(instance, from) => {
                let own = &mut self.instances[instance];
                match own.loaded {
                    None => require(!has(Rule::LoadFirst))?,
                    Some(record) => require(record.is_some() || !has(Rule::CreateFirst))?,
                }

                let sender = &mut self.senders[from];
                require(sender.exists || has(Rule::ForgetAbsentSender))?;
                own.view = Some((from, sender.outbox));
                if !has(Rule::ReplyAfterCommit) {
                    sender.replies.insert(sender.outbox.first()?);
                }
            }
            Action::Push(instance) => {
                require(!has(Rule::EmptyNotice) && self.senders[0].sent > 0)?;
                self.instances[instance].loaded??;
                self.instances[instance].view = Some((0, SendSet(1)));
            }
            Action::Run(instance, count) => self.run(instance, count)?,
            Action::Forget(instance) => {
                let (from, outbox) = self.instances[instance].view.take()?;
                let mut receipts = self.instances[instance].loaded??;
                let id = receipts[from].take()?;
                require(self.senders[from].find(outbox, Some(id)).is_none() || !has(Rule::ForgetByReading))?;
                self.commit(instance, Some(receipts))?;
            }
            Action::DeleteReceiver(instance) => {
                require(self.record? == Receipts::default() || !has(Rule::DeleteKeepsReceipts))?;
                self.instances[instance].view.take_if(|_| has(Rule::KeepRecord));
                self.commit(instance, None)?;
            }
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("once and in order", |_, state: &Self| !state.has_repeated_or_reordered),
            Property::always("none lost", |_, state: &Self| {
                let known = |sender: &Sender| sender.outbox.0 | sender.applied.0 | sender.cancelled.0;
                state.senders.iter().all(|sender| known(sender) == (1 << sender.sent) - 1)
            }),
            Property::always("bounded", |_, state: &Self| {
                state.record.iter().flatten().flatten().count() <= state.receipts_max
            }),
            Property::always("drains", |_, state: &Self| state.drains()),
            Property::sometimes("all ran, and nothing is left", |_, state: &Self| {
                let is_done = |(sender, sends): (&Sender, u8)| {
                    !sender.exists && sender.cancelled.0 == 0 && sender.sent == sends
                };
                state.record.is_none() && state.senders.iter().zip(SENDS).all(is_done)
            }),
            Property::sometimes("a cancelled send runs", |_, state: &Self| {
                state.senders[0].applied.0 & state.senders[0].cancelled.0 != 0
            }),
        ]
    }
}

#[test]
fn a_send_takes_effect_once_and_in_order() {
    use Rule::*;
    verify([1, 2].map(|receipts_max| State { receipts_max, ..State::default() }));

    let without = |rule| [State { without: Some(rule), receipts_max: 1, ..State::default() }];
    for rule in [
        UniqueTokens,
        EmptyNotice,
        CreateFirst,
        LoadFirst,
        OneViewAtATime,
        KeepRecord,
        ForgetByReading,
        WaitWhenFull,
        DeleteKeepsReceipts,
        CancelFirstOnly,
    ] {
        refute(rule, "once and in order", without(rule));
    }
    for rule in [UniqueIds, ReplyAfterCommit, TrimById, DeleteKeepsOutbox] {
        refute(rule, "none lost", without(rule));
    }
    refute(ForgetAbsentSender, "drains", without(ForgetAbsentSender));
}
