//! Uncoordinated requests: sending an application's message to one replica, all replicas or a quorum.

use super::{Plan, RequestError};
use crate::{
    dispatch::{Outgoing, Shared},
    env::Priority,
    quorum::{Tally, Verdict},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{ActiveList, Use},
    topology::Topology,
    vnode::{fence::newer_ver, handle::MessageKind},
};
use bytes::Bytes;
use rondel_proto::{
    boxed,
    frame::{Head, flags},
    id::NodeId,
};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Tries the replicas of a key in order until one replies or the application refuses. A write is not retried once it
/// may have run.
pub(super) async fn one(
    shared: &Arc<Shared>,
    plan: &Plan,
    (message, kind): (u16, MessageKind),
    body: Bytes,
) -> Result<Bytes, RequestError> {
    let mut asking = Asking::new(shared, plan, (message, kind.is_write), body);
    let mut last = Failure::because(FailureCode::NotServing, "no replica is up");
    // The entries of the list that were asked, and the pending responses.
    let mut tried = 0;
    let mut pending = 0;
    while pending > 0 || tried < asking.list.entries().len() {
        if pending == 0 {
            asking.ask(tried);
            tried += 1;
            pending = 1;
        }

        let may_hedge = !kind.is_write && !kind.is_deferred && tried < asking.list.entries().len();
        let Some(answered) = asking.next_unless_late(may_hedge).await? else {
            if shared.affords(&shared.overload.read_hedges, 1, Priority::High) {
                asking.ask(tried);
                tried += 1;
                pending += 1;
            }
            continue;
        };
        pending -= 1;

        match asking.asks[answered].outcome.clone().expect("it has answered") {
            Ok(reply) => {
                // A hedge that overtakes an earlier request has helped.
                if pending > 0 && answered + 1 == asking.asks.len() {
                    shared.overload.read_hedges.refund(1);
                }
                return Ok(reply);
            }
            Err(failure) if newer_ver(&failure).is_some() => {
                // The message did not run. Start over with the new owners.
                asking.follow(answered).await?;
                asking.forget_all();
                tried = 0;
                pending = 0;
            }
            Err(failure) if matches!(failure.code, FailureCode::Refused | FailureCode::Expired) => {
                return Err(RequestError::of(failure));
            }
            Err(failure) if kind.is_write && failure.code.leaves_unknown() => {
                return Err(RequestError::Unknown);
            }
            Err(failure) => last = failure,
        }
    }
    Err(RequestError::of(last))
}

/// Asks every replica that is up and waits for all of them.
#[boxed]
pub(super) async fn all(
    shared: &Arc<Shared>,
    plan: &Plan,
    message: (u16, bool),
    body: Bytes,
) -> Result<Vec<(NodeId, Outcome)>, RequestError> {
    let mut asking = Asking::new(shared, plan, message, body);
    asking.ask_remaining();
    while asking.asks.iter().any(|ask| ask.outcome.is_none()) {
        asking.next_of_all().await?;
    }

    let counted = asking.asks.into_iter().filter(|ask| !ask.is_turned_away());
    Ok(counted.filter_map(|ask| Some((ask.node, ask.outcome?))).collect())
}

/// Asks every replica that is up, and returns the replies once a quorum has responded.
#[boxed]
pub(super) async fn quorum(
    shared: &Arc<Shared>,
    plan: &Plan,
    message: (u16, bool),
    body: Bytes,
) -> Result<Vec<Bytes>, RequestError> {
    let mut asking = Asking::new(shared, plan, message, body);
    asking.tally()?;
    asking.ask_remaining();
    loop {
        let tally = asking.tally()?;
        match tally.verdict() {
            Verdict::Satisfied(_) => {
                return Ok(asking.asks.into_iter().filter_map(|ask| ask.outcome?.ok()).collect());
            }
            Verdict::Impossible(unmet) => {
                let failures =
                    asking.asks.into_iter().filter_map(|ask| Some((ask.node, ask.outcome?.err()?)));
                return Err(RequestError::unmet(
                    unmet,
                    super::causes::named(&plan.topology, failures.collect()),
                ));
            }
            Verdict::Waiting => {}
        }
        if asking.next_of_all().await.is_err() {
            return Err(RequestError::Timeout { need: plan.quorum.need, have: tally.achieved().copies() });
        }
    }
}

/// Returns the active preference list of a request.
fn list_of(shared: &Shared, topology: &Topology, plan: &Plan) -> ActiveList {
    let reach = shared.reach(shared.master.services[plan.service].code);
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
    message: u16,
    is_write: bool,
    body: Bytes,
    list: ActiveList,
    /// The requests that were sent, also under earlier lists.
    asks: Vec<SentAsk>,
    sender: mpsc::UnboundedSender<(usize, Outcome)>,
    answers: mpsc::UnboundedReceiver<(usize, Outcome)>,
}

struct SentAsk {
    node: NodeId,
    slots: u16,
    outcome: Option<Outcome>,
}

impl SentAsk {
    /// Whether the node has not run the message, because the partition has changed.
    fn is_turned_away(&self) -> bool {
        matches!(&self.outcome, Some(Err(failure)) if newer_ver(failure).is_some())
    }
}

impl<'a> Asking<'a> {
    fn new(shared: &'a Arc<Shared>, plan: &'a Plan, (message, is_write): (u16, bool), body: Bytes) -> Self {
        let list = list_of(shared, &plan.topology, plan);
        let (sender, answers) = mpsc::unbounded_channel();
        Self { shared, plan, message, is_write, body, list, asks: Vec::new(), sender, answers }
    }

    /// Returns the request that stands for an entry of the list: one that its node, or an earlier owner of its slots, may run.
    fn ask_for(&self, node: NodeId, slots: u16) -> Option<&SentAsk> {
        let mut running = self.asks.iter().filter(|ask| !ask.is_turned_away());
        running.clone().find(|ask| ask.node == node).or_else(|| running.find(|ask| ask.slots & slots != 0))
    }

    fn ask_remaining(&mut self) {
        for index in 0..self.list.entries().len() {
            let entry = self.list.entries()[index];
            if self.ask_for(entry.node, entry.slots()).is_none() {
                self.ask(index);
            }
        }
    }

    fn tally(&self) -> Result<Tally, RequestError> {
        let mut tally =
            Tally::new(self.plan.quorum, &self.list).map_err(|it| RequestError::unmet(it, Vec::new()))?;
        for (id, ask) in Vec::from_iter(tally.asks().map(|(id, ask)| (id, *ask))) {
            match self.ask_for(ask.node, ask.owned | ask.stand_in).and_then(|ask| ask.outcome.as_ref()) {
                Some(Ok(_)) => tally.acked(id),
                Some(Err(_)) => tally.failed(id),
                None => {}
            }
        }
        Ok(tally)
    }

    /// Takes the next response. If the partition has changed, repeats a read everywhere, and a write only where it has not run.
    async fn next_of_all(&mut self) -> Result<(), RequestError> {
        let answered = self.next().await?;
        if self.asks[answered].is_turned_away() {
            self.follow(answered).await?;
            if !self.is_write {
                self.forget_all();
            }
            self.ask_remaining();
        }
        Ok(())
    }

    /// Returns the index of the next request to be answered, or `None` if the last has exceeded its hedge delay.
    async fn next_unless_late(&mut self, may_hedge: bool) -> Result<Option<usize>, RequestError> {
        let Some(last) = self.asks.last().filter(|_| may_hedge) else { return self.next().await.map(Some) };
        let patience = self.shared.score(last.node).hedge_delay();
        self.shared.env.clone().timeout(patience, self.next()).await.ok().transpose()
    }

    fn ask(&mut self, entry: usize) {
        let Plan { service, at, request_id, deadline, quorum, .. } = self.plan;
        let entry = self.list.entries()[entry];
        let head = Head {
            flags: flags::WITH_N,
            slots: entry.owned,
            stand_in: quorum.n.into(),
            ver: self.list.ver(),
            position: at.position,
            request_id: *request_id,
            ..self.shared.head(*service, self.message)
        };
        let outgoing = Outgoing { head, key: at.key.clone(), body: self.body.clone(), deadline: *deadline };

        let index = self.asks.len();
        self.asks.push(SentAsk { node: entry.node, slots: entry.slots(), outcome: None });
        let sender = self.sender.clone();
        let reply = ReplyTo::new(move |outcome| drop(sender.send((index, outcome))));
        self.shared.send(entry.node, *service, outgoing, reply);
    }

    /// Switches to the newer topology that a replica has reported.
    async fn follow(&mut self, answered: usize) -> Result<(), RequestError> {
        let SentAsk { node, outcome, .. } = &self.asks[answered];
        let ver = outcome.as_ref().and_then(|outcome| newer_ver(outcome.as_ref().err()?)).unwrap_or_default();
        let newer = self.shared.newer(self.list.partition(), ver, *node, self.plan.deadline).await;
        let topology = newer.ok_or(RequestError::Timeout { need: self.plan.quorum.need, have: 0 })?;
        self.list = list_of(self.shared, &topology, self.plan);
        Ok(())
    }

    /// Discards all responses, also the pending ones.
    fn forget_all(&mut self) {
        self.asks.clear();
        (self.sender, self.answers) = mpsc::unbounded_channel();
    }

    /// Records the next response, and returns the index of its request.
    async fn next(&mut self) -> Result<usize, RequestError> {
        let answer = self.shared.env.timeout_at(self.plan.deadline, self.answers.recv()).await;
        let late = RequestError::Timeout { need: self.plan.quorum.need, have: 0 };
        let (index, outcome) = answer.ok().flatten().ok_or(late)?;
        self.asks[index].outcome = Some(outcome);
        Ok(index)
    }
}
