//! Keeps out members that can't read the cluster state.
//!
//! A member that is down when an upgrade is finalized can still start the earlier release. It would fail to verify the
//! new state, and record a fork.

use super::peers::Refusal;
use rondel_proto::{hello::Hello, id::NodeId};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct MemberFormats {
    required: u32,
    /// The format in the latest accepted hello of each member.
    accepted: BTreeMap<NodeId, u32>,
}

impl MemberFormats {
    pub(super) fn admit(&mut self, member: &Hello) -> Result<(), Refusal> {
        if member.format < self.required {
            return Err(Refusal::Downgraded);
        }
        self.accepted.insert(member.node, member.format);
        Ok(())
    }

    /// Returns whether a member that lacks the format may still be connected.
    pub(super) fn require(&mut self, format: u32) -> bool {
        self.required = format;

        let before = self.accepted.len();
        self.accepted.retain(|_, accepted| *accepted >= format);
        self.accepted.len() < before
    }

    pub(super) fn keep_only(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.accepted.retain(|node, _| is_member(*node));
    }
}
