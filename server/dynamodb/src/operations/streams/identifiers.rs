//! The labels, shard ids and sequence numbers of streams, in the formats that Amazon's Java readers parse. Pure.
//!
//! Readers store them as checkpoints, so the formats can't change.

use rondel_dynamodb::{STREAM_SHARDS, StreamPosition, TableStream};
use time::OffsetDateTime;

/// Returns the stream's creation time, as in `2026-12-31T23:59:59.999`.
pub(crate) fn stream_label(stream: &TableStream) -> String {
    let time = OffsetDateTime::from_unix_timestamp((stream.created_ms / 1_000).cast_signed());
    let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}", time.date(), stream.created_ms % 1_000)
}

pub(super) fn shard_id(stream: &TableStream, shard: u8) -> String {
    format!("shardId-{:020}-{:06x}{shard:02x}", stream.created_ms, stream.id >> 40)
}

/// It includes the stream's time and the shard, so that a checkpoint from elsewhere is refused instead of skipping records.
pub(super) fn sequence_number(stream: &TableStream, shard: u8, position: StreamPosition) -> String {
    format!("{}{:020}{:04}{shard:02}", stream.created_ms, position.batch, position.offset)
}

/// Returns the shard and position of a sequence number, if it belongs to this stream.
pub(super) fn parse_sequence_number(stream: &TableStream, number: &str) -> Option<(u8, StreamPosition)> {
    let digits = number.strip_prefix(&stream.created_ms.to_string())?;
    let position =
        StreamPosition { batch: digits.get(..20)?.parse().ok()?, offset: digits.get(20..24)?.parse().ok()? };
    let shard = digits.get(24..)?.parse().ok()?;
    (shard < STREAM_SHARDS && sequence_number(stream, shard, position) == number).then_some((shard, position))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_dynamodb::StreamView;

    const STREAM: TableStream = TableStream {
        id: u64::MAX,
        view: StreamView::KeysOnly,
        created_ms: 1_700_000_000_007,
        disabled_ms: None,
        is_closed: false,
    };
    const POSITION: StreamPosition = StreamPosition { batch: 42, offset: 7 };
    const NUMBER: &str = "170000000000700000000000000000042000715";

    #[test]
    fn identifiers_keep_their_formats() {
        assert_eq!(stream_label(&STREAM), "2023-11-14T22:13:20.007");
        assert_eq!(shard_id(&STREAM, 15), "shardId-00000001700000000007-ffffff0f");
        assert_eq!(sequence_number(&STREAM, 15, POSITION), NUMBER);
    }

    #[test]
    fn only_a_sequence_number_of_the_stream_parses() {
        assert_eq!(parse_sequence_number(&STREAM, NUMBER), Some((15, POSITION)));
        for (from, to) in [("17", "18"), ("15", "16"), ("15", "1"), ("20", "é")] {
            assert_eq!(parse_sequence_number(&STREAM, &NUMBER.replace(from, to)), None);
        }
    }
}
