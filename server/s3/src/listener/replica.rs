//! Parses the requests of [ReplicateObject](protocol), an operation that `s3s` does not know.

use super::{Service, query::Query, state::RequestState};
use crate::{
    error::{no_room, of_body},
    operations::{RecordInput, ReplicaInput, mirror_record, replicate_object},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{Response, header::AUTHORIZATION, request::Parts};
use rondel_server::{admission::BodyBuffer, s3_delivery::protocol};
use s3s::{Body, S3Error, S3Request, S3Result, s3_error};

impl Service {
    /// Runs an admitted request, whose extensions have its caller.
    pub(super) async fn receive_replica(
        &self,
        state: &RequestState,
        bucket: String,
        request: Parts,
        mut body: Body,
    ) -> S3Result<Response<Body>> {
        // Version 2 does not sign the parameter with the record's hash.
        if !request.headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS4")) {
            return Err(s3_error!(
                AccessDenied,
                "a replica needs Signature Version 4 in the Authorization header"
            ));
        }
        let query = Query::parse(request.uri.query().unwrap_or_default());
        let mode = query.get(protocol::MODE);
        let has_data = match mode {
            Some(protocol::PUT | protocol::MIRROR_PUT) => true,
            Some(protocol::UPDATE | protocol::MIRROR_UPDATE | protocol::MIRROR) => false,
            _ => return Err(s3_error!(NotImplemented, "this value of {} is not supported", protocol::MODE)),
        };
        let (json, first_data) = read_record(state, &query, &mut body).await?;

        let is_stored = if mode == Some(protocol::MIRROR) {
            let (key, record) = protocol::decode_current(&json).map_err(unreadable)?;
            mirror_record(&self.operations, with_input(request, RecordInput { bucket, key, record })).await?;
            true
        } else {
            let (key, record, state) = protocol::decode_record(&json).map_err(unreadable)?;
            drop(json);

            let request = with_input(request, ReplicaInput { bucket, key, record, state });
            let data = has_data.then(|| stream::iter([Ok(first_data)]).chain(body).boxed());
            replicate_object(&self.operations, request, data).await?
        };

        let outcome = if is_stored { protocol::STORED } else { protocol::MISSING };
        let response = Response::builder().header(protocol::OUTCOME_HEADER, outcome);
        response.body(Body::empty()).map_err(S3Error::internal_error)
    }
}

fn with_input<T>(request: Parts, input: T) -> S3Request<T> {
    S3Request {
        input,
        method: request.method,
        uri: request.uri,
        headers: request.headers,
        extensions: request.extensions,
        credentials: None,
        region: None,
        service: None,
        trailing_headers: None,
    }
}

fn unreadable(error: serde_json::Error) -> S3Error {
    s3_error!(InvalidRequest, "the record can't be read: {:.200}", error.to_string())
}

/// Returns the record that the signed query describes, and the data that has arrived with its end.
async fn read_record(state: &RequestState, query: &Query, body: &mut Body) -> S3Result<(Vec<u8>, Bytes)> {
    let length = query.get(protocol::RECORD_BYTES).and_then(|text| text.parse::<usize>().ok());
    let Some(length @ ..=protocol::RECORD_BYTES_MAX) = length else {
        return Err(s3_error!(
            InvalidArgument,
            "the record needs a length of at most {} bytes",
            protocol::RECORD_BYTES_MAX
        ));
    };
    let BodyBuffer::Memory(mut record) = state.memory().buffer(length).await.map_err(no_room)? else {
        return Err(s3_error!(SlowDown, "the node has no free memory for the record"));
    };

    let mut frame = Bytes::new();
    while record.len() < length {
        let next = body.try_next().await.map_err(of_body)?;
        frame = next.ok_or_else(|| s3_error!(IncompleteBody, "the body ends within the record"))?;
        record.extend_from_slice(&frame.split_to(frame.len().min(length - record.len())));
    }

    if query.get(protocol::RECORD_HASH) != Some(blake3::hash(&record).to_hex().as_str()) {
        return Err(s3_error!(BadDigest, "the record does not match its hash"));
    }
    Ok((record, frame))
}
