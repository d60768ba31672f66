//! An owner's side of a search: evaluates a query on the node's own segments, for the partitions that it is asked for.

use crate::{index::Registry, source::Searchable};
use rondel_core::{
    env::Env,
    local::{Answer, Responder, Scope},
    message,
    proto::Msg,
    vnode::Refusal,
};
use rondel_fulltext::{Hit, Query, QueryText, SearchError, Statistics, View};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// How long a node waits for its indexer to start, after it has learnt of a new definition.
const START_PAUSE: Duration = Duration::from_millis(20);
const START_PAUSES_MAX: usize = 5;

/// A [`Question`] as JSON. The reply is JSON too: the statistics of each partition or their sum, or the matches.
#[message(id = 1, reply = Vec<u8>, released = none)]
pub(crate) struct Ask {
    pub(crate) question: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    pub(crate) index: String,
    /// The version of the part that the coordinator knows.
    pub(crate) version: u64,
    pub(crate) text: QueryText,
    /// Documents that have expired by this time don't count.
    pub(crate) now_ms: u64,
    pub(crate) phase: Phase,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Asks for the term statistics, so that all nodes score alike.
    Statistics,
    /// Asks for the best hits that rank behind `after`.
    Hits { statistics: Statistics, limit: u32, after: Option<Hit> },
}

pub(crate) struct LocalSearch {
    pub(crate) env: Env,
    pub(crate) registry: Arc<Registry>,
}

impl<V: Searchable> Responder<V> for LocalSearch {
    type Question = Ask;

    async fn answer(&self, ask: &Msg<Ask>, scope: &Scope) -> Result<Answer<Vec<u8>>, Refusal> {
        let question: Question = serde_json::from_slice(&ask.question).map_err(refusal)?;
        let lacking =
            |why: &str| Ok(Answer::Lacking { partitions: scope.partitions.clone(), why: why.into() });
        let mut pauses = 0..START_PAUSES_MAX;
        let index = loop {
            match self.registry.get(&question.index, V::ORIGIN) {
                Some(index) if index.part.version == question.version => break index,
                _ if pauses.next().is_some() => self.env.sleep(START_PAUSE).await,
                _ => return lacking("an owner has another definition of the search index"),
            }
        };
        let query = Query::parse(&index.part.schema, &question.text).map_err(refusal)?;
        let segments = match index.current(scope).await {
            Answer::Ready(segments) => segments,
            Answer::Lacking { partitions, why } => return Ok(Answer::Lacking { partitions, why }),
        };
        let (partition_bits, now_ms) = (scope.bits.get(), question.now_ms);
        let view = View { segments: &segments, partition_bits, partitions: &scope.partitions, now_ms };
        let reply = match question.phase {
            Phase::Statistics => {
                query.bounded_statistics(&view).map(|statistics| serde_json::to_vec(&statistics))
            }
            Phase::Hits { statistics, limit, after } => {
                let limit = limit.min(crate::WINDOW_MAX) as usize;
                query
                    .search(&view, &statistics, limit, after.as_ref())
                    .map(|matches| serde_json::to_vec(&matches))
            }
        };
        if index.report_if_corrupt() {
            return lacking("a segment of the search index is corrupt, and is being rebuilt");
        }
        match reply {
            Ok(reply) => Ok(Answer::Ready(reply.map_err(refusal)?)),
            Err(SearchError::Query(error)) => Err(refusal(error)),
            Err(error) => lacking(&error.to_string()),
        }
    }
}

fn refusal(error: impl ToString) -> Refusal {
    Refusal::Because(error.to_string())
}
