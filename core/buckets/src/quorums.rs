//! Quorum resolution: a request's R, W, PR, PW and DW, with defaults from the bucket's properties.

use crate::props::{Props, SyncOnWrite, n_val_move::rescaled};
use rondel_core::request::{Need, Options, RequestError};
use std::time::Duration;

/// The quorums of a read. Unset options default to the bucket's properties.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reads {
    /// Replicas that must answer.
    pub r: Option<Need>,
    /// Owners that must answer.
    pub pr: Option<Need>,
    /// Distinct nodes that must answer.
    pub node_confirms: Option<u8>,
    /// Read only the key's first `n_val` replicas.
    pub n_val: Option<u8>,
    /// Fail as soon as a majority of replicas has failed or returned not found.
    pub basic_quorum: Option<bool>,
    /// Count a not-found response towards the quorum.
    pub notfound_ok: Option<bool>,
    /// Use a strict quorum: owners only, no fallbacks.
    pub strict: bool,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
}

/// The quorums of a write. Unset options default to the bucket's properties.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Writes {
    /// Replicas that must acknowledge the write. All must have it on disk, unless `dw` is lower.
    pub w: Option<Need>,
    /// Owners that must have the write on disk.
    pub pw: Option<Need>,
    /// Replicas that must have the write on disk, at least one. If it is less than `w`, the other replicas may
    /// acknowledge from memory, and the write survives only the loss of fewer than `dw` stores. Defaults to the greater
    /// of `w` and the bucket's `dw`. The bucket's [`SyncOnWrite`] may override both rules.
    pub dw: Option<Need>,
    /// Distinct nodes that must have the write on disk.
    pub node_confirms: Option<u8>,
    /// The N that `quorum` and `all` refer to, at most the bucket's `n_val`. The write still goes to all of the
    /// bucket's replicas.
    pub n_val: Option<u8>,
    /// Use a strict quorum: owners only, no fallbacks.
    pub strict: bool,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
}

impl Reads {
    /// Returns core's request options for this read in a bucket with `props`.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: `n_val` is 0 or exceeds the bucket's replication factor.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        let n = n_val(self.n_val, props)?;
        let owners = match self.pr.unwrap_or(props.pr) {
            // A fallback would answer from its surplus replica, which later writes have not reached.
            Need::Count(0) if props.has_surplus_replicas() => Need::Count(1),
            owners => owners,
        };
        let options = Options {
            n: Some(n),
            need: self.r.unwrap_or(props.r),
            owners,
            nodes: self.node_confirms.unwrap_or(props.node_confirms),
            basic_quorum: self.basic_quorum.unwrap_or(props.basic_quorum),
            notfound_ok: self.notfound_ok.unwrap_or(props.notfound_ok),
            ..options(props, self.timeout, self.strict)
        };
        if !props.is_moving() {
            return Ok(options);
        }

        check_counts([options.need.of(n), options.owners.of(n), options.nodes], n)?;
        let slots = self.slots(props);
        Ok(Options {
            n: Some(slots),
            need: Need::Count(rescaled(options.need, n, slots)),
            owners: Need::Count(rescaled(options.owners, n, slots)),
            nodes: options.nodes.min(slots),
            ..options
        })
    }

    /// Returns the number of slots to read. During a move, only the former ones are certain to have every write.
    fn slots(&self, props: &Props) -> u8 {
        match (self.n_val.filter(|asked| *asked < props.n_val), props.n_val_move()) {
            (Some(asked), Some(moving)) => asked.min(moving.from),
            (None, Some(moving)) => moving.from,
            (asked, None) => asked.unwrap_or(props.n_val),
        }
    }

    /// Returns core's request options for a second read after the first found nothing. After the bucket's `n_val` was
    /// raised, a key may still exist only in its first `least` slots. Returns `None` if no such key can exist.
    #[must_use]
    pub fn of_core_before(&self, props: &Props, least: u8) -> Option<Options> {
        let is_raised = least < self.slots(props);
        is_raised.then(|| Options { n: Some(least), ..options(props, self.timeout, self.strict) })
    }
}

impl Writes {
    /// Returns core's request options for this write in a bucket with `props`. Symbolic quorums are resolved against
    /// the request's `n_val`, and any replica counts towards them.
    ///
    /// In Riak, W counts replicas that have received the write, and DW those whose backend has accepted it, synced or
    /// not. Both default to a majority. In Rondel, an acknowledgement means on disk unless the request sets a lower DW,
    /// so a W above the bucket's DW raises DW too. DW is at least 1, as in Riak (riak_kv_put_fsm). The bucket's
    /// [`SyncOnWrite`] can override this, just as Riak's selects which vnodes flush.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: `n_val` is 0 or exceeds the bucket's replication factor.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        let of = n_val(self.n_val, props)?;
        let counts = self.counts(props, |need| need.of(of));
        let nodes = self.node_confirms.unwrap_or(props.node_confirms);

        let (n, [w, dw, pw]) = match props.n_val_move() {
            None => (props.n_val, counts),
            Some(moving) => {
                check_counts(counts.into_iter().chain([nodes]), props.n_val)?;
                let named = |need: Need| if of == props.n_val { need } else { Need::Count(need.of(of)) };
                let counts_for = |n| self.counts(props, |need| rescaled(named(need), props.n_val, n));
                (moving.greatest(), [0, 1, 2].map(|kind| moving.joint(|n| counts_for(n)[kind])))
            }
        };
        Ok(Options {
            n: Some(n),
            need: Need::Count(w),
            owners: Need::Count(pw),
            durable: Some(Need::Count(dw)),
            nodes,
            ..options(props, self.timeout, self.strict)
        })
    }

    /// Returns W, DW and PW.
    fn counts(&self, props: &Props, count: impl Fn(Need) -> u8) -> [u8; 3] {
        let w = count(self.w.unwrap_or(props.w));
        let dw = match (self.dw.map(&count), props.sync_on_write) {
            (None, SyncOnWrite::One) => 1,
            (Some(dw), SyncOnWrite::One | SyncOnWrite::Backend) => dw.max(1),
            (None, SyncOnWrite::All | SyncOnWrite::Backend) => count(props.dw).max(w).max(1),
            (Some(dw), SyncOnWrite::All) => dw.max(w).max(1),
        };
        [w, dw, count(self.pw.unwrap_or(props.pw))]
    }
}

/// Refuses what core would refuse, were the counts not adapted to a move.
fn check_counts(counts: impl IntoIterator<Item = u8>, n: u8) -> Result<(), RequestError> {
    counts
        .into_iter()
        .find(|asked| *asked > n)
        .map_or(Ok(()), |asked| Err(RequestError::Unsatisfiable { asked, n }))
}

/// The request options that reads and writes share.
fn options(props: &Props, timeout: Option<Duration>, strict: bool) -> Options {
    let defaults = Options::default();
    Options { n: Some(props.n_val), deadline: timeout.unwrap_or(defaults.deadline), strict, ..defaults }
}

/// Returns the request's N, which must be between 1 and the bucket's `n_val`.
fn n_val(asked: Option<u8>, props: &Props) -> Result<u8, RequestError> {
    match asked {
        Some(asked) if asked == 0 || asked > props.n_val => {
            Err(RequestError::Unsatisfiable { asked, n: props.n_val })
        }
        asked => Ok(asked.unwrap_or(props.n_val)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The W and DW that core receives for a request and its bucket properties.
    fn counts(w: Option<Need>, dw: Option<Need>, props: &Props) -> (Need, Option<Need>) {
        let asked = Writes { w, dw, ..Writes::default() };
        let options = asked.of_core(props).unwrap();
        (options.need, options.durable)
    }

    fn both(w: u8, dw: u8) -> (Need, Option<Need>) {
        (Need::Count(w), Some(Need::Count(dw)))
    }

    #[test]
    fn only_a_request_that_says_so_waits_for_fewer_durable_copies_than_copies() {
        let usual = Props::default();
        let [one, two, three] = [1, 2, 3].map(|count| Some(Need::Count(count)));
        assert_eq!(counts(None, None, &usual), both(2, 2), "Riak's defaults are a quorum on disk");
        assert_eq!(counts(three, None, &usual), both(3, 3));
        assert_eq!(counts(one, None, &usual), both(1, 2), "the bucket type's DW stands");
        assert_eq!(counts(None, one, &usual), both(2, 1));
        assert_eq!(counts(three, two, &usual), both(3, 2));
        assert_eq!(counts(Some(Need::All), Some(Need::Quorum), &usual), both(3, 2));
        assert_eq!(counts(one, Some(Need::All), &usual), both(1, 3));
        assert_eq!(counts(None, Some(Need::Count(0)), &usual), both(2, 1), "one is on disk, as in Riak");

        let lax = Props { w: Need::All, dw: Need::Count(1), ..Props::default() };
        assert_eq!(counts(None, None, &lax), both(3, 3), "a bucket type only asks for more");
        assert_eq!(counts(None, one, &lax), both(3, 1));
        let strict = Props { dw: Need::All, ..Props::default() };
        assert_eq!(counts(None, None, &strict), both(2, 3));
    }

    #[test]
    fn a_bucket_type_may_ask_for_one_sync_or_for_no_fewer_than_copies() {
        let [one, three] = [1, 3].map(|count| Some(Need::Count(count)));
        let few = Props { sync_on_write: SyncOnWrite::One, ..Props::default() };
        assert_eq!(counts(None, None, &few), both(2, 1));
        assert_eq!(counts(three, None, &few), both(3, 1));
        assert_eq!(counts(None, three, &few), both(2, 3), "the request's own DW goes before");
        let all = Props { sync_on_write: SyncOnWrite::All, ..Props::default() };
        assert_eq!(counts(None, None, &all), both(2, 2));
        assert_eq!(counts(None, one, &all), both(2, 2), "no copy counts that is not on disk");
        assert_eq!(counts(one, three, &all), both(1, 3));
    }

    #[test]
    fn during_a_move_writes_meet_both_quorums_and_reads_the_former() {
        let requests = |from: u8, n_val: u8| {
            let mut props = Props { n_val, ..Props::default() };
            props.set_n_val_move(Some(crate::props::n_val_move::NValMove::starting_at(from).with(n_val)));
            let options = [Reads::default().of_core(&props), Writes::default().of_core(&props)];
            assert!(Reads { r: Some(Need::Count(n_val + 1)), ..Reads::default() }.of_core(&props).is_err());
            options.map(Result::unwrap).map(|it| (it.need.of(it.n.unwrap()), it.n.unwrap()))
        };
        assert_eq!(requests(1, 3), [(1, 1), (3, 3)]);
        assert_eq!(requests(3, 1), [(2, 3), (3, 3)]);
        assert_eq!(requests(3, 5), [(2, 3), (4, 5)]);
        assert_eq!(requests(5, 3), [(3, 5), (4, 5)]);
    }

    #[test]
    fn symbols_speak_of_the_n_val_of_the_request() {
        let asked = Writes { n_val: Some(1), dw: Some(Need::Quorum), ..Writes::default() };
        let options = asked.of_core(&Props::default()).unwrap();
        assert_eq!((options.need, options.durable), both(1, 1));
    }
}
