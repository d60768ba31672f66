//! One entity sends to another beside two backups. A valid backup is restored row by row, and the entities run on.
//!
//! Each entity has a shard of its own, and one commit under way: `sends` covers rival instances. A tick is half a second.

use crate::{KEYS, Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const SENDER: usize = 0;
const RECEIVER: usize = 1;
const SENDS: u8 = 2;
const BACKUPS: u8 = 2;
const CACHE_TICKS: u8 = 2;
const WAIT_TICKS: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    ImageOnRun,
    ImageOnTrim,
    ImageOnForget,
    ObserveFirst,
    LoadFirst,
    KeepFirstImage,
    CallsKeepImage,
    ReplaceOldImage,
    IgnoreOldImage,
    CacheFromRequest,
    OutwaitCaches,
    HoldMarkers,
    HoldLease,
    RestoreAllFirst,
}

/// A record without its image. Sends are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Content {
    /// The application's state: how many sends the entity has made or run.
    count: u8,
    /// The last send that the sender has trimmed, or the receiver's receipt; 0 for none.
    last: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Check {
    #[default]
    NotBegun,
    SawMarker,
    Found(Option<u8>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Entity {
    content: Content,
    image: Option<(u8, Content)>,
    draft: Option<Content>,
    check: Check,
    /// For how long the host still takes the marker to be absent.
    cache_ticks: u8,
    has_late_answer: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Waiting(u8),
    Reading,
    Restored,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    entities: [Entity; 2],
    phase: Phase,
    /// The token of the latest backup.
    backup: u8,
    markers: [bool; 2],
    lease: Option<u8>,
    /// The rows that the backup has read, and the restore has not yet written.
    file: [Option<Content>; 2],
    has_run_wrong_send: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Send,
    Run,
    Trim(u8),
    Forget,
    ReadMarker(usize),
    LateAnswer(usize),
    UseCache(usize),
    ReadLease(usize),
    /// Without a draft, this only drops an image.
    Commit(usize),
    Tick,
    TakeMarkers,
    TakeLease,
    Copy(usize),
    LoseMarker(usize),
    LoseLease,
    Abandon,
    Finish,
    Restore(usize),
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn is_restoring(&self) -> bool {
        self.phase == Phase::Restored && self.file != [None; 2]
    }

    /// Begins a commit that rests on the other entity's version.
    fn observe(&mut self, key: usize, rule: Rule, draft: Content) -> Option<()> {
        require(!self.is_restoring() || !self.has(Rule::RestoreAllFirst))?;
        if !self.has(rule) {
            self.entities[key] = Entity { content: draft, draft: None, ..self.entities[key] };
            return Some(());
        }

        self.entities[key].draft = Some(draft);
        if self.has(Rule::ObserveFirst) {
            self.entities[key].check = Check::NotBegun;
        }
        Some(())
    }

    /// Records a step of the check, unless no commit could use it.
    fn note(&mut self, key: usize, check: Check) {
        let own = self.entities[key];
        if own.draft.is_some() || own.image.is_some() || !self.has(Rule::ObserveFirst) {
            self.entities[key].check = check;
        }
    }

    fn commit(&mut self, key: usize) -> Option<()> {
        let own = self.entities[key];
        let Check::Found(running) = own.check else { return None };

        let kept = own.image.filter(|(backup, _)| {
            running.is_some_and(|running| running == *backup || !self.has(Rule::ReplaceOldImage))
        });
        let new = own.draft.and(running).map(|backup| (backup, own.content));
        let image = if self.has(Rule::KeepFirstImage) { kept.or(new) } else { new.or(kept) };

        // A successor that checks before it loads may have done so before any backup.
        let check = if self.has(Rule::LoadFirst) { Check::NotBegun } else { Check::Found(None) };
        self.entities[key] =
            Entity { content: own.draft.unwrap_or(own.content), image, draft: None, check, ..own };
        Some(())
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let steps = [ReadMarker, LateAnswer, UseCache, ReadLease, Commit, Copy, LoseMarker, Restore];
        let others = [Send, Run, Forget, Tick, TakeMarkers, TakeLease, LoseLease, Abandon, Finish];
        steps.into_iter().flat_map(|step| KEYS.map(step)).chain((1..=SENDS).map(Trim)).chain(others).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        let without = self.without;
        let has = |rule| without != Some(rule);
        let sender = self.entities[SENDER].content;
        let receiver = self.entities[RECEIVER].content;

        match action {
            Action::Send => {
                require(sender.count < SENDS && !self.is_restoring())?;
                let own = &mut self.entities[SENDER];
                own.content.count += 1;
                own.draft = None;
                own.check = Check::NotBegun;
                own.image.take_if(|_| !has(Rule::CallsKeepImage));
            }
            Action::Run => {
                let send = receiver.last.max(sender.last) + 1;
                require(send <= sender.count && !self.has_run_wrong_send)?;
                self.has_run_wrong_send = send != receiver.count + 1;
                self.observe(RECEIVER, Rule::ImageOnRun, Content { count: receiver.count + 1, last: send })?;
            }
            Action::Trim(last) => {
                require(sender.last < last && last <= receiver.last.min(sender.count))?;
                self.observe(SENDER, Rule::ImageOnTrim, Content { last, ..sender })?;
            }
            Action::Forget => {
                require(receiver.last > 0 && !(sender.last + 1..=sender.count).contains(&receiver.last))?;
                self.observe(RECEIVER, Rule::ImageOnForget, Content { last: 0, ..receiver })?;
            }
            Action::ReadMarker(key) if self.markers[key] => self.note(key, Check::SawMarker),
            Action::ReadMarker(key) => {
                self.entities[key].cache_ticks = CACHE_TICKS;
                self.entities[key].has_late_answer = !has(Rule::CacheFromRequest);
            }
            Action::LateAnswer(key) => {
                require(std::mem::take(&mut self.entities[key].has_late_answer))?;
                self.entities[key].cache_ticks = CACHE_TICKS;
            }
            Action::UseCache(key) => {
                require(self.entities[key].cache_ticks > 0)?;
                self.note(key, Check::Found(None));
            }
            Action::ReadLease(key) => {
                require(self.entities[key].check == Check::SawMarker)?;
                self.note(key, Check::Found(self.lease));
            }
            Action::Commit(key) => self.commit(key)?,
            Action::Tick => {
                for entity in &mut self.entities {
                    entity.cache_ticks = entity.cache_ticks.saturating_sub(1);
                }
                if let Phase::Waiting(ticks) = &mut self.phase {
                    *ticks = ticks.saturating_sub(1);
                }
            }
            Action::TakeMarkers => {
                require(self.phase == Phase::Idle && self.backup < BACKUPS)?;
                self.markers = [true; 2];
                self.phase =
                    Phase::Waiting(if has(Rule::OutwaitCaches) { WAIT_TICKS } else { CACHE_TICKS - 1 });
            }
            Action::TakeLease => {
                require(self.phase == Phase::Waiting(0) && self.lease.is_none())?;
                self.backup += 1;
                self.lease = Some(self.backup);
                self.phase = Phase::Reading;
            }
            Action::Copy(key) => {
                require(self.phase == Phase::Reading && self.file[key].is_none())?;
                let own = self.entities[key];
                let image =
                    own.image.filter(|(backup, _)| *backup == self.backup || !has(Rule::IgnoreOldImage));
                self.file[key] = Some(image.map_or(own.content, |(_, content)| content));
            }
            Action::LoseMarker(key) => self.markers[key] = false,
            Action::LoseLease => self.lease = None,
            // The leases stay until they expire.
            Action::Abandon => {
                require(self.phase == Phase::Reading && self.backup < BACKUPS)?;
                self.phase = Phase::Idle;
                self.file = [None; 2];
            }
            Action::Finish => {
                require(self.phase == Phase::Reading && !self.file.contains(&None))?;
                *self = Self { without, phase: Phase::Restored, file: self.file, ..Self::default() };
            }
            Action::Restore(key) => {
                require(self.phase == Phase::Restored)?;
                self.entities[key] = Entity { content: self.file[key].take()?, ..Entity::default() };
            }
        }

        // A backup that has lost a lease can't finish, so its file is of no interest. After the last one, nothing is.
        let has_lost_marker = self.markers != [true; 2] && has(Rule::HoldMarkers);
        let has_lost_lease = self.lease.is_none() && has(Rule::HoldLease);
        if self.phase == Phase::Reading && (has_lost_marker || has_lost_lease) {
            return self.step(Action::Abandon);
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("exactly once", |_, state: &Self| {
                let [sender, receiver] = state.entities.map(|entity| entity.content);
                let is_consistent = (sender.last..=sender.count).contains(&receiver.count);
                !state.has_run_wrong_send && (is_consistent || state.is_restoring())
            }),
            Property::sometimes("a second backup with two images", |_, state: &Self| {
                state.entities.iter().all(|entity| matches!(entity.image, Some((BACKUPS, _))))
            }),
            Property::sometimes("a restore of a send that has run and is not trimmed", |_, state: &Self| {
                state.is_restoring() && state.file == [0, 1].map(|last| Some(Content { count: 1, last }))
            }),
            Property::sometimes("all ran after a restore, and nothing is left", |_, state: &Self| {
                let done = [SENDS, 0].map(|last| Content { count: SENDS, last });
                state.phase == Phase::Restored && state.entities.map(|entity| entity.content) == done
            }),
        ]
    }
}

#[test]
fn a_restore_loses_and_repeats_no_send() {
    use Rule::*;
    verify([State::default()]);

    for rule in [
        ImageOnRun,
        ImageOnTrim,
        ImageOnForget,
        ObserveFirst,
        LoadFirst,
        KeepFirstImage,
        CallsKeepImage,
        ReplaceOldImage,
        IgnoreOldImage,
        CacheFromRequest,
        OutwaitCaches,
        HoldMarkers,
        HoldLease,
        RestoreAllFirst,
    ] {
        refute(rule, "exactly once", [State { without: Some(rule), ..State::default() }]);
    }
}
