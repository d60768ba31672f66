//! The check of puts, deletes and touches.
//!
//! A key's value and its expiry are each a register. A read needs a source: a write of what it has found, which was not
//! finally overwritten. That is so once a different state is known to have held between the write's return and the
//! read's start. A write's repeats within its call therefore break no rule, whereas a repeat after its call does.

use super::{Action, Call, Consistency, Rule, Violation};

/// One call's part in a register.
#[derive(Clone, Copy)]
struct Access<'a> {
    call: &'a Call,
    kind: AccessKind,
    state: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AccessKind {
    Read,
    Write,
    /// A write that need not have taken effect, although its call has succeeded.
    PossibleWrite,
}

/// Why a read has no source.
enum Unexplained {
    NeverWritten,
    /// The state that has most recently replaced the one that was read.
    OverwrittenBy(Option<u64>),
}

pub(super) fn check_values(history: &[Call], consistency: Consistency) -> Result<(), Violation> {
    let accesses = accesses(history, |action| match action {
        Action::Put(value) => Some((AccessKind::Write, Some(value))),
        Action::Delete => Some((AccessKind::Write, None)),
        Action::Get(stored) => Some((AccessKind::Read, stored.map(|stored| stored.value))),
        Action::Touch { was_found: false, .. } => Some((AccessKind::Read, None)),
        Action::Touch { .. } | Action::Add { .. } | Action::GetSum(_) => None,
    });

    let Some((read, why)) = first_unexplained(&accesses, consistency) else { return Ok(()) };
    Err(read.call.violates(match why {
        Unexplained::NeverWritten => Rule::NeverWritten,
        Unexplained::OverwrittenBy(_) if read.state.is_none() => Rule::ValueLost,
        Unexplained::OverwrittenBy(None) => Rule::DeleteUndone,
        Unexplained::OverwrittenBy(Some(_)) => Rule::PutUndone,
    }))
}

pub(super) fn check_expiries(history: &[Call], consistency: Consistency) -> Result<(), Violation> {
    let accesses = accesses(history, |action| match action {
        Action::Put(_) | Action::Delete => Some((AccessKind::Write, None)),
        Action::Touch { number, was_found: true } => Some((AccessKind::Write, Some(number))),
        // An earlier attempt may have found a value that a concurrent call has then deleted.
        Action::Touch { number, was_found: false } => Some((AccessKind::PossibleWrite, Some(number))),
        Action::Get(stored) => stored.map(|stored| (AccessKind::Read, stored.touch)),
        Action::Add { .. } | Action::GetSum(_) => None,
    });

    let Some((read, why)) = first_unexplained(&accesses, consistency) else { return Ok(()) };
    Err(read.call.violates(match why {
        Unexplained::NeverWritten => Rule::NeverWritten,
        Unexplained::OverwrittenBy(_) => Rule::ExpiryUndone,
    }))
}

fn accesses(history: &[Call], classify: fn(Action) -> Option<(AccessKind, Option<u64>)>) -> Vec<Access<'_>> {
    let all = history
        .iter()
        .filter_map(|call| classify(call.action).map(|(kind, state)| Access { call, kind, state }));
    all.filter(|access| access.call.is_acknowledged || access.kind != AccessKind::Read).collect()
}

fn first_unexplained<'a>(
    accesses: &[Access<'a>],
    consistency: Consistency,
) -> Option<(Access<'a>, Unexplained)> {
    let mut reads = accesses.iter().filter(|access| access.kind == AccessKind::Read);
    reads.find_map(|read| Some((*read, find_source(read, accesses, consistency).err()?)))
}

fn find_source(
    read: &Access<'_>,
    accesses: &[Access<'_>],
    consistency: Consistency,
) -> Result<(), Unexplained> {
    let proves_state = |access: &Access<'_>| match access.kind {
        AccessKind::Write => true,
        AccessKind::Read => consistency == Consistency::Linearizable,
        AccessKind::PossibleWrite => false,
    };
    // A write that precedes any of these also precedes the one that began last.
    let overwrite = accesses
        .iter()
        .filter(|other| other.state != read.state && proves_state(other) && other.call.precedes(read.call))
        .max_by_key(|other| other.call.invoked);

    let sources: Vec<&Call> = accesses
        .iter()
        .filter(|write| write.kind != AccessKind::Read && write.state == read.state)
        .map(|write| write.call)
        .filter(|write| write.invoked <= read.call.completed)
        .collect();
    let is_initial = read.state.is_none();

    match overwrite {
        _ if sources.is_empty() && !is_initial => Err(Unexplained::NeverWritten),
        Some(overwrite) if sources.iter().all(|source| source.precedes(overwrite.call)) => {
            Err(Unexplained::OverwrittenBy(overwrite.state))
        }
        _ => Ok(()),
    }
}
