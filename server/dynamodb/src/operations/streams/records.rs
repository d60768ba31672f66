//! GetShardIterator and GetRecords.
//!
//! An iterator is `STREAM ARN|TABLE ID|SEQUENCE NUMBER`, so any node continues it. Anyone can write one, so every use is authorized.

use super::{
    find_stream,
    identifiers::{parse_sequence_number, sequence_number, shard_id},
    not_found, parse_arn, read_arn, read_shard_id, stream_arn, stream_with_label,
};
use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::ApiError,
    operations::tables,
    reader::read_request,
};
use rondel_dynamodb::{
    ChangeKind, EncodedRecord, STREAM_SHARDS, StreamPosition, Table, TableStream,
    model::{self, EncodedItem},
};
use serde_json::{Value, json};
use std::sync::Arc;

/// A stream reveals as much as a Scan.
const READ: &[TableAccess] = &[TableAccess::Get, TableAccess::List];
const ITERATOR_TYPES: &[&str] = &["TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"];
const RECORDS_MAX: u16 = 1_000;

/// A shard that the user may read.
struct ShardReader<'a> {
    cx: &'a ApiContext,
    table: Arc<Table>,
    stream: TableStream,
    shard: u8,
}

pub(crate) async fn get_shard_iterator(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let (arn, id, kind, number) = read_request(body, |fields| {
        let arn = read_arn(fields.required("StreamArn"));
        let id = read_shard_id(fields.required("ShardId"));
        let kind = fields.required("ShardIteratorType").one_of(ITERATOR_TYPES);
        (arn, id, kind, fields.optional("SequenceNumber").map(|field| field.length(21..=40).string()))
    })?;
    let (table, stream) = find_stream(cx, arn, READ).await?;
    let shard = (0..STREAM_SHARDS)
        .find(|shard| shard_id(&stream, *shard) == id)
        .ok_or_else(|| not_found("Shard", id))?;
    let reader = ShardReader { cx, table, stream, shard };

    let position = match (kind, number) {
        ("TRIM_HORIZON", None) => StreamPosition::OLDEST,
        ("LATEST", None) => cx.store().shard_bounds(&reader.table, &reader.stream, shard).await?.end,
        ("AT_SEQUENCE_NUMBER", Some(number)) => reader.seek(number, 0).await?,
        ("AFTER_SEQUENCE_NUMBER", Some(number)) => reader.seek(number, 1).await?,
        (_, None) => return Err(ApiError::validation(format!("{kind} requires a SequenceNumber"))),
        (_, Some(_)) => return Err(ApiError::validation(format!("{kind} takes no SequenceNumber"))),
    };
    Ok(json!({ "ShardIterator": reader.iterator(position) }))
}

pub(crate) async fn get_records(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (iterator, limit) = read_request(body, |fields| {
        let iterator = fields.required("ShardIterator").length(1..=2048).string();
        (
            iterator,
            fields.optional("Limit").map_or(RECORDS_MAX, |field| field.integer(1..=RECORDS_MAX.into())),
        )
    })?;
    let (reader, from) = ShardReader::resume(cx, iterator).await?;

    let page = cx
        .store()
        .read_stream_encoded(&reader.table, &reader.stream, reader.shard, from, limit.into())
        .await?;
    cx.charge_items(page.records.len());

    let records = Document::from_iter(page.records.iter().map(|record| reader.record_to_json(record)));
    let next = page.next.map(|next| Value::from(reader.iterator(next)));
    Ok(Document::object().with("Records", records).with_some("NextShardIterator", next))
}

impl<'a> ShardReader<'a> {
    async fn resume(cx: &'a ApiContext, iterator: &str) -> Result<(Self, StreamPosition), ApiError> {
        let invalid = || ApiError::validation("Invalid ShardIterator");
        let (rest, number) = iterator.rsplit_once('|').ok_or_else(invalid)?;
        let (arn, id) = rest.rsplit_once('|').ok_or_else(invalid)?;
        let (name, label) = parse_arn(cx, arn)?;
        let id = id.parse().map_err(|_| invalid())?;

        let table =
            cx.store().table_with_id(name, id).await.map_err(|error| cx.unless_hidden(error, name, READ))?;
        cx.authorize(&table, READ)?;

        let stream = stream_with_label(&table, label).ok_or_else(|| not_found("Stream", arn))?;
        let (shard, position) = parse_sequence_number(&stream, number).ok_or_else(invalid)?;
        Ok((Self { cx, table, stream, shard }, position))
    }

    fn iterator(&self, position: StreamPosition) -> String {
        let arn = stream_arn(self.cx, &self.table, &self.stream);
        format!("{arn}|{}|{}", self.table.id, sequence_number(&self.stream, self.shard, position))
    }

    /// Returns the position `skipped` records after a sequence number.
    async fn seek(&self, number: &str, skipped: u16) -> Result<StreamPosition, ApiError> {
        let invalid = || ApiError::validation("Invalid SequenceNumber for this shard");
        let (_, mut position) = parse_sequence_number(&self.stream, number)
            .filter(|(shard, _)| *shard == self.shard)
            .ok_or_else(invalid)?;
        if position == StreamPosition::OLDEST {
            return Ok(position);
        }

        let store = self.cx.store();
        let bounds = store.shard_bounds(&self.table, &self.stream, self.shard).await?;
        if position >= bounds.end && !bounds.is_closed {
            return Err(invalid());
        }

        position.offset += skipped;
        if position < bounds.start {
            // This fails unless the position directly follows the last trimmed record.
            store.read_stream_encoded(&self.table, &self.stream, self.shard, position, 0).await?;
        }
        Ok(position)
    }

    fn record_to_json(&self, EncodedRecord { change: record, old, new, .. }: &EncodedRecord) -> Document {
        let number = sequence_number(&self.stream, self.shard, record.position);
        let id = blake3::hash(format!("{}/{number}", self.stream.id).as_bytes());
        let name = match record.kind {
            ChangeKind::Insert => "INSERT",
            ChangeKind::Modify => "MODIFY",
            ChangeKind::Remove | ChangeKind::Expire => "REMOVE",
        };
        let images = old.iter().chain(new);
        let change = json!({
            "ApproximateCreationDateTime": record.at_ms / 1_000,
            "SequenceNumber": number,
            "SizeBytes": model::item_size(&record.key) + images.map(EncodedItem::size).sum::<usize>(),
            "StreamViewType": tables::view_name(self.stream.view),
            "Keys": model::item_to_json(&record.key),
        });
        let change =
            Document::from(change).with_some("OldImage", old.as_ref()).with_some("NewImage", new.as_ref());

        let event = json!({
            "eventID": hex::encode(&id.as_bytes()[..16]),
            "eventName": name,
            "eventVersion": "1.1",
            "eventSource": "aws:dynamodb",
            "awsRegion": self.cx.region(),
        });
        let is_expiry = record.kind == ChangeKind::Expire;
        let service =
            is_expiry.then(|| json!({ "Type": "Service", "PrincipalId": "dynamodb.amazonaws.com" }));
        Document::from(event).with("dynamodb", change).with_some("userIdentity", service)
    }
}
