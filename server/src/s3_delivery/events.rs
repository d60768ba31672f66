//! Amazon's JSON format for event notifications.

use super::utc_seconds;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_s3::{Event, EventBatch, VersionId};
use serde_json::{Value, json};

/// Keys are encoded as in an HTML form, except for their slashes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b' ').remove(b'-').remove(b'.').remove(b'/').remove(b'_');

/// Returns the body of the request that delivers a batch.
pub(super) fn message(batch: &EventBatch, region: &str) -> String {
    let records: Value = batch.events.iter().map(|event| record(batch, event, region)).collect();
    json!({ "Records": records }).to_string()
}

fn record(batch: &EventBatch, event: &Event, region: &str) -> Value {
    let mut object = json!({
        "key": utf8_percent_encode(&batch.key, ESCAPED).to_string().replace(' ', "+"),
        "sequencer": format!("{:032X}", event.sequencer),
    });
    if let Some((size, etag)) = &event.object {
        object["size"] = json!(size);
        object["eTag"] = json!(etag);
    }
    if event.version != VersionId::Null {
        object["versionId"] = event.version.to_string().into();
    }

    json!({
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": region,
        "eventTime": format!("{}.{:03}Z", utc_seconds(event.time_ms), event.time_ms % 1_000),
        "eventName": event.kind.name(),
        "userIdentity": { "principalId": event.principal },
        "requestParameters": { "sourceIPAddress": event.source_ip },
        // The outbox keeps no request ids, but typed parsers require these fields.
        "responseElements": { "x-amz-request-id": "", "x-amz-id-2": "" },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule,
            "bucket": {
                "name": batch.bucket,
                "ownerIdentity": { "principalId": batch.owner.name },
                "arn": format!("arn:aws:s3:::{}", batch.bucket),
            },
            "object": object,
        },
    })
}
