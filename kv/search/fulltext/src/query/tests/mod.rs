//! Tests of queries and segments together, through the crate's public API.

mod aggregation;
mod corruption;
mod cost;
mod highlighting;
mod language;
mod model;
mod parsers;
mod values;

use crate::*;
use bytes::Bytes;
use std::sync::Arc;

fn schema(name: &str) -> Schema {
    Schema::builtin(name).unwrap()
}

fn text(q: &str) -> QueryText {
    QueryText { q: q.to_owned(), ..QueryText::default() }
}

fn open(file: Bytes) -> LiveSegment {
    LiveSegment { segment: Arc::new(Segment::open(Arc::new(file)).unwrap()), deleted: Arc::default() }
}

/// A segment file of JSON objects with the keys `a`, `b`, `c` and so on.
fn build_json(schema: &Schema, objects: &[&str]) -> Bytes {
    let row = |(json, key): (&&str, u8)| {
        let (content_type, bytes) = ("application/json", json.as_bytes());
        let body = Body::Value { content_type, charset: None, content_encoding: None, bytes };
        let source = Source { bucket_type: b"t", bucket: b"b", key: &[key], vtag: None, body, metadata: &[] };
        Row {
            key: vec![key].into(),
            position: 0,
            digest: 0,
            documents: vec![(schema.extract(&source), u64::MAX)],
        }
    };
    build(schema, &objects.iter().zip(b'a'..).map(row).collect::<Vec<_>>()).unwrap()
}

/// Runs both rounds of a search over one partition.
fn search(schema: &Schema, segments: &[LiveSegment], text: &QueryText) -> Result<Matches, SearchError> {
    let query = Query::parse(schema, text)?;
    let view = View { segments, partition_bits: 0, partitions: &[0], now_ms: 0 };
    query.search(&view, &query.statistics(&view)?[0].1, usize::MAX, None)
}
