//! Fuzz target for Riak's Protocol Buffers frames and messages.

use super::chunks::frames_of;
use crate::riak::{
    Code, Coded,
    batch::{self, RondelBatchReq, RondelBatchResp},
    messages::{
        DtFetchReq, DtFetchResp, DtUpdateReq, DtUpdateResp, RpbAuthReq, RpbDelReq, RpbErrorResp,
        RpbGetBucketReq, RpbGetBucketResp, RpbGetReq, RpbGetResp, RpbIndexReq, RpbIndexResp, RpbListKeysReq,
        RpbMapRedReq, RpbPutReq, RpbPutResp, RpbSetBucketReq,
    },
    pbc::{self, take_frame},
    range::RondelRangeReq,
    transaction::{self, RondelTransactionItem, RondelTransactionReq, RondelTransactionResp},
};
use bytes::{Bytes, BytesMut};

const BYTES_MAX: usize = 1 << 20;

/// Fuzzes the frame and message decoders. The first byte determines how the rest is split into chunks.
///
/// # Panics
/// If a decoder violates a property.
pub fn pbc(bytes: &[u8]) {
    for frame in frames_of(bytes, |buffer| take_frame(buffer, BYTES_MAX)) {
        if matches!(frame.code, batch::REQUEST_CODE | batch::RESPONSE_CODE) {
            batch_reads_back(&frame.payload);
        }
        if matches!(frame.code, transaction::REQUEST_CODE | transaction::RESPONSE_CODE) {
            extension_reads_back(&frame.payload);
        }
        DECODERS
            .iter()
            .filter(|(code, _)| *code == frame.code)
            .for_each(|(_, decode)| decode(&frame.payload));
    }
}

type Decoder = (u8, fn(&Bytes));

macro_rules! decoders {
    ($($name:ident)*) => { [$((Code::$name as u8, reads_back::<$name>)),*] };
}

const DECODERS: [Decoder; 18] = decoders! {
    RpbErrorResp RpbGetReq RpbGetResp RpbPutReq RpbPutResp RpbDelReq RpbListKeysReq RpbGetBucketReq RpbGetBucketResp
    RpbSetBucketReq RpbMapRedReq RpbIndexReq RpbIndexResp DtFetchReq DtFetchResp DtUpdateReq DtUpdateResp RpbAuthReq
};

/// Checks that a payload is either rejected or decodes to a message that round-trips.
fn reads_back<M: Coded + PartialEq + std::fmt::Debug>(payload: &Bytes) {
    let Ok(message) = pbc::decode::<M>(payload.clone()) else { return };
    let mut out = BytesMut::new();
    pbc::put(&mut out, &message).expect("no longer than what was read");
    let frame = take_frame(&mut out, usize::MAX).expect("our own frame").expect("whole");
    assert_eq!(pbc::decode::<M>(frame.payload), Ok(message), "what was read can be written and read again");
}

/// Checks that a batch message is either rejected, or is within the limit and round-trips.
fn batch_reads_back(payload: &Bytes) {
    let mut out = BytesMut::new();
    if let Ok(request) = RondelBatchReq::read(payload.clone()) {
        assert!(request.gets.len() + request.puts.len() <= batch::ITEMS_MAX);
        request.put(&mut out);
        assert_eq!(RondelBatchReq::read(out.split().freeze().slice(5..)), Ok(request));
    }
    if let Ok(response) = RondelBatchResp::read(payload.clone()) {
        assert!(response.results.len() <= batch::ITEMS_MAX);
        response.put(&mut out);
        assert_eq!(RondelBatchResp::read(out.freeze().slice(5..)), Ok(response));
    }
}

/// Checks that a range or transaction message is either rejected or round-trips.
fn extension_reads_back(payload: &Bytes) {
    let mut out = BytesMut::new();
    if let Ok(request) = RondelRangeReq::read(payload.clone()) {
        request.put(&mut out);
        assert_eq!(RondelRangeReq::read(out.split().freeze().slice(5..)), Ok(request));
    }
    if let Ok(request) = RondelTransactionReq::read(payload.clone()) {
        request.put(&mut out);
        assert_eq!(RondelTransactionReq::read(out.split().freeze().slice(5..)), Ok(request));
    }
    if let Ok(response) = RondelTransactionResp::read(payload.clone()) {
        response.put(&mut out);
        assert_eq!(RondelTransactionResp::read(out.freeze().slice(5..)), Ok(response));
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let get = RpbGetReq { bucket: "bucket".into(), key: "key".into(), r: Some(2), ..RpbGetReq::default() };
    let list = RpbListKeysReq { bucket: "bucket".into(), ..RpbListKeysReq::default() };
    let fetch = DtFetchReq {
        bucket: "bucket".into(),
        key: "key".into(),
        r#type: "sets".into(),
        ..DtFetchReq::default()
    };
    let mut put = RpbPutReq { bucket: "bucket".into(), key: Some("key".into()), ..RpbPutReq::default() };
    put.content.value = vec![7; 100].into();
    let mut batch = BytesMut::new();
    RondelBatchReq { gets: vec![framed(&get).freeze().slice(5..); 2], ..Default::default() }.put(&mut batch);

    let item = RondelTransactionItem { content: Some(put.content.clone()), ..Default::default() };
    let mut transaction = BytesMut::new();
    RondelTransactionReq { items: vec![item; 2], ..Default::default() }.put(&mut transaction);

    let mut seeds = vec![Vec::new()];
    let mut all = BytesMut::from(&[3][..]);
    for one in [framed(&get), framed(&list), framed(&fetch), framed(&put), batch, transaction] {
        all.extend_from_slice(&one);
        seeds.push([&[9], &one[..]].concat());
    }
    seeds.push(all.to_vec());
    seeds
}

fn framed<M: Coded>(message: &M) -> BytesMut {
    let mut out = BytesMut::new();
    pbc::put(&mut out, message).expect("short");
    out
}
