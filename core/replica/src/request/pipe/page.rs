//! The coordinator's side of a pipe: gets exactly one answer for each input of a page.
//!
//! An answer counts as a whole or not at all, or else a sum would count the outputs of a failed owner twice. The inputs of an
//! owner that fails go to the next owner that has every acknowledged write. If there is none, the coordinator reads their
//! items with a quorum, and runs the stage itself.

use super::owner::{self, Answer, Batch, CALL_BYTES_MAX, CALL_INPUTS_MAX, Fence};
use crate::{
    dispatch::{RawInput, RawOutputs, Shared, StageFn, StageId},
    pipe::Input,
    quorum::{Quorum, ReadRule},
    reply::{Failure, FailureCode},
    request::{
        ITEM_BYTES_MAX, N_DEFAULT, RequestError, ask,
        cover::{Covers, LOOK_AGAIN, PASSING_MAX, Unfit},
        read::{self, ReadSpec},
    },
    ring::Partition,
    topology::Topology,
    vnode::{master::core_message, schema::former},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, future::join_all, stream};
use rondel_proto::{Msg, Wire, boxed, frame::KEY_BYTES_MAX, id::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// How long an owner may take for a batch, and how long the coordinator retries owners that are overloaded.
pub(super) const BATCH_DEADLINE: Duration = Duration::from_secs(60);
/// The timeout of one quorum read.
const READ_DEADLINE: Duration = Duration::from_secs(10);
const READS_AT_ONCE: usize = 16;
/// While this many bytes of outputs wait for an earlier input, only that input's batch is requested.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// What all pages of a pipe share.
pub(super) struct Route {
    pub(super) shared: Arc<Shared>,
    pub(super) service: usize,
    pub(super) id: StageId,
    pub(super) run: Arc<StageFn>,
    pub(super) stage: Bytes,
    pub(super) combines: bool,
    pub(super) is_patient: bool,
}

pub(super) struct Page {
    route: Arc<Route>,
    inputs: Vec<Input>,
    /// The outputs of each input that is answered. Combined outputs stand with the first of their inputs.
    outputs: Vec<Option<Vec<Bytes>>>,
    /// The number of inputs whose outputs the reader has received.
    delivered: usize,
    /// The owner that answers for each input, or `None` for a quorum read. Empty until it is planned.
    owners: Vec<Option<(NodeId, Fence)>>,
    unfit: Unfit,
    /// When a batch was last answered.
    progressed: Instant,
}

impl Page {
    /// Runs the first round of a page.
    #[boxed]
    pub(super) async fn begin(route: Arc<Route>, inputs: Vec<Input>) -> Result<Self, RequestError> {
        for Input { key, data, .. } in &inputs {
            if key.len() > KEY_BYTES_MAX {
                return Err(RequestError::KeyTooLong { len: key.len(), max: KEY_BYTES_MAX });
            }
            let len = route.stage.len() + data.len();
            if len > ITEM_BYTES_MAX {
                return Err(RequestError::TooLarge { len, max: ITEM_BYTES_MAX });
            }
        }
        let (outputs, progressed) = (vec![None; inputs.len()], route.shared.env.now());
        let mut page = Self {
            route,
            inputs,
            outputs,
            delivered: 0,
            owners: Vec::new(),
            unfit: Unfit::new(),
            progressed,
        };
        page.round().await?;
        Ok(page)
    }

    /// Returns the next outputs in the order of their inputs, or `None` after the last.
    #[boxed]
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, RequestError> {
        self.progressed = self.route.shared.env.now();
        while self.delivered < self.inputs.len() {
            let mut ready = Vec::new();
            while let Some(outputs) = self.outputs.get_mut(self.delivered).and_then(Option::take) {
                ready.extend(outputs);
                self.delivered += 1;
            }
            if !ready.is_empty() {
                return Ok(Some(ready));
            }
            if self.delivered < self.inputs.len() {
                self.round().await?;
            }
        }
        Ok(None)
    }

    /// Sends each owner one batch of the unanswered inputs.
    async fn round(&mut self) -> Result<(), RequestError> {
        if self.owners.is_empty() {
            self.owners = self.plan().await?;
        }
        let batches = self.batches();
        let answers = join_all(batches.iter().map(|(owner, members)| self.request(*owner, members))).await;
        let (env, mut is_overloaded) = (self.route.shared.env.clone(), false);
        let mut must_replan = false;
        for ((owner, members), answer) in batches.into_iter().zip(answers) {
            match answer? {
                Ok(answer) => self.accept(&members, answer)?,
                Err(failure) if failure.code == FailureCode::Overloaded => is_overloaded = true,
                Err(failure) => match owner.filter(|_| failure.code != FailureCode::Refused) {
                    Some(node) => {
                        tracing::debug!(%node, %failure, "an owner does not run a stage; asking another");
                        let fences = members.iter().filter_map(|member| self.owners[*member]);
                        self.unfit.extend(fences.map(|(_, fence)| (node, fence.partition)));
                        must_replan = true;
                    }
                    None => {
                        return Err(RequestError::Refused(String::from_utf8_lossy(&failure.detail).into()));
                    }
                },
            }
        }
        if must_replan {
            self.owners.clear();
        }
        if is_overloaded {
            if !self.route.is_patient && env.now() > self.progressed + BATCH_DEADLINE {
                return Err(RequestError::Overloaded);
            }
            env.sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }

    fn accept(
        &mut self,
        members: &[usize],
        RawOutputs { inputs, outputs }: RawOutputs,
    ) -> Result<(), RequestError> {
        let answered = members.get(..inputs).filter(|_| self.route.combines || outputs.len() == inputs);
        let answered =
            answered.ok_or_else(|| RequestError::BadAnswer("outputs that match no inputs".into()))?;
        if answered.is_empty() {
            self.owners[members[0]] = None;
        }
        let each = if self.route.combines { outputs.len() } else { 1 };
        let mut outputs = outputs.into_iter();
        for member in answered {
            self.outputs[*member] = Some(outputs.by_ref().take(each).collect());
        }
        self.progressed = self.route.shared.env.now();
        Ok(())
    }

    /// Groups the unanswered inputs by owner.
    fn batches(&self) -> BTreeMap<Option<NodeId>, Vec<usize>> {
        let mut batches = BTreeMap::<_, Vec<usize>>::new();
        for member in (self.delivered..self.inputs.len()).filter(|member| self.outputs[*member].is_none()) {
            batches.entry(self.owners[member].map(|(node, _)| node)).or_default().push(member);
        }
        if self.outputs.iter().flatten().flatten().map(Bytes::len).sum::<usize>() > WAITING_BYTES_MAX {
            batches.retain(|_, members| members[0] == self.delivered);
        }
        batches
    }

    /// Finds, for each input, an owner that has every acknowledged write.
    async fn plan(&self) -> Result<Vec<Option<(NodeId, Fence)>>, RequestError> {
        let Route { shared, service, .. } = &*self.route;
        let topology = self.route.topology()?;
        let position = shared.master.services[*service].position;
        let mut covers = BTreeMap::new();
        for n in self.inputs.iter().map(|input| input.n).collect::<BTreeSet<_>>() {
            let of = (*service, replication_factor(&topology, n)?);
            covers.insert(n, Covers::look(shared, &topology, of, &[], &self.unfit).await);
        }
        let mut chosen = BTreeMap::new();
        let mut choose = |n: Option<u8>, partition: Partition| {
            *chosen.entry((n, partition.index())).or_insert_with(|| {
                let (node, slots) = covers[&n].sole_owner(partition)?;
                Some((node, Fence { partition: partition.index(), ver: topology.ver(partition), slots }))
            })
        };
        Ok(self
            .inputs
            .iter()
            .map(|input| choose(input.n, topology.partition(position(&input.key))))
            .collect())
    }

    /// Has a batch run. The outer error ends the pipe, whereas another owner may overcome the inner one.
    async fn request(
        &self,
        owner: Option<NodeId>,
        members: &[usize],
    ) -> Result<Result<RawOutputs, Failure>, RequestError> {
        let Route { shared, service, id, run, stage, combines, .. } = &*self.route;
        let Some(node) = owner else {
            let loaded = self.read_by_quorum(members).await?;
            return Ok(owner::on_job_thread(shared, *service, run(stage.clone(), loaded, *combines)).await);
        };
        let fences = members.iter().filter_map(|member| self.owners[*member]);
        let fences: BTreeMap<_, _> =
            fences.map(|(_, fence)| ((fence.partition, fence.slots), fence)).collect();
        let inputs = members.iter().map(|member| &self.inputs[*member]);
        let batch = Batch {
            message: id.message,
            shape: id.shape,
            stage: stage.to_vec(),
            combines: *combines,
            fences: fences.into_values().collect(),
            inputs: inputs.map(|input| (input.key.to_vec(), input.data.to_vec())).collect(),
        };
        if node == shared.me {
            let service = former::in_use(&shared.master.services, &*self.route.topology()?, *service);
            return Ok(owner::answer(shared, service, batch).await);
        }
        let until = shared.env.now() + BATCH_DEADLINE;
        let answer = ask(shared, *service, node, core_message::PIPE, batch.encode(), until).await;
        Ok(answer.and_then(|answer| {
            let answer = Msg::<Answer>::from_bytes(answer);
            let Answer { inputs, outputs } =
                answer.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
            Ok(RawOutputs {
                inputs: inputs as usize,
                outputs: outputs.into_iter().map(Bytes::from).collect(),
            })
        }))
    }

    /// Reads the items of the first members, as many as one call of the stage takes.
    async fn read_by_quorum(&self, members: &[usize]) -> Result<Vec<RawInput>, RequestError> {
        let reads: Vec<_> = members
            .iter()
            .take(CALL_INPUTS_MAX)
            .map(|member| self.route.read(&self.inputs[*member]))
            .collect();
        let mut reads = stream::iter(reads).buffered(READS_AT_ONCE);
        let (mut loaded, mut bytes) = (Vec::new(), 0);
        while bytes < CALL_BYTES_MAX
            && let Some(input) = reads.next().await.transpose()?
        {
            bytes += input.item.as_ref().map_or(0, Bytes::len);
            loaded.push(input);
        }
        Ok(loaded)
    }
}

impl Route {
    pub(super) fn topology(&self) -> Result<Arc<Topology>, RequestError> {
        self.shared.topology_for_requests().map_err(RequestError::not_serving)
    }

    /// Reads an input's item with a majority, and retries while a failure may pass.
    async fn read(&self, Input { key, data, n }: &Input) -> Result<RawInput, RequestError> {
        let (shared, mut gives_up) = (&self.shared, None);
        loop {
            let topology = self.topology()?;
            let n = replication_factor(&topology, *n)?;
            let (need, service) =
                (n / 2 + 1, former::in_use(&shared.master.services, &topology, self.service));
            let spec = ReadSpec {
                service,
                at: shared.master.row(service, (shared.master.services[service].position)(key), key.clone()),
                // One owner and a fallback could return an old item, and the pipe must fail instead.
                quorum: Quorum { n, need, durable: need, owners: n - n / 2, nodes: 0, strict: false },
                rule: ReadRule { notfound_ok: true, basic_quorum: false },
                deadline: shared.env.now() + READ_DEADLINE,
            };
            match read::read_without_repair(shared, &topology, spec).await {
                Ok(_) if shared.has_withdrawn() => {
                    return Err(RequestError::NotServing("it is out of service".into()));
                }
                Ok(found) => {
                    return Ok(RawInput { key: key.clone(), data: data.clone(), item: found.shown(shared) });
                }
                Err(error) if shared.env.now() >= *gives_up.get_or_insert(shared.env.now() + PASSING_MAX) => {
                    return Err(error);
                }
                Err(_) => shared.env.sleep(LOOK_AGAIN).await,
            }
        }
    }
}

pub(super) fn replication_factor(topology: &Topology, n: Option<u8>) -> Result<u8, RequestError> {
    let replicas = topology.replicas();
    match n.unwrap_or(N_DEFAULT.min(replicas)) {
        n if n == 0 || n > replicas => Err(RequestError::TooFewReplicas { n, replicas }),
        n => Ok(n),
    }
}
