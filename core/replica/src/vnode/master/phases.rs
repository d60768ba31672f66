//! Tells the lanes of what they would otherwise notice only at their next job: the node's start and stop, and a new topology.

use super::VnodeMaster;
use crate::{
    env::TaskHandle,
    limits::DEADLINE_MAX,
    reply::{PendingReply, ReplyTo},
    ring::{Bits, Partition},
    vnode::{
        deferred::NodeHandle,
        lane::job::{Job, Op},
    },
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::sync::atomic::Ordering;

impl VnodeMaster {
    /// Lets the vnodes open. `node` returns the handle for their deferred work.
    pub fn open_vnodes(&self, node: impl Fn() -> Option<NodeHandle> + Send + Sync + 'static) {
        self.context.deferred.open(node);
        self.context.has_started.store(true, Ordering::Release);
        self.follow_topology(true);
    }

    /// Makes the lanes follow a new topology. The lanes of rows need it at once only if this node's slots have changed.
    pub(crate) fn follow_topology(&self, has_other_slots: bool) {
        self.stateful.iter().for_each(|service| service.wake());
        if has_other_slots {
            drop(self.wake_lanes());
        }
    }

    /// Closes all vnodes, and saves the state of those that keep it in memory.
    pub async fn close_vnodes(&self) {
        self.context.is_stopping.store(true, Ordering::Release);
        self.stateful.iter().for_each(|service| service.wake());

        for woken in self.wake_lanes() {
            _ = woken.await;
        }
        for service in &self.stateful {
            service.closed().await;
        }
    }

    /// Stops the lanes at shutdown. A thread that outlived the runtime would panic in its timers.
    pub async fn end(&self) {
        self.threads.iter().for_each(TaskHandle::abort);
        for lane in &self.lanes {
            lane.closed().await;
        }
    }

    fn wake_lanes(&self) -> Vec<PendingReply> {
        let wake = |lane: &super::Mailbox| {
            let (reply, woken) = ReplyTo::channel();
            let partition = Partition::of(Position(0), Bits::SMALLEST);
            let at = self.row(0, Position(0), Bytes::new());
            let deadline = self.context.env.now() + DEADLINE_MAX;
            lane.post(Job::local((0, partition, at), Op::Wake, deadline, reply));
            woken
        };
        self.lanes.iter().map(wake).collect()
    }
}
