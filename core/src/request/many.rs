//! Uncoordinated requests: sending an application's message to one replica, all replicas or a quorum.

use super::{Plan, RequestError};
use crate::{
    dispatch::{Outgoing, Shared},
    overload::Priority,
    quorum::{AskId, Tally, Verdict},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{ActiveList, Use},
    topology::Topology,
    vnode::fence::newer_ver,
};
use bytes::Bytes;
use rondel_proto::{boxed, frame::Head, id::NodeId};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Tries the replicas of a key in order until one replies or the application refuses. A write is not retried once it
/// may have run.
pub(super) async fn one(
    shared: &Arc<Shared>,
    plan: &Plan,
    service: usize,
    (message, writes): (u16, bool),
    body: Bytes,
) -> Result<Bytes, RequestError> {
    let mut asking = Asking::new(shared, plan, service, message, body.clone());
    let mut last = Failure::because(FailureCode::NotServing, "no replica is up");
    // The number of replicas asked, and the number of pending responses.
    let (mut index, mut open) = (0, 0);
    while open > 0 || index < asking.list.entries().len() {
        if open == 0 {
            (index, open) = (asking.ask_next(index), 1);
        }
        let is_late = !writes && index < asking.list.entries().len();
        let Some(answer) = asking.next_unless_late(index - 1, is_late).await? else {
            if shared.affords(&shared.overload.read_hedges, 1, Priority::High) {
                (index, open) = (asking.ask_next(index), open + 1);
            }
            continue;
        };
        open -= 1;
        match answer {
            (answered, Ok(reply)) => {
                // A hedge that overtakes an earlier request has helped.
                if open > 0 && answered + 1 == index {
                    shared.overload.read_hedges.refund(1);
                }
                return Ok(reply);
            }
            (refused, Err(failure)) if newer_ver(&failure).is_some() => {
                // The message did not run. Start over with the new owners.
                asking.follow(refused, &failure).await?;
                (index, open) = (0, 0);
            }
            (_, Err(failure)) if failure.code == FailureCode::Refused => {
                return Err(RequestError::of(failure));
            }
            (_, Err(failure)) if writes && failure.code.leaves_unknown() => {
                return Err(RequestError::Unknown);
            }
            (_, Err(failure)) => last = failure,
        }
    }
    Err(RequestError::of(last))
}

/// Asks every replica that is up and waits for all of them.
#[boxed]
pub(super) async fn all(
    shared: &Arc<Shared>,
    plan: &Plan,
    service: usize,
    message: u16,
    body: Bytes,
) -> Result<Vec<(NodeId, Outcome)>, RequestError> {
    let mut asking = Asking::new(shared, plan, service, message, body);
    asking.ask_all();
    let mut answers = Vec::with_capacity(asking.list.entries().len());
    while answers.len() < asking.list.entries().len() {
        let (index, outcome) = asking.next().await?;
        if let Err(failure) = &outcome
            && newer_ver(failure).is_some()
        {
            asking.follow(index, failure).await?;
            asking.ask_all();
            answers.clear();
            continue;
        }
        answers.push((asking.list.entries()[index].node, outcome));
    }
    Ok(answers)
}

/// Asks every replica that is up, and returns the replies once a quorum has responded.
#[boxed]
pub(super) async fn quorum(
    shared: &Arc<Shared>,
    plan: &Plan,
    service: usize,
    message: u16,
    body: Bytes,
) -> Result<Vec<Bytes>, RequestError> {
    let mut asking = Asking::new(shared, plan, service, message, body);
    let mut tally =
        Tally::new(plan.quorum, &asking.list).map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;
    asking.ask_all();
    let mut asks: Vec<AskId> = tally.asks().map(|(id, _)| id).collect();
    let (mut replies, mut failures) = (Vec::new(), Vec::new());
    loop {
        match tally.verdict() {
            Verdict::Satisfied(_) => return Ok(replies),
            Verdict::Impossible(unmet) => return Err(RequestError::unmet(unmet, failures)),
            Verdict::Waiting => {}
        }
        let Ok((index, outcome)) = asking.next().await else {
            let (need, have) = (plan.quorum.need, tally.achieved().copies());
            return Err(RequestError::Timeout { need, have });
        };
        match outcome {
            Err(failure) if newer_ver(&failure).is_some() => {
                asking.follow(index, &failure).await?;
                tally = Tally::new(plan.quorum, &asking.list)
                    .map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;
                asking.ask_all();
                asks = tally.asks().map(|(id, _)| id).collect();
                replies.clear();
            }
            Ok(reply) => {
                replies.push(reply);
                tally.acked(asks[index]);
            }
            Err(failure) => {
                failures.push((asking.list.entries()[index].node, failure));
                tally.failed(asks[index]);
            }
        }
    }
}

/// Returns the active preference list of a request.
fn list_of(shared: &Shared, topology: &Topology, plan: &Plan, service: usize) -> ActiveList {
    let reach = shared.reach(shared.master.services[service].code);
    let preferences = topology.preference_list(topology.partition(plan.at.position));
    let (n, up) = (usize::from(plan.quorum.n), |node| reach.up(node));
    match plan.quorum.strict {
        true => preferences.strict(n, Use::Read, up),
        false => preferences.active(n, Use::Read, up),
    }
}

struct Asking<'a> {
    shared: &'a Arc<Shared>,
    plan: &'a Plan,
    service: usize,
    message: u16,
    body: Bytes,
    list: ActiveList,
    sender: mpsc::UnboundedSender<(usize, Outcome)>,
    answers: mpsc::UnboundedReceiver<(usize, Outcome)>,
}

impl<'a> Asking<'a> {
    fn new(shared: &'a Arc<Shared>, plan: &'a Plan, service: usize, message: u16, body: Bytes) -> Self {
        let list = list_of(shared, &plan.topology, plan, service);
        let (sender, answers) = mpsc::unbounded_channel();
        Self { shared, plan, service, message, body, list, sender, answers }
    }

    fn ask_all(&self) {
        for index in 0..self.list.entries().len() {
            self.ask(index);
        }
    }

    /// Asks the replica at `index`, and returns the next index.
    fn ask_next(&self, index: usize) -> usize {
        self.ask(index);
        index + 1
    }

    /// Returns the next response, or `None` if `is_hedged` and the replica has exceeded its hedge delay.
    async fn next_unless_late(
        &mut self,
        asked: usize,
        is_hedged: bool,
    ) -> Result<Option<(usize, Outcome)>, RequestError> {
        if !is_hedged {
            return self.next().await.map(Some);
        }
        let patience = self.shared.score(self.list.entries()[asked].node).hedge_delay();
        match self.shared.env.clone().timeout(patience, self.next()).await {
            Ok(answer) => answer.map(Some),
            Err(_) => Ok(None),
        }
    }

    fn ask(&self, index: usize) {
        let entry = self.list.entries()[index];
        let head = Head {
            slots: entry.owned,
            stand_in: entry.stand_in,
            ver: self.list.ver(),
            position: self.plan.at.position,
            request_id: self.plan.request_id,
            ..self.shared.head(self.service, self.message)
        };
        let (key, body) = (self.plan.at.key.clone(), self.body.clone());
        let outgoing = Outgoing { head, key, body, deadline: self.plan.deadline };
        let sender = self.sender.clone();
        let reply = ReplyTo::new(move |outcome| drop(sender.send((index, outcome))));
        self.shared.send(entry.node, self.service, outgoing, reply);
    }

    /// Switches to the newer topology that a replica has reported, and discards pending responses.
    async fn follow(&mut self, index: usize, failure: &Failure) -> Result<(), RequestError> {
        let (partition, deadline) = (self.list.partition(), self.plan.deadline);
        let (ver, ahead) = (newer_ver(failure).unwrap_or_default(), self.list.entries()[index].node);
        let newer = self.shared.newer(partition, ver, ahead, deadline).await;
        let topology = newer.ok_or(RequestError::Timeout { need: self.plan.quorum.need, have: 0 })?;
        self.list = list_of(self.shared, &topology, self.plan, self.service);
        (self.sender, self.answers) = mpsc::unbounded_channel();
        Ok(())
    }

    async fn next(&mut self) -> Result<(usize, Outcome), RequestError> {
        let answer = self.shared.env.timeout_at(self.plan.deadline, self.answers.recv()).await;
        answer.ok().flatten().ok_or(RequestError::Timeout { need: self.plan.quorum.need, have: 0 })
    }
}
