//! Range reads over Protocol Buffers.

use super::contents::contents;
use crate::{
    operations::{Error, Principal, Server},
    riak::{RawReadQuorums, timeout},
};
use rondel_proto::riak::{
    messages::RpbGetResp,
    range::{RondelRangeReq, RondelRangeResp, RondelRangeResult},
};

pub(super) async fn read(
    server: &Server,
    who: &Principal,
    request: RondelRangeReq,
) -> Result<RondelRangeResp, Error> {
    let reads = RawReadQuorums {
        r: request.r,
        pr: request.pr,
        timeout: timeout(request.timeout),
        ..RawReadQuorums::default()
    };
    let page = server.read_range(who, request, reads).await?;

    let mut response = RondelRangeResp::default();
    response.count = page.count as u64;
    response.cursor = page.cursor;
    for found in page.results {
        let mut result = RondelRangeResult::default();
        result.key = found.key;
        result.term = found.term;
        result.object = found.object.map(|object| RpbGetResp {
            vclock: Some(object.context.to_bytes()),
            content: contents(object),
            unchanged: None,
        });
        response.results.push(result);
    }
    Ok(response)
}
