//! The events of a vnode's life: its start, its ticks and its end.

use super::{ctx::Ctx, handle::Vnode};

/// A vnode that hears of its start, its ticks and its end. Register it with [`Registry::events`](super::Registry::events),
/// or mark a method of a `#[vnode]` with `#[event]`.
///
/// Such a vnode opens when its partition arrives, and not only at its first request.
#[doc(alias = "init", alias = "terminate", alias = "handle_info")]
pub trait Lifecycle: Vnode {
    /// Handles an event. The context has an empty key and no item.
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx<'_, Self::Item>);
}

/// An event of a vnode's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum VnodeEvent {
    /// The vnode is about to serve. It hears this again if it later turns out to be [behind](StateOrigin::Behind).
    Started(StateOrigin),
    /// The delay of [`Ctx::tick_in`] has passed.
    Tick,
    /// The vnode is dropped next. A crash or a panic drops it without this event. Changes that it makes now are
    /// kept only if the reason is [`Stopped`](CloseReason::Stopped).
    Closing(CloseReason),
}

/// Where a vnode's state has come from. It is always `New` unless the vnode [owns its state](super::Handoff).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateOrigin {
    /// The partition has had no state.
    New,
    /// The previous owner has handed off the whole state.
    Moved,
    /// This node had the state before its restart.
    Restarted,
    /// The state is this partition's share of its parent's.
    Split,
    /// This replica's state was lost, and was copied from all other replicas.
    Copied,
    /// The state may lack acknowledged writes, because a node that had them is gone.
    Behind,
    /// The state was lost.
    Lost,
}

/// Why a vnode closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// The partition has a new owner.
    Moved,
    /// The partition was split, and its children have vnodes of their own.
    Split,
    /// The node stops.
    Stopped,
    /// The vnode was a fallback, and gets no more requests.
    Idle,
}

impl StateOrigin {
    /// Whether acknowledged writes may be missing.
    #[must_use]
    pub fn is_loss(self) -> bool {
        matches!(self, Self::Behind | Self::Lost)
    }
}
