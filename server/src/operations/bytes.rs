//! Response sizes for metering: the bytes of keys and values.

use super::{Parts, UpdateOutcome};
use crate::{
    admission::{Metered, RequestContext},
    feeds::{Change, ChangedValue},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rondel_core::node::ServedSlot;
use rondel_dt::Kind;
use rondel_kv::{DataType, Deleted, Fetched, Match, Matches, Props, Sibling};
use rondel_mapreduce::Event;
use rondel_proto::riak::ring::RondelRingResp;
use rondel_search::{IndexDefinition, SearchResults};
use serde_json::Value;
use std::sync::Arc;

/// A response with a size in bytes of keys and values.
pub(crate) trait Weigh {
    /// Whether a stream of these waits for its user's bandwidth limit, because it can carry any number of values.
    const IS_PACED: bool = false;

    fn len_bytes(&self) -> usize;
}

impl Weigh for Fetched {
    fn len_bytes(&self) -> usize {
        self.siblings.len_bytes()
    }
}

impl Weigh for Sibling {
    fn len_bytes(&self) -> usize {
        self.content.value.len()
    }
}

impl Weigh for rondel_dt::Fetched {
    fn len_bytes(&self) -> usize {
        self.value.len_bytes()
    }
}

impl Weigh for UpdateOutcome {
    fn len_bytes(&self) -> usize {
        self.value.len_bytes()
    }
}

impl Weigh for Change {
    fn len_bytes(&self) -> usize {
        let value_bytes = match &self.value {
            ChangedValue::Object(object) => object.len_bytes(),
            ChangedValue::DataType(_, value) => value.len_bytes(),
        };
        self.key.len() + value_bytes
    }
}

impl Weigh for Match {
    fn len_bytes(&self) -> usize {
        self.key.len()
    }
}

impl Weigh for Matches {
    fn len_bytes(&self) -> usize {
        self.matches.len_bytes()
    }
}

impl Weigh for Event {
    const IS_PACED: bool = true;

    fn len_bytes(&self) -> usize {
        if let Self::Results { values, .. } = self { values.len() } else { 0 }
    }
}

impl Weigh for SearchResults {
    fn len_bytes(&self) -> usize {
        let fields = self.page.documents.iter().flatten().map(|(name, value)| name.len() + value.len_bytes());
        let snippets = self.highlights.iter().flat_map(|document| document.fields.values().flatten());
        let facets = self.aggregates.iter().flat_map(|aggregates| &aggregates.fields);

        fields
            .chain(snippets.flat_map(|snippet| &snippet.parts).map(String::len))
            .chain(facets.flat_map(|facet| &facet.counts).map(|(value, _)| value.len()))
            .sum()
    }
}

impl Weigh for Value {
    fn len_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Array(values) => values.len_bytes(),
            _ => size_of::<u64>(),
        }
    }
}

impl Weigh for Bytes {
    fn len_bytes(&self) -> usize {
        self.len()
    }
}

impl<T: Weigh> Weigh for Vec<T> {
    fn len_bytes(&self) -> usize {
        self.iter().map(Weigh::len_bytes).sum()
    }
}

impl<T: Weigh> Weigh for Option<T> {
    fn len_bytes(&self) -> usize {
        self.as_ref().map_or(0, Weigh::len_bytes)
    }
}

impl<T: Weigh> Weigh for (Kind, T) {
    fn len_bytes(&self) -> usize {
        self.1.len_bytes()
    }
}

/// Implements metering for responses without keys or values.
macro_rules! weightless {
    ($($answer:ty),*) => { $(impl Weigh for $answer {
        fn len_bytes(&self) -> usize {
            0
        }
    })* };
}

weightless!((), Deleted, DataType, Arc<Props>, ServedSlot, IndexDefinition, RondelRingResp);

impl<T: Weigh> Metered for T {
    fn metered(self, request: RequestContext) -> Self {
        request.count_sent(self.len_bytes() as u64);
        self
    }
}

impl<T: Weigh + Send + 'static> Metered for Parts<T> {
    fn metered(self, request: RequestContext) -> Self {
        // A listing may take minutes, so each part is authorized and billed as it is sent.
        let metered = stream::unfold(Some((self, request)), async |state| {
            let (mut parts, request) = state?;
            let next = async {
                let part = parts.next().await?;
                if T::IS_PACED && part.is_ok() {
                    request.pace().await;
                }
                Some(part)
            };
            let part = match request.while_permitted(next).await {
                Ok(part) => part?,
                Err(denied) => return Some((Err(denied.into()), None)),
            };

            request.count_sent(part.as_ref().map_or(0, Weigh::len_bytes) as u64);
            request.settle();
            Some((part, Some((parts, request))))
        });
        Box::pin(metered.fuse())
    }
}
