//! Asks all other members the same question, for reports that an operator requests.

use crate::node::Node;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_proto::{Message, id::NodeId};

/// The most members that are asked at once.
const ASKED_MAX: usize = 64;

impl Node {
    /// Returns the other members' answers, and the members that are down, fail or do not know the message.
    pub(crate) async fn poll_others<M: Message>(
        &self,
        message: &M,
    ) -> (Vec<(NodeId, M::Reply)>, Vec<NodeId>) {
        let peers = self.shared.peers();
        let members: Vec<NodeId> = self.members.borrow().members.iter().map(|member| member.node).collect();
        let others = members.into_iter().filter(|node| *node != self.shared.me);
        let (mut unasked, mut silent): (Vec<NodeId>, Vec<NodeId>) =
            others.partition(|node| peers.get(node).is_some_and(|peer| peer.up));
        let (mut asked, mut answers) = (FuturesUnordered::new(), Vec::new());
        loop {
            while asked.len() < ASKED_MAX
                && let Some(node) = unasked.pop()
            {
                asked.push(async move { (node, self.ask(node, message).await) });
            }
            match asked.next().await {
                Some((node, Ok(answer))) => answers.push((node, answer)),
                Some((node, Err(_))) => silent.push(node),
                None => return (answers, silent),
            }
        }
    }
}
