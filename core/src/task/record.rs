//! The stored form of a task.
//!
//! Earlier releases must read and rewrite a [`Record`], so its shape is fixed. Further state is an [`Annex`] at the start
//! of the payload. An archive's root is at its end, so earlier releases decode the task regardless, and keep the annex.

use super::{
    TASK_BYTES_MAX, Task,
    legacy::{Claim, Finish},
    transitions::{Begin, End, Renew, Retry, RetryNow, ScheduleAfterRun},
};
use crate::{
    caspaxos::Payload,
    env::Env,
    register::{Operations, Register, decode_value},
    request::RequestError,
    vnode::Index,
};
use bytes::Bytes;
use rondel_proto::{Msg, Schema as _, Wire as _, wire};

/// The index field that lists failed tasks.
pub(super) const FAILED: &[u8] = b"failed";

/// A task of any type.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq)]
pub(crate) struct Record {
    pub(super) schema: u64,
    payload: Vec<u8>,
    pub(super) run_id: u128,
    pub(super) due_ms: u64,
    /// When a worker may claim the task: its due time, or the end of a backoff or claim. `None` if the task has failed.
    pub(super) wake_ms: Option<u64>,
    /// The random id of the current attempt's claim.
    pub(super) claim: Option<u64>,
    pub(super) attempts: u32,
    pub(super) error: Option<String>,
}

/// The state of a task that earlier releases do not know.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default, PartialEq)]
pub(crate) struct Annex {
    /// The record's claim, if a worker that knows annexes has made it.
    pub(super) claim: Option<u64>,
    /// No other suspect ran on the node when the current attempt began.
    pub(super) is_alone: bool,
    /// The number of consecutive attempts that were interrupted.
    pub(super) interruptions: u32,
    /// The interrupted attempts that do not count towards [`Task::ATTEMPTS`].
    pub(super) excused: u32,
    /// The task that takes this one's place once its run is over.
    pub(super) follow_up: Option<Record>,
}

impl Record {
    pub(super) fn new<T: Task>(env: &Env, task: &T, due_ms: u64) -> Result<Self, RequestError> {
        let payload = task.encode();
        if payload.len() > TASK_BYTES_MAX {
            return Err(RequestError::TooLarge { len: payload.len(), max: TASK_BYTES_MAX });
        }
        Ok(Self::of_archive(T::SHAPE, payload.into(), env.random_u128(), due_ms))
    }

    pub(super) fn of_archive(schema: u64, payload: Vec<u8>, run_id: u128, due_ms: u64) -> Self {
        Self { schema, payload, run_id, due_ms, wake_ms: Some(due_ms), claim: None, attempts: 0, error: None }
    }

    /// Describes other work, for an operator's listing.
    pub(crate) fn without_payload(wake_ms: Option<u64>, attempts: u32, error: Option<String>) -> Self {
        Self { wake_ms, attempts, error, ..Self::of_archive(0, Vec::new(), 0, 0) }
    }

    /// Decodes the value of a task's register.
    pub(super) fn of_payload(payload: &Payload) -> Option<Self> {
        let bytes = (payload.schema == Self::SHAPE).then(|| payload.bytes.0.clone())?;
        Some(Msg::<Self>::from_bytes(bytes).ok()?.to_owned())
    }

    pub(super) fn task<T: Task>(&self) -> Option<T> {
        let archive = Bytes::copy_from_slice(self.archive());
        decode_value(self.schema, &archive, T::layouts, T::migrate).map(|task| task.to_owned())
    }

    pub(super) fn annex(&self) -> Annex {
        let annex =
            self.split().and_then(|(annex, _)| Msg::<Annex>::from_bytes(Bytes::copy_from_slice(annex)).ok());
        annex.map(|annex| annex.to_owned()).unwrap_or_default()
    }

    pub(super) fn set_annex(&mut self, annex: &Annex) {
        self.payload = if *annex == Annex::default() {
            self.archive().to_vec()
        } else {
            let annex = annex.encode();
            let len = annex.len() as u64;
            [&self.run_id.to_le_bytes()[..], &len.to_le_bytes(), &annex, self.archive()].concat()
        };
    }

    /// Returns the attempts that count towards [`Task::ATTEMPTS`].
    pub(super) fn charged_attempts(&self) -> u32 {
        self.attempts.saturating_sub(self.annex().excused)
    }

    /// Calls `visit` on the application's values in the payload of a task's register: the task, and then its follow-up.
    pub(super) fn visit_payload(payload: &mut Payload, visit: &mut dyn FnMut(&mut Payload)) {
        if let Some(mut record) = Self::of_payload(payload) {
            record.visit(visit);
            payload.bytes = record.encode().into();
        }
    }

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Payload)) {
        let mut annex = self.annex();
        let mut value = Payload { schema: self.schema, ttl_ms: None, bytes: self.archive().to_vec().into() };
        visit(&mut value);
        annex.follow_up.iter_mut().for_each(|follow_up| follow_up.visit(visit));

        self.schema = value.schema;
        self.payload = value.bytes.0.into();
        self.set_annex(&annex);
    }

    fn archive(&self) -> &[u8] {
        self.split().map_or(&self.payload, |(_, archive)| archive)
    }

    /// Splits a payload that has an annex. The random run id marks it, because no task's own bytes can start with that.
    fn split(&self) -> Option<(&[u8], &[u8])> {
        let (len, rest) = self.payload.strip_prefix(&self.run_id.to_le_bytes())?.split_first_chunk()?;
        rest.split_at_checked(usize::try_from(u64::from_le_bytes(*len)).ok()?)
    }

    /// Ends a failed attempt. Without `wake_ms`, the task is not retried.
    pub(super) fn fail(&mut self, error: String, wake_ms: Option<u64>) {
        self.wake_ms = wake_ms;
        self.claim = None;
        self.error = Some(error);
    }
}

impl Register for Record {
    /// A placeholder: each type of task has its own service, named by [`Task::NAME`].
    const NAME: &'static str = "tasks";
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Claim>().add::<Renew>().add::<Finish>().add::<Retry>();
        on.add::<Begin>().add::<End>().add::<ScheduleAfterRun>().add::<RetryNow>();
    }

    fn index(_: &[u8], record: &Msg<Self>, out: &mut Index) {
        match record.wake_ms.as_ref() {
            Some(wake_ms) => out.wakes_at(wake_ms.to_native()),
            None => out.add(FAILED, b""),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_release_decodes_a_task_behind_its_annex() {
        let task = vec!["a string that is stored out of line".to_owned(), "tea".to_owned()];
        let mut record = Record::of_archive(1, task.encode().into(), 7, 0);
        let annex = Annex { excused: 1, follow_up: Some(record.clone()), ..Annex::default() };

        record.set_annex(&annex);
        assert_eq!(Msg::<Vec<String>>::from_bytes(record.payload.clone().into()).unwrap().to_owned(), task);
        assert_eq!(record.annex(), annex);

        record.set_annex(&Annex::default());
        assert_eq!(record.payload, task.encode());
    }
}
