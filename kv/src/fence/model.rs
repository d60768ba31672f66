//! A model of one client whose first call has two attempts, of which the first is held back until its second call has returned.
//!
//! It enumerates both calls, the coordinators and quorums of all steps, and the kind of bucket. A replica gets a write only if it is in
//! the write's quorum. Afterwards every read must return the result of the second call.

use super::*;
use crate::{
    losers::without_losers,
    object::{self, latest},
    view::ObjectView,
};
use rondel_core::{causal::VersionVector, vnode::Merged};

/// Each quorum begins with its coordinator.
const QUORUMS: [[usize; 2]; 6] = [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]];
const FIRST_CALL: RequestId = RequestId(1);

#[derive(Clone)]
struct Replicas {
    rows: [Option<Msg<Object>>; 3],
    keeps_siblings: bool,
    now_ms: u64,
}

impl Replicas {
    fn read(&self, quorum: &[usize]) -> Option<Msg<Object>> {
        quorum.iter().filter_map(|index| self.rows[*index].clone()).reduce(merged)
    }

    fn context(&self, quorum: [usize; 2]) -> VersionVector {
        self.read(&quorum).map(|read| read.vector.to_vector()).unwrap_or_default()
    }

    fn replicate(&mut self, quorum: [usize; 2], object: &Object) {
        for index in quorum {
            self.rows[index] = self.rows[index].take().into_iter().chain([Msg::new(object)]).reduce(merged);
        }
    }

    fn write(&mut self, quorum: [usize; 2], request: RequestId, context: &VersionVector, content: &Content) {
        self.now_ms += 1;
        let held = self.rows[quorum[0]].clone();
        if held.as_ref().is_some_and(|held| finished_at(&held.vector, request).is_some()) {
            return;
        }

        let actor = Actor { incarnation: Incarnation(quorum[0] as u64), birth: 1 };
        let dot = Dot { actor, counter: self.now_ms };
        let sibling = Sibling::new(dot, request, Hlc(self.now_ms << 16), content.clone());
        self.replicate(quorum, &Object::written(held.as_ref(), context, sibling, self.keeps_siblings, 0));
    }

    fn fence(&mut self, quorum: [usize; 2], request: RequestId) {
        let object = with_fence(self.read(&quorum).as_ref(), request, self.now_ms).unwrap();
        self.replicate(quorum, &object);
    }

    fn contents(&self, object: &Msg<Object>) -> Vec<Content> {
        let siblings = ObjectView::of(object).siblings(0, self.keeps_siblings);
        siblings.into_iter().map(|sibling| sibling.content).collect()
    }
}

fn merged(held: Msg<Object>, incoming: Msg<Object>) -> Msg<Object> {
    match object::merge(&held, &incoming) {
        Merged::Held => held,
        Merged::Incoming => incoming,
        Merged::Both(both) => Msg::new(&both),
    }
}

/// Counts the histories in which the late attempt shows.
fn violations(has_fences: bool, is_late_retry: bool) -> usize {
    let calls = [
        [Content::text("first"), Content::text("second")],
        [Content::text("first"), Content::tombstone()],
        [Content::tombstone(), Content::text("second")],
    ];
    let quorums =
        (0..QUORUMS.len().pow(4)).map(|number| [1, 6, 36, 216].map(|place| QUORUMS[number / place % 6]));

    let mut violations = 0;
    for [of_retry, of_fence, of_second, of_late] in quorums {
        for ([first, second], keeps_siblings) in calls.iter().flat_map(|call| [(call, true), (call, false)]) {
            let mut replicas = Replicas { rows: Default::default(), keeps_siblings, now_ms: 0 };
            replicas.write([0, 1], RequestId(3), &VersionVector::new(), &Content::text("initial"));
            let context = replicas.context([1, 2]);

            replicas.write(of_retry, FIRST_CALL, &context, first);
            if has_fences {
                replicas.fence(of_fence, FIRST_CALL);
            }
            replicas.write(of_second, RequestId(2), &replicas.context([0, 2]), second);
            replicas.write(of_late, FIRST_CALL, &context, first);
            if is_late_retry {
                replicas.fence(of_late, FIRST_CALL);
            }

            let reads =
                [&[0, 1][..], &[0, 2], &[1, 2], &[0, 1, 2]].map(|quorum| replicas.read(quorum).unwrap());
            let cleaned = Msg::new(&without_losers(&reads[3], keeps_siblings));
            let is_right = |read| replicas.contents(read) == std::slice::from_ref(second);
            violations += usize::from(!reads.iter().chain([&cleaned]).all(is_right));
        }
    }
    violations
}

#[test]
fn a_late_attempt_never_shows() {
    assert_eq!(violations(true, false), 0);
    assert_eq!(violations(true, true), 0);
}

#[test]
fn without_fences_the_model_finds_undone_writes() {
    assert!(violations(false, false) > 0);
}

#[test]
fn the_fence_of_an_absent_key_deletes_no_value_that_its_read_has_missed() {
    for keeps_siblings in [true, false] {
        let mut replicas = Replicas { rows: Default::default(), keeps_siblings, now_ms: 0 };
        replicas.write([0, 0], RequestId(2), &VersionVector::new(), &Content::text("value"));
        replicas.now_ms += 1_000;
        replicas.fence([1, 2], FIRST_CALL);

        let fenced = replicas.read(&[1]).unwrap();
        assert!(finished_at(&fenced.vector, FIRST_CALL).is_some());
        assert_eq!(
            latest(&fenced),
            Hlc(1_001 << 16),
            "garbage collection must keep the fence for a grace period"
        );
        assert_eq!(replicas.contents(&replicas.read(&[0, 1]).unwrap()), [Content::text("value")]);
    }
}

#[test]
fn two_late_attempts_do_not_hide_each_other() {
    let mut replicas = Replicas { rows: Default::default(), keeps_siblings: true, now_ms: 10 };
    let blind = VersionVector::new();
    replicas.write([0, 0], RequestId(1), &blind, &Content::text("one"));
    replicas.write([0, 0], RequestId(2), &blind, &Content::text("two"));

    let mut object = replicas.read(&[0]).unwrap().to_owned();
    for request in [RequestId(1), RequestId(2)] {
        object.vector.add(Dot { actor: actor_of(request), counter: !1 });
    }
    assert_eq!(replicas.contents(&Msg::new(&object)).len(), 2);
}

#[test]
fn an_object_gains_a_bounded_number_of_fences_which_count_as_no_writes() {
    let mut replicas = Replicas { rows: Default::default(), keeps_siblings: true, now_ms: 0 };
    replicas.write([0, 1], RequestId(0), &VersionVector::new(), &Content::text("value"));
    let context = replicas.context([0, 1]);
    (0..FENCES_MAX as u128).for_each(|id| replicas.fence([0, 1], RequestId(id)));

    let full = replicas.read(&[0]).unwrap();
    assert!(with_fence(Some(&full), RequestId(u128::MAX), 0).is_none());
    assert!(covers_writes(&context, &full.vector));
}
