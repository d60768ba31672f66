//! An item moves within the range of a query on a global index, while two couriers and a cleanup change its pointers.
//!
//! The query looks at one place after the other. A retired pointer expires only after the queries that had begun before
//! its retirement, which stands for a time to live that is longer than a listing.

use crate::{Protocol, Scenarios, refute, require, verify};
use stateright::Property;

const PLACES: usize = 3;
const TOKEN_MAX: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    AddFirst,
    Linger,
    CompareTokens,
    CleanUpAfterDelivery,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ItemRow {
    token: u8,
    place: usize,
    /// For each place, the token of its note.
    notes: [Option<u8>; PLACES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Pointer {
    token: u8,
    /// Whether it was retired during the query, if it is retired.
    retired: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    without: Option<Rule>,
    item: ItemRow,
    pointers: [Option<Pointer>; PLACES],
    /// The row that each courier has read, and the places whose notes it has delivered.
    couriers: [Option<(ItemRow, [bool; PLACES])>; 2],
    /// A cleanup's place, the token that it has read there, and whether it has found the pointer surplus.
    cleanup: Option<(usize, u8, bool)>,
    /// The places that a query has seen, unless it has found the item.
    query: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Move(usize),
    Read(usize),
    Deliver(usize, usize),
    Trim(usize),
    Expire(usize),
    CleanUp(usize),
    Look,
}

impl State {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn initial(without: Option<Rule>) -> [Self; 1] {
        let pointers = [None, Some(Pointer { token: 0, retired: None }), None];
        [Self { without, item: ItemRow { place: 1, ..ItemRow::default() }, pointers, ..Self::default() }]
    }

    fn retire(&mut self, place: usize, token: u8) {
        let Some(held) = self.pointers[place] else { return };
        if held.retired.is_none() && (held.token <= token || !self.has(Rule::CompareTokens)) {
            let retired = Pointer { token, retired: Some(self.query.is_some()) };
            self.pointers[place] = self.has(Rule::Linger).then_some(retired);
        }
    }

    fn deliver(&mut self, courier: usize, place: usize) -> Option<()> {
        let (row, mut done) = self.couriers[courier]?;
        require(row.notes[place].is_some() && !done[place])?;

        if place != row.place {
            require(row.notes[row.place].is_none() || done[row.place] || !self.has(Rule::AddFirst))?;
            self.retire(place, row.token);
        } else if self.pointers[place].is_none_or(|held| held.token < row.token) {
            self.pointers[place] = Some(Pointer { token: row.token, retired: None });
        }
        done[place] = true;
        self.couriers[courier] = Some((row, done));
        Some(())
    }

    fn clean_up(&mut self, place: usize) -> Option<()> {
        self.cleanup = match self.cleanup {
            None => Some((place, self.pointers[place]?.token, false)),
            Some((place, token, false)) => {
                let is_delivered = self.item.notes == [None; PLACES] || !self.has(Rule::CleanUpAfterDelivery);
                (self.item.place != place && is_delivered).then_some((place, token, true))
            }
            Some((place, token, true)) => {
                self.retire(place, token);
                None
            }
        };
        Some(())
    }

    fn look(&mut self) -> Option<()> {
        let seen = self.query.unwrap_or(0);
        self.query = self.pointers.get(seen)?.is_none().then_some(seen + 1);
        if self.query.is_none() {
            self.pointers.iter_mut().flatten().for_each(|held| held.retired = held.retired.map(|_| false));
        }
        Some(())
    }
}

impl Protocol for State {
    type Action = Action;

    fn actions() -> Vec<Action> {
        use Action::*;
        let of_place = |at| [Move(at), Expire(at), CleanUp(at), Deliver(0, at), Deliver(1, at)];
        (0..PLACES).flat_map(of_place).chain([Read(0), Read(1), Trim(0), Trim(1), Look]).collect()
    }

    fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Move(place) => {
                let item = &mut self.item;
                require(item.token + 1 < TOKEN_MAX && place != item.place)?;
                item.token += 1;
                item.notes[item.place] = Some(item.token);
                item.notes[place] = Some(item.token);
                item.place = place;
            }
            Action::Read(courier) => self.couriers[courier] = Some((self.item, [false; PLACES])),
            Action::Deliver(courier, place) => self.deliver(courier, place)?,
            Action::Trim(courier) => {
                let (row, done) = self.couriers[courier].take()?;
                require(row.notes.map(|note| note.is_some()) == done)?;
                self.item.notes = self.item.notes.map(|note| note.filter(|token| *token > row.token));
            }
            Action::Expire(place) => _ = self.pointers[place].take_if(|held| held.retired == Some(false))?,
            Action::CleanUp(place) => self.clean_up(place)?,
            Action::Look => self.look()?,
        }
        Some(())
    }

    fn properties() -> Vec<Property<Scenarios<Self>>> {
        vec![
            Property::always("a query finds the item", |_, state: &Self| state.query != Some(PLACES)),
            Property::always("a delivered item has its pointer", |_, state: &Self| {
                let is_live = state.pointers[state.item.place].is_some_and(|held| held.retired.is_none());
                is_live || state.item.notes != [None; PLACES]
            }),
        ]
    }
}

#[test]
fn a_query_finds_an_item_that_moves_within_its_range() {
    verify(State::initial(None));

    for rule in [Rule::AddFirst, Rule::Linger, Rule::CompareTokens, Rule::CleanUpAfterDelivery] {
        refute(rule, "a query finds the item", State::initial(Some(rule)));
    }
}
