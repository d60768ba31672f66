//! An owner's side of a search: evaluates a query on the node's own segments, for the partitions that it is asked for.

use crate::{
    coordinator::Grouping,
    index::{LocalIndex, Registry},
    scheduler::{ClientId, Scheduler, Shares},
    source::Searchable,
};
use rondel_core::{
    env::Env,
    local::{Answer, Responder, Scope},
    message,
    proto::Msg,
    vnode::Refusal,
};
use rondel_fulltext::{
    Aggregations, Aggregator, Hit, LiveSegment, Query, QueryOptions, QueryText, Schema, SearchError,
    Statistics, Tally, View,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// How long a node waits for its indexer to start, after it has learnt of a new definition.
const START_PAUSE: Duration = Duration::from_millis(20);
const START_PAUSES_MAX: usize = 5;
/// Core admits 64 questions at once, in order of arrival. One client's must leave room for those of others.
const QUESTIONS_PER_CLIENT_MAX: usize = 48;
/// How long a search that allows a stale answer waits for a current one.
const STALE_AFTER: Duration = Duration::from_millis(200);
/// Follows the JSON of a reply that may lack writes.
pub(crate) const STALE_SUFFIX: &[u8] = b"\0stale";

/// The reasons for not answering that pass by themselves. Earlier releases send the same texts.
pub(crate) const TRANSIENT: [&str; 4] = [BUILDING, BEHIND, REDEFINED, BUSY];
pub(crate) const BUILDING: &str = "the search index is being built";
pub(crate) const BEHIND: &str = "the search index is behind the writes";
const REDEFINED: &str = "an owner has another definition of the search index";
const BUSY: &str = "an owner runs too many searches of this client";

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
    /// Earlier releases neither send nor read this field.
    #[serde(default)]
    pub(crate) client: ClientId,
    /// Whether the reply may lack writes, if it has the [`STALE_SUFFIX`]. Earlier releases ignore this field.
    #[serde(default)]
    pub(crate) allows_stale: bool,
    /// Earlier releases ignore this field, so a query for an index of their format must not depend on it.
    #[serde(default)]
    pub(crate) options: QueryOptions,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Asks for the term statistics, so that all nodes score alike.
    Statistics,
    /// Asks for the best hits that rank behind `after`.
    Hits {
        statistics: Statistics,
        limit: u32,
        after: Option<Hit>,
        #[serde(default)]
        summary: SummaryQuestion,
    },
}

/// What to report about all matches. Earlier releases ignore it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SummaryQuestion {
    /// The fields whose absence to report.
    pub(crate) field_names: BTreeSet<String>,
    pub(crate) aggregations: Option<Box<Aggregations>>,
    pub(crate) grouping: Grouping,
}

/// The reply to [`Phase::Hits`]. Earlier releases read and write it as [`rondel_fulltext::Matches`].
#[derive(Serialize, Deserialize)]
pub(crate) struct HitsReply {
    pub(crate) hits: Vec<Hit>,
    /// The number of matches in each partition.
    pub(crate) counts: Vec<(u16, u64)>,
    #[serde(rename = "max_score")]
    pub(crate) max_score_bits: u32,
    #[serde(default)]
    pub(crate) tallies: Vec<Tally>,
    #[serde(default)]
    pub(crate) absent_fields: BTreeSet<String>,
    #[serde(default)]
    pub(crate) warnings: BTreeSet<String>,
}

#[derive(Clone)]
pub(crate) struct LocalSearch {
    env: Env,
    registry: Arc<Registry>,
    scheduler: Scheduler,
    questions: Arc<Shares<ClientId>>,
}

impl LocalSearch {
    pub(crate) fn new(env: &Env, registry: Arc<Registry>, scheduler: Scheduler) -> Self {
        let questions = Arc::new(Shares::new(Semaphore::MAX_PERMITS, QUESTIONS_PER_CLIENT_MAX));
        Self { env: env.clone(), registry, scheduler, questions }
    }

    /// Returns the segments to search, and whether they may lack writes.
    async fn segments(
        &self,
        index: &LocalIndex,
        scope: &Scope,
        allows_stale: bool,
    ) -> (Answer<Arc<[LiveSegment]>>, bool) {
        if allows_stale {
            if let Ok(ready @ Answer::Ready(_)) = self.env.timeout(STALE_AFTER, index.current(scope)).await {
                return (ready, false);
            }
            if let Some(segments) = index.latest() {
                return (Answer::Ready(segments), true);
            }
        }
        (index.current(scope).await, false)
    }
}

impl<V: Searchable> Responder<V> for LocalSearch {
    type Question = Ask;

    async fn answer(&self, ask: &Msg<Ask>, scope: &Scope) -> Result<Answer<Vec<u8>>, Refusal> {
        let question: Question = serde_json::from_slice(&ask.question).map_err(refusal)?;
        let lacking =
            |why: &str| Ok(Answer::Lacking { partitions: scope.partitions.clone(), why: why.into() });
        let Some(_admitted) = self.questions.try_acquire(question.client) else {
            return lacking(BUSY);
        };

        let mut pauses = 0..START_PAUSES_MAX;
        let index = loop {
            match self.registry.get(&question.index, V::ORIGIN, question.version) {
                Some(index) => break index,
                _ if pauses.next().is_some() => self.env.sleep(START_PAUSE).await,
                _ => return lacking(REDEFINED),
            }
        };
        let (segments, is_stale) = self.segments(&index, scope, question.allows_stale).await;
        let segments = match segments {
            Answer::Ready(segments) => segments,
            Answer::Lacking { partitions, why } => return Ok(Answer::Lacking { partitions, why }),
        };

        let schema = index.part.schema.clone();
        let scope = scope.clone();
        let evaluated = self.scheduler.run(question.client, move || {
            let view = View {
                segments: &segments,
                partition_bits: scope.bits.get(),
                partitions: &scope.partitions,
                now_ms: question.now_ms,
            };
            evaluate(&schema, &question, &view)
        });
        let Ok(reply) = evaluated.await else {
            return lacking("the evaluation has panicked, or its node has stopped");
        };

        if index.report_if_corrupt() {
            return lacking("a segment of the search index is corrupt, and is being rebuilt");
        }
        match reply {
            Ok(reply) => {
                let mut reply = reply.map_err(refusal)?;
                if is_stale {
                    reply.extend(STALE_SUFFIX);
                }
                Ok(Answer::Ready(reply))
            }
            Err(SearchError::Query(error)) => Err(refusal(error)),
            Err(error) => lacking(&error.to_string()),
        }
    }
}

/// Returns the JSON of the reply.
fn evaluate(
    schema: &Schema,
    question: &Question,
    view: &View<'_>,
) -> Result<serde_json::Result<Vec<u8>>, SearchError> {
    let query = Query::parse_with(schema, &question.text, &question.options)?;
    let Phase::Hits { statistics, limit, after, summary } = &question.phase else {
        return Ok(serde_json::to_vec(&query.bounded_statistics(view)?));
    };

    let limit = crate::WINDOW_MAX.min(*limit) as usize;
    let (matches, tallies) = match &summary.aggregations {
        None => (query.search(view, statistics, limit, after.as_ref())?, Vec::new()),
        Some(aggregations) => {
            let aggregator = Aggregator::new(schema, aggregations, &question.text, &question.options)?;
            let group_of = |partition| summary.grouping.group_of(partition);
            aggregator.search(&query, view, statistics, limit, after.as_ref(), group_of)?
        }
    };

    let is_absent = |name: &&String| !view.segments.iter().any(|live| live.segment.has_field(name));
    Ok(serde_json::to_vec(&HitsReply {
        hits: matches.hits,
        counts: matches.counts,
        max_score_bits: matches.max_score.to_bits(),
        tallies,
        absent_fields: summary.field_names.iter().filter(is_absent).cloned().collect(),
        warnings: query.warnings(),
    }))
}

fn refusal(error: impl ToString) -> Refusal {
    Refusal::Because(error.to_string())
}
