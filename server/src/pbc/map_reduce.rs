//! MapReduce over Protocol Buffers. Reference: riak_kv_pb_mapred.erl.

use crate::operations::{Error, Principal, Server, parts};
use futures_util::{Stream, StreamExt as _, future::ready};
use rondel_mapreduce::{Event, JobError};
use rondel_proto::riak::{
    RiakError,
    messages::{RpbMapRedReq, RpbMapRedResp},
};
use serde_json::json;

/// Runs a job, and returns its frames without the final `done`. A progress report is a frame without a phase.
pub(super) fn run(
    server: Server,
    who: Principal,
    request: RpbMapRedReq,
) -> impl Stream<Item = Result<RpbMapRedResp, RiakError>> + Send {
    let events = parts(async move {
        let media_type = request.content_type.split(|byte| *byte == b';').next().unwrap_or_default();
        if !media_type.trim_ascii().eq_ignore_ascii_case(b"application/json") {
            return Err(JobError::Invalid("its content type must be application/json".into()).into());
        }
        Ok(server.start_job(&who, request.request).await?.events)
    });
    events.filter_map(|event: Result<Event, Error>| {
        ready(event.map(frame).map_err(RiakError::from).transpose())
    })
}

fn frame(event: Event) -> Option<RpbMapRedResp> {
    let (phase, response) = match event {
        Event::Results { phase, values } => (Some(phase), values),
        Event::Progress(job) => {
            (None, json!({ "id": job.id.to_string(), "keys": job.keys }).to_string().into())
        }
        _ => return None,
    };
    Some(RpbMapRedResp { phase, response: Some(response), done: None })
}
