//! The record of a change of `n_val` in a property set, from the change until core has moved the replicas.

use super::{Buckets, CommittedProps, Kind, N_VAL, Name, Types, replicas::RAISABLE_REPLICAS_MIN};
use crate::props::n_val_move::NValMove;
use rondel_core::{
    consensus::PropertySet,
    node::{ChangeError, MovePhase, ReplicaMove},
};
use serde_json::{Value, json};

/// The field of a set that has the move. Earlier releases ignore it, and drop it with their next change.
const MOVE_FIELD: &str = "n_val_move";

/// A move, as a set records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredMove {
    pub(super) quorums: NValMove,
    /// The rows are copied for `quorums.from`.
    is_switched: bool,
    /// Distinguishes the move from an earlier one between the same factors.
    id: u64,
}

impl StoredMove {
    pub(super) fn read(json: &Value) -> Option<Self> {
        let stored = json.get(MOVE_FIELD)?;
        let from = u8::try_from(stored["from"].as_u64()?).ok().filter(|from| *from > 0)?;
        let n_vals = u32::try_from(stored["n_vals"].as_u64()?).ok()?;
        Some(Self {
            quorums: NValMove { from, n_vals },
            is_switched: stored["switched"] == true,
            id: stored["id"].as_u64()?,
        })
    }

    pub(super) fn write(self, json: &mut Value) {
        let Self { quorums: NValMove { from, n_vals }, is_switched, id } = self;
        json[MOVE_FIELD] = json!({ "from": from, "n_vals": n_vals, "switched": is_switched, "id": id });
    }
}

impl CommittedProps {
    /// Returns the fields whose change voids the work that was done for a move.
    fn move_basis(&self) -> (Option<StoredMove>, Option<u8>, Value) {
        (self.moving, self.least_n_val, self.change.to_json()[N_VAL].clone())
    }

    /// Returns the phase and the former factor, if the replicas of a type or bucket with this state need work.
    fn pending_move(&self, own: &Kind, inherits: bool) -> Option<(MovePhase, u8)> {
        let n_val = own.props.n_val;
        if let Some(stored) = self.moving {
            let from = own.props.n_val_move()?.from;
            return Some((
                if stored.is_switched && from == n_val { MovePhase::Switch } else { MovePhase::Copy },
                from,
            ));
        }

        // A bucket that inherits its `n_val` leaves the rest to its type's move.
        let least = if inherits { self.least_n_val.unwrap_or(n_val) } else { own.written.least };
        let has_old_rows = self.is_copied && !self.are_rows_raised;
        (least < n_val || has_old_rows).then_some((MovePhase::Repair, least.min(n_val)))
    }
}

impl Types {
    fn pending_move(&self, name: &str, set: &PropertySet) -> Option<ReplicaMove> {
        let committed = CommittedProps::read(set);
        let (subject, own, inherits) = match Name::read(name)? {
            Name::Type(kind) => {
                (format!("bucket type {}", kind.escape_ascii()), self.of_type(&kind).ok()?.clone(), false)
            }
            Name::Bucket(bucket) => {
                let (props, written) = self.of_bucket(&bucket).ok()?;
                let own = Kind { active: true, is_closed: false, props: props.clone(), written };
                let subject =
                    format!("bucket {}/{}", bucket.kind().escape_ascii(), bucket.name().escape_ascii());
                (subject, own, !committed.names_n_val())
            }
        };

        let (phase, from) = committed
            .pending_move(&own, inherits)
            .filter(|_| !own.is_closed && !own.props.is_consistent())?;
        Some(ReplicaMove { subject, from, to: own.props.n_val, phase, record: set.clone() })
    }
}

impl Buckets {
    /// Returns the types and buckets whose replicas do not match their `n_val` yet. See
    /// [`ReplicaMoves`](rondel_core::node::ReplicaMoves).
    #[must_use]
    pub fn replica_moves(&self) -> Vec<ReplicaMove> {
        self.known_types().moves.clone()
    }

    /// Commits the end of a move's phase, unless its `n_val` has changed meanwhile.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn complete_move(&self, of: &ReplicaMove) -> Result<(), ChangeError> {
        let completed = |held: CommittedProps| {
            if of.phase == MovePhase::Switch {
                return CommittedProps { moving: None, ..held };
            }
            let switched = |stored: StoredMove| StoredMove {
                quorums: NValMove { from: of.to, ..stored.quorums.with(of.to) },
                is_switched: true,
                ..stored
            };
            let moving = held.moving.map(switched);
            CommittedProps {
                least_n_val: Some(of.to),
                is_copied: true,
                are_rows_raised: true,
                moving,
                ..held
            }
        };
        self.change_move(of, completed).await
    }

    /// Lets requests use only the new `n_val`, as earlier releases do. Missing replicas are added after the upgrade.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn abandon_move(&self, of: &ReplicaMove) -> Result<(), ChangeError> {
        let least_n_val = |held: &CommittedProps| Some(held.least_n_val.unwrap_or(of.from).min(of.to));
        self.change_move(of, |held| CommittedProps { least_n_val: least_n_val(&held), moving: None, ..held })
            .await
    }

    async fn change_move(
        &self,
        of: &ReplicaMove,
        changed: impl Fn(CommittedProps) -> CommittedProps,
    ) -> Result<(), ChangeError> {
        let (_, name) = of.record.name.split_once('/').unwrap_or_default();
        let basis = CommittedProps::read(&of.record).move_basis();
        let to = |held: Option<&PropertySet>| {
            let Some(set) = held else { return Ok(None) };
            let committed = CommittedProps::read(set);
            Ok(Some(if committed.move_basis() == basis {
                changed(committed).write(set.n_val)
            } else {
                set.clone()
            }))
        };
        // The end of a move must not depend on room in the catalog.
        self.properties.with_reserve().change(name, to).await
    }

    /// Adds to `next` what a change from `held` means for the replicas. `before` has the properties that were in effect, and
    /// `of_type` is the type of a bucket.
    pub(super) fn with_move(
        &self,
        [held, next]: [&CommittedProps; 2],
        before: &Kind,
        n_val: u8,
        of_type: Option<&Kind>,
    ) -> CommittedProps {
        let next = CommittedProps { moving: None, are_rows_raised: held.are_rows_raised, ..next.clone() };
        if !self.cluster.can_move_replicas() {
            return next;
        }
        let fixed_replicas = self.cluster.replicas().filter(|replicas| *replicas < RAISABLE_REPLICAS_MIN);
        let n_val = n_val.min(fixed_replicas.unwrap_or(u8::MAX));

        // A bucket with its own `n_val` no longer follows the moves of its type.
        let is_detached = of_type.is_some() && next.names_n_val() && !held.names_n_val();
        let next = match is_detached {
            true => CommittedProps { is_copied: true, are_rows_raised: true, ..next },
            false => next,
        };
        let involves_move = before.props.is_moving() || of_type.is_some_and(|kind| kind.props.is_moving());
        let changes_source = of_type.is_some() && next.names_n_val() != held.names_n_val();
        if n_val == before.props.n_val && !(changes_source && involves_move) {
            let least_n_val = if is_detached { Some(before.written.least) } else { held.least_n_val };
            return CommittedProps { least_n_val, moving: held.moving, ..next };
        }

        let quorums =
            before.props.n_val_move().unwrap_or(NValMove::starting_at(before.props.n_val)).with(n_val);
        // JSON parsers may keep no more bits of a number.
        let id = self.cluster.env().random_u64() >> 12;
        let most = before.written.most.max(quorums.greatest());
        CommittedProps {
            least_n_val: Some(before.written.least),
            most_n_val: (most > n_val).then_some(most),
            moving: Some(StoredMove { quorums, is_switched: false, id }),
            ..next
        }
    }
}

/// Returns the pending moves of decoded types.
pub(super) fn pending(types: &Types) -> Vec<ReplicaMove> {
    types.source.iter().filter_map(|(name, set)| types.pending_move(name, set)).collect()
}
