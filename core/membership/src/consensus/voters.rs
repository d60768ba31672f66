//! Voter selection: one voter for up to two members, three for up to four, and otherwise five, spread over zones.
//!
//! A voter keeps its vote unless it leaves, changes its store, or has been down for long and can be replaced.
//!
//! No entry results in two voters, since the loss of either would block consensus. So the second and third voters are
//! added together, and a voter that leaves a set of three waits for its replacement.

use super::{
    change::FORMAT_OF_CHANGES,
    entry::Delta,
    state::{DecidedState, Member, MemberStatus},
};
use crate::ring::Occupant;

/// The availability of a member as a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The member is up, and supports all kinds of change.
    Here,
    /// The member is down or can't vote yet, but may return.
    Away,
    /// The member has been down for so long that it should be replaced.
    Gone,
}

impl DecidedState {
    /// Returns the deltas of one entry that corrects the voter set, or none if it is right. During bootstrap all
    /// initial members are candidates.
    #[doc(hidden)]
    pub fn better_voters(&self, presence: impl Fn(&Member) -> Presence) -> Vec<Delta> {
        let counts = |member: &&Member| member.status == MemberStatus::Valid || !self.is_formed();
        let valid: Vec<&Member> = self.topology.members.iter().filter(counts).collect();
        let wanted = match valid.len() {
            0 => return Vec::new(),
            1 | 2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        let votes = |member: &&&Member| self.is_voter(member.occupant());
        let (mut chosen, mut gone): (Vec<&Member>, Vec<&Member>) =
            valid.iter().filter(votes).copied().partition(|member| presence(member) != Presence::Gone);
        chosen.sort_by_key(|member| (presence(member) != Presence::Here, member.node));
        chosen.truncate(wanted);
        while chosen.len() < wanted {
            let free = valid.iter().filter(|member| {
                presence(member) == Presence::Here && !chosen.iter().any(|other| other.node == member.node)
            });
            let crowd = |member: &&&Member| chosen.iter().filter(|other| other.zone == member.zone).count();
            match free.min_by_key(|member| (crowd(member), member.node)).copied() {
                Some(next) => chosen.push(next),
                None => break,
            }
        }
        // Keep the absent voters that have no replacement.
        let room = wanted.saturating_sub(chosen.len());
        gone.truncate(room);
        chosen.extend(gone);
        // Two voters are worse than one, since both are needed. Shrink to one, unless a third member may return soon.
        if chosen.len() == 2 {
            let may_come = |member: &&&Member| presence(member) == Presence::Away && !votes(member);
            if self.voters.len() == 1 || valid.iter().any(|member| may_come(&member)) {
                return Vec::new();
            }
            chosen.truncate(1);
        }
        let mut better: Vec<Occupant> = chosen.into_iter().map(Member::occupant).collect();
        better.sort_unstable();
        self.steps_towards(&better)
    }

    /// Returns the deltas that lead to `better`. The first release allows one addition and one removal per delta. All
    /// go into one entry, so that an intermediate set of two voters never has to commit anything.
    fn steps_towards(&self, better: &[Occupant]) -> Vec<Delta> {
        if better.is_empty() || same(&self.voters, better) {
            return Vec::new();
        }
        if self.format >= FORMAT_OF_CHANGES {
            return vec![Delta::SetVoters(better.to_vec())];
        }
        let (mut voters, mut steps) = (self.voters.clone(), Vec::new());
        while !same(&voters, better) {
            let added = better.iter().find(|voter| !voters.contains(voter)).copied();
            if let Some(goes) = voters.iter().position(|voter| !better.contains(voter)) {
                voters.remove(goes);
            }
            voters.extend(added);
            voters.sort_unstable();
            steps.push(Delta::SetVoters(voters.clone()));
        }
        steps
    }
}

fn same(voters: &[Occupant], others: &[Occupant]) -> bool {
    voters.len() == others.len() && voters.iter().all(|voter| others.contains(voter))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{
            ChangeId,
            fixtures::{genesis, member},
        },
        ring::Placement,
    };

    fn voters_after(state: &DecidedState, gone: &[u8]) -> (DecidedState, usize) {
        let gone: Vec<Occupant> = gone.iter().map(|number| member(*number).occupant()).collect();
        let deltas = state.better_voters(|member| match gone.contains(&member.occupant()) {
            true => Presence::Gone,
            false => Presence::Here,
        });
        let id = ChangeId(u128::from(state.epoch.0) + 1_000);
        (state.next(id, &deltas).unwrap().1, deltas.len())
    }

    /// With two voters, the loss of either would block consensus permanently.
    #[test]
    fn no_entry_leaves_two_voters_even_where_one_comes_at_a_time() {
        let mut state = genesis(5);
        state.topology.members.extend([2, 3].map(member));
        let (three, steps) = voters_after(&state, &[]);
        assert_eq!((three.voters.len(), steps), (3, 2));
        let mut more = three;
        more.topology.members.extend([4, 5].map(member));
        let (five, steps) = voters_after(&more, &[]);
        assert_eq!((five.voters.len(), steps), (5, 2));
        assert!(five.better_voters(|_| Presence::Here).is_empty());
    }

    /// One of three voters leaves while the fourth member is down.
    #[test]
    fn no_two_are_left_to_vote_when_a_third_one_leaves() {
        let mut state = genesis(4);
        state.topology.members.extend([2, 3, 4].map(member));
        let (mut state, _) = voters_after(&state, &[4]);
        for of in &mut state.topology.members {
            let leaves = of.node == member(3).node;
            of.status = if leaves { MemberStatus::Leaving } else { MemberStatus::Valid };
        }
        state.format = FORMAT_OF_CHANGES;
        state.topology.placement = Some(Placement { bits: state.topology.bits, partitions: Vec::new() });
        let better = |presence: Presence| {
            let of = |it: &Member| if it.node == member(4).node { presence } else { Presence::Here };
            state.better_voters(of)
        };
        let voters = |numbers: &[u8]| {
            vec![Delta::SetVoters(numbers.iter().map(|number| member(*number).occupant()).collect())]
        };
        assert_eq!(better(Presence::Away), [], "it is waited for");
        assert_eq!(better(Presence::Here), voters(&[1, 2, 4]));
        assert_eq!(better(Presence::Gone), voters(&[1]));
    }

    #[test]
    fn who_is_gone_for_long_is_replaced() {
        let mut state = genesis(4);
        state.topology.members.extend([2, 3, 4].map(member));
        let (state, _) = voters_after(&state, &[4]);
        assert!(!state.is_voter(member(4).occupant()) && state.voters.len() == 3);
        let (state, steps) = voters_after(&state, &[2]);
        assert_eq!(steps, 1);
        assert_eq!(state.voters, [1, 3, 4].map(|number| member(number).occupant()));
    }
}
