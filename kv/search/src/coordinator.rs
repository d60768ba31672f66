//! The coordinator of a search. It gathers the term statistics, then each node's best hits, and then reads those hits
//! from a quorum. So a returned document is as current as a get's, and matches the query.

mod admission;
mod switching;

use crate::{
    Error, Request, Response, WINDOW_MAX,
    index::Registry,
    metrics::Metrics,
    replicas::{self, Replicas},
    responder::{LocalSearch, Phase, Question, STALE_SUFFIX},
    scheduler::{ClientId, Scheduler},
    spec::{IndexSpec, Origin, PartSpec, Specs},
};
use admission::Admission;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use rondel_buckets::Bucket;
use rondel_core::{
    Cluster,
    env::Env,
    local::{CoverageOptions, Scope},
    pipe::JobThreads,
};
use rondel_dt::DtVnode;
use rondel_fulltext::{
    Document, Hit, HitOrder, LiveSegment, Matches, Query, QueryText, Row, Schema, SearchError, Segment,
    Statistics, View,
};
use rondel_kv::KvVnode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The most rows that one search reads at once.
const READS_AT_ONCE: usize = 16;
/// The limit on the fields of one response.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
const CURSOR_BYTES_MAX: usize = 512 << 10;
const FIRST_CURSOR: &str = "*";
const SCORE: &str = "score";

pub(crate) struct Coordinator {
    env: Env,
    threads: JobThreads,
    specs: Arc<Specs>,
    objects: Box<dyn Replicas>,
    crdts: Box<dyn Replicas>,
    admission: Admission,
    pub(crate) scheduler: Scheduler,
    metrics: Metrics,
}

/// The nodes' replies for one part, and whether they overlap or leave out partitions.
struct Replies<T> {
    replies: Vec<(Scope, T)>,
    is_contested: bool,
    is_partial: bool,
}

/// A hit that a node has reported, and the part that it is from.
struct Candidate {
    hit: Hit,
    part: Arc<PartSpec>,
}

/// The current hits of a row that was read from a quorum.
struct ConfirmedRow {
    key: Bytes,
    hits: Vec<(Hit, Fields)>,
    /// Whether a node has reported a hit in another version of the row.
    was_outdated: bool,
}

type Fields = Vec<(String, Value)>;

/// The fields that a search returns. The default is none.
#[derive(Default)]
struct Projection {
    /// The names and globs of stored fields. An empty list selects all.
    stored: Option<Vec<String>>,
    has_score: bool,
}

/// The best hits of all nodes.
#[derive(Default)]
struct Ranking {
    /// The hits, best first. A key appears once for each version that a replica has.
    candidates: Vec<Candidate>,
    /// Whether no hit ranks behind them.
    is_complete: bool,
    found: u64,
    max_score: f32,
    is_contested: bool,
    is_partial: bool,
}

/// One search in progress.
struct Execution<'a> {
    coordinator: &'a Coordinator,
    spec: Arc<IndexSpec>,
    client: ClientId,
    text: Arc<QueryText>,
    order: HitOrder,
    needs_statistics: bool,
    now_ms: u64,
    is_tolerant: bool,
    allows_stale: bool,
    /// Whether the generation has an earlier definition, or a reply may lack writes.
    is_stale: AtomicBool,
    statistics: Arc<Statistics>,
}

impl Coordinator {
    pub(crate) fn new(
        cluster: &Cluster,
        specs: &Arc<Specs>,
        registry: &Arc<Registry>,
        metrics: Metrics,
    ) -> Self {
        let scheduler = Scheduler::new(cluster.env(), cluster.job_threads().count());
        let responder = LocalSearch::new(cluster.env(), registry.clone(), scheduler.clone());
        Self {
            env: cluster.env().clone(),
            threads: cluster.job_threads().clone(),
            specs: specs.clone(),
            objects: replicas::of::<KvVnode>(cluster, responder.clone()),
            crdts: replicas::of::<DtVnode>(cluster, responder),
            admission: Admission::new(cluster.env()),
            scheduler,
            metrics,
        }
    }

    /// Returns a page, and whether it is stale.
    pub(crate) async fn query(
        self: Arc<Self>,
        client: ClientId,
        request: Request,
        allows_stale: bool,
    ) -> Result<(Response, bool), Error> {
        let started = self.env.now();
        let coordinator = self.clone();
        let search = self.threads.run(async move {
            let search = |execution| {
                Execution { is_tolerant: request.is_tolerant, ..execution }.respond(&request).boxed()
            };
            coordinator.execute(client, &request.index, &request.text, allows_stale, search).await
        });
        let outcome = search.await.unwrap_or_else(|lost| Err(lost.into()));

        match &outcome {
            Ok(_) => &self.metrics.queries_ok,
            Err(Error::Unavailable(_)) => &self.metrics.queries_unavailable,
            Err(_) => &self.metrics.queries_invalid,
        }
        .increment(1);
        self.metrics.query_seconds.record(self.env.now() - started);
        outcome
    }

    /// Pages through all matches in the order of their ids, which writes don't change.
    pub(crate) fn keys(
        self: Arc<Self>,
        client: ClientId,
        index: String,
        text: QueryText,
    ) -> impl Stream<Item = Result<Vec<(Bucket, Bytes)>, Error>> {
        // As a filter, the query scores all hits alike, so they are ordered by key.
        let filters = [text.q].into_iter().chain(text.filters).collect();
        let text = QueryText { q: "*:*".into(), filters, sort: None, ..text };
        stream::try_unfold(Some(None), move |after: Option<Option<Hit>>| {
            let (coordinator, index, text) = (self.clone(), index.clone(), text.clone());
            async move {
                let Some(after) = after else { return Ok(None) };
                let threads = coordinator.threads.clone();
                let page = threads.run(async move {
                    let search = |execution| Execution::keys(execution, after.clone()).boxed();
                    coordinator.execute(client, &index, &text, false, search).await
                });
                page.await?.map(|(keys, last)| Some((keys, last.map(Some))))
            }
        })
    }

    async fn begin(
        &self,
        client: ClientId,
        spec: Arc<IndexSpec>,
        text: &QueryText,
    ) -> Result<Execution<'_>, Error> {
        let text = Arc::new(text.clone());

        let parse = {
            let schema = spec.schema.clone();
            let text = text.clone();
            move || Query::parse(&schema, &text).map(|query| (query.needs_statistics(), query.into_order()))
        };
        let parsed = self.scheduler.run(client, parse).await?;
        let (needs_statistics, order) = parsed.map_err(|error| Error::Invalid(error.to_string()))?;

        Ok(Execution {
            coordinator: self,
            spec,
            client,
            text,
            order,
            needs_statistics,
            now_ms: self.env.unix_ms(),
            is_tolerant: false,
            allows_stale: false,
            is_stale: AtomicBool::new(false),
            statistics: Arc::default(),
        })
    }

    fn replicas(&self, part: &PartSpec) -> &dyn Replicas {
        match part.origin {
            Origin::Objects => &*self.objects,
            Origin::Crdts => &*self.crdts,
        }
    }
}

impl Execution<'_> {
    async fn respond(mut self, request: &Request) -> Result<(Response, bool), Error> {
        if request.start.saturating_add(request.rows) > WINDOW_MAX {
            return Err(Error::Invalid(format!(
                "start + rows must be at most {WINDOW_MAX}; page with cursorMark"
            )));
        }
        if request.cursor.is_some() && request.start != 0 {
            return Err(Error::Invalid("a search with cursorMark must have start=0".into()));
        }
        let after =
            request.cursor.as_deref().map(|cursor| decode_cursor(cursor, &request.text)).transpose()?;

        self.gather_statistics().await?;
        let response = self.page(request, after.flatten()).await?;
        Ok((response, self.is_stale.into_inner()))
    }

    async fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        part: &PartSpec,
        phase: Phase,
    ) -> Result<Replies<T>, Error> {
        let question = Question {
            index: part.index.clone(),
            version: part.version,
            text: QueryText::clone(&self.text),
            now_ms: self.now_ms,
            phase,
            client: self.client,
            allows_stale: self.allows_stale,
        };
        // Owners that intersect the write quorums of one replication factor need not intersect those of another. The
        // first replies have rows of every factor, which is enough for statistics.
        let n_vals = part.selection.n_vals();
        let rounds = if matches!(question.phase, Phase::Statistics) { 1 } else { n_vals.len().max(1) };
        let mut all = Replies { replies: Vec::new(), is_contested: rounds > 1, is_partial: false };
        for round in 0..rounds {
            let mut options = CoverageOptions::default();
            (options.n, options.is_tolerant) = (n_vals.get(round).copied(), self.is_tolerant);
            let mut covered = self.coordinator.replicas(part).ask(&question, &options).await?;
            for (_, reply) in covered.replies.iter_mut().filter(|(_, reply)| reply.ends_with(STALE_SUFFIX)) {
                reply.truncate(reply.len() - STALE_SUFFIX.len());
                self.is_stale.store(true, Relaxed);
            }
            let decoded = self.coordinator.scheduler.run_once(self.client, move || {
                let replies = covered.replies.into_iter();
                replies
                    .map(|(scope, reply)| Ok((scope, serde_json::from_slice(&reply)?)))
                    .collect::<serde_json::Result<Vec<_>>>()
            });
            all.replies.extend(decoded.await?.map_err(|error| {
                Error::Unavailable(format!("a node's reply to the search is malformed: {error}"))
            })?);
            all.is_contested |= !covered.contested.is_empty();
            all.is_partial |= !covered.missing.is_empty();
        }
        Ok(all)
    }

    /// Sums the term statistics, counting each partition once.
    ///
    /// In a large ring each node sends only its sum, so a contested partition counts once for each of its owners. Scores
    /// depend on ratios of the counts, which that barely changes.
    async fn gather_statistics(&mut self) -> Result<(), Error> {
        if !self.needs_statistics {
            return Ok(());
        }
        let mut total = Statistics::default();
        for part in &self.spec.parts {
            let Replies { replies, .. } = self.ask::<Vec<(u16, Statistics)>>(part, Phase::Statistics).await?;
            let mut by_partition = BTreeMap::<u16, Statistics>::new();
            for (scope, entries) in replies {
                match &entries[..] {
                    [(_, sum)] if scope.partitions.len() > 1 => total.add(sum),
                    _ => by_partition.extend(entries),
                }
            }
            by_partition.values().for_each(|statistics| total.add(statistics));
        }
        self.statistics = Arc::new(total);
        Ok(())
    }

    /// Returns up to `limit` of the best hits behind `after`.
    async fn rank(&self, limit: u32, after: Option<&Hit>) -> Result<Ranking, Error> {
        let mut ranking = Ranking { is_complete: true, ..Ranking::default() };
        for part in &self.spec.parts {
            let phase =
                Phase::Hits { statistics: Statistics::clone(&self.statistics), limit, after: after.cloned() };
            let Replies { replies, is_contested, is_partial } = self.ask::<Matches>(part, phase).await?;
            // A split between two rounds gives their replies different rings, each of which covers all matches.
            let mut by_ring = BTreeMap::<u8, BTreeMap<u16, u64>>::new();
            for (scope, matches) in replies {
                let counts = by_ring.entry(scope.bits.get()).or_default();
                ranking.is_complete &= matches.hits.len() < limit as usize;
                ranking.max_score = ranking.max_score.max(matches.max_score);
                for (partition, count) in matches.counts {
                    counts.entry(partition).and_modify(|most| *most = count.max(*most)).or_insert(count);
                }
                ranking
                    .candidates
                    .extend(matches.hits.into_iter().map(|hit| Candidate { hit, part: part.clone() }));
            }
            ranking.found += by_ring.values().map(|counts| counts.values().sum::<u64>()).max().unwrap_or(0);
            ranking.is_contested |= is_contested;
            ranking.is_partial |= is_partial;
        }
        // Versions of a key that rank alike count once. The quorum read finds the current one.
        ranking.candidates.sort_by(|a, b| self.order.compare(&a.hit, &b.hit));
        ranking.candidates.dedup_by(|a, b| self.order.compare(&a.hit, &b.hit).is_eq());
        ranking.is_complete &= ranking.candidates.len() <= limit as usize;
        ranking.candidates.truncate(limit as usize);
        Ok(ranking)
    }

    /// Reads a row from a quorum, and returns its current hits. `candidates` are those of the row, at least one.
    async fn confirm(
        &self,
        candidates: Vec<Candidate>,
        projection: Arc<Projection>,
    ) -> Result<ConfirmedRow, Error> {
        let part = candidates[0].part.clone();
        let extract =
            self.coordinator.replicas(&part).read(&part, candidates[0].hit.key.clone().into()).await?;

        let text = self.text.clone();
        let statistics = self.statistics.clone();
        let now_ms = self.now_ms;
        let confirmed = self.coordinator.scheduler.run(self.client, move || {
            let row = extract(&part);
            let was_outdated = candidates.iter().any(|candidate| candidate.hit.digest != row.digest);
            let hits = if was_outdated {
                search_row(&part.schema, &row, &text, &statistics, now_ms)
                    .map_err(|error| Error::Unavailable(error.to_string()))?
            } else {
                candidates.iter().map(|candidate| candidate.hit.clone()).collect()
            };

            let hits = hits.into_iter().filter_map(|hit| {
                let (document, _) = row.documents.get(hit.ordinal as usize)?;
                let fields = projection.apply(&part.schema, document, hit.score);
                Some((hit, fields))
            });
            Ok(ConfirmedRow { hits: hits.collect(), key: row.key, was_outdated })
        });
        confirmed.await?
    }

    async fn page(&self, request: &Request, cursor: Option<Hit>) -> Result<Response, Error> {
        let (rows, mut response) = (request.rows as usize, Response::default());
        let projection = Arc::new(Projection::of(&request.fields));
        let (mut page, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        let (mut after, mut skip, mut may_miscount) = (cursor.clone(), request.start, false);
        let mut limit = request.start + request.rows;
        // Another round is needed only if some candidates were outdated.
        let is_complete = loop {
            let ranking = self.rank(limit, after.as_ref()).await?;
            (response.found, response.max_score) = (ranking.found, ranking.max_score);
            response.is_partial |= ranking.is_partial;
            may_miscount |= ranking.is_contested;
            let mut candidates = ranking.candidates;
            let last = candidates.last().map(|candidate| candidate.hit.clone());
            let skipped: Vec<_> = candidates.drain(..candidates.len().min(skip as usize)).collect();
            let floor = skipped.last().map(|candidate| &candidate.hit).or(cursor.as_ref());
            let is_on_page = |hit: &Hit| {
                floor.is_none_or(|floor| self.order.compare(hit, floor).is_gt())
                    && (ranking.is_complete
                        || last.as_ref().is_some_and(|last| self.order.compare(hit, last).is_le()))
            };
            let confirmed =
                stream::iter(group_by_row(candidates)).map(|row| self.confirm(row, projection.clone()));
            let mut confirmed = confirmed.buffered(READS_AT_ONCE);
            while let Some(row) = confirmed.try_next().await? {
                may_miscount |= row.was_outdated;
                for (hit, fields) in row.hits.into_iter().filter(|(hit, _)| is_on_page(hit)) {
                    if !seen.insert((hit.key.clone(), hit.ordinal)) {
                        continue;
                    }
                    bytes += fields.iter().map(|(name, value)| name.len() + json_bytes(value)).sum::<usize>();
                    if bytes > RESPONSE_BYTES_MAX {
                        let limit = RESPONSE_BYTES_MAX >> 20;
                        return Err(Error::Invalid(format!(
                            "the result exceeds {limit} MiB; ask for fewer rows or fields"
                        )));
                    }
                    page.push((hit, fields));
                }
            }
            if ranking.is_complete || page.len() >= rows {
                break ranking.is_complete;
            }
            (after, skip, limit) = (last, 0, request.rows);
        };
        let has_seen_all = is_complete && cursor.is_none() && request.start == 0;
        if has_seen_all {
            response.found = page.len() as u64;
        }
        response.is_exact =
            !response.is_partial && !self.is_stale.load(Relaxed) && (has_seen_all || !may_miscount);
        page.sort_by(|(a, _), (b, _)| self.order.compare(a, b));
        page.truncate(rows);
        response.next_cursor = request.cursor.as_ref().map(|current| {
            page.last().map_or_else(|| current.clone(), |(hit, _)| encode_cursor(hit, &request.text))
        });
        response.documents = page.into_iter().map(|(_, fields)| fields).collect();
        Ok(response)
    }

    /// Returns the keys of a page of hits that all rank by key, and the hit behind which the next page begins.
    async fn keys(self, after: Option<Hit>) -> Result<(Vec<(Bucket, Bytes)>, Option<Hit>), Error> {
        let Ranking { mut candidates, is_complete, is_contested, .. } =
            self.rank(WINDOW_MAX, after.as_ref()).await?;
        let last = candidates
            .last()
            .filter(|_| !is_complete)
            .map(|last| Hit { ordinal: u32::MAX, ..last.hit.clone() });
        let mut keys: Vec<Bytes> = if is_contested {
            let confirmed = stream::iter(group_by_row(candidates))
                .map(|row| self.confirm(row, Arc::default()))
                .buffered(READS_AT_ONCE);
            confirmed
                .try_filter_map(|row| std::future::ready(Ok((!row.hits.is_empty()).then_some(row.key))))
                .try_collect()
                .await?
        } else {
            candidates.drain(..).map(|candidate| candidate.hit.key.into()).collect()
        };
        keys.dedup();
        let split = |row: &Bytes| {
            let [kind, name, key] = rondel_buckets::parts(row)?.map(|part| row.slice_ref(part));
            Some((Bucket::typed(kind, name).ok()?, key))
        };
        Ok((keys.iter().filter_map(split).collect(), last))
    }
}

impl Projection {
    fn of(fields: &[String]) -> Self {
        let stored: Vec<String> = fields.iter().filter(|name| *name != SCORE).cloned().collect();
        Self {
            has_score: fields.is_empty() || stored.len() < fields.len(),
            stored: (fields.is_empty() || !stored.is_empty()).then_some(stored),
        }
    }

    fn apply(&self, schema: &Schema, document: &Document, score: f32) -> Fields {
        let mut fields = self.stored.as_ref().map_or_else(Vec::new, |wanted| document.stored(schema, wanted));
        if self.has_score {
            fields.retain(|(name, _)| name != SCORE);
            fields.push((SCORE.to_owned(), score_json(score)));
        }
        fields
    }
}

/// Groups candidates by ascending key, so that a row with several matching siblings is read and extracted once.
fn group_by_row(candidates: Vec<Candidate>) -> Vec<Vec<Candidate>> {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for candidate in candidates {
        rows.entry((candidate.hit.key.clone(), candidate.part.origin)).or_default().push(candidate);
    }
    rows.into_values().collect()
}

/// Returns the hits in a version of a row that the answering replica had not indexed.
fn search_row(
    schema: &Schema,
    row: &Row,
    text: &QueryText,
    statistics: &Statistics,
    now_ms: u64,
) -> Result<Vec<Hit>, SearchError> {
    if row.documents.is_empty() {
        return Ok(Vec::new());
    }

    let bytes = rondel_fulltext::build(schema, std::slice::from_ref(row))?;
    let segment = Arc::new(Segment::open(Arc::new(bytes))?);
    let segments = [LiveSegment { segment, deleted: Arc::default() }];
    let view = View { segments: &segments, partition_bits: 1, partitions: &[0, 1], now_ms };
    Ok(Query::parse(schema, text)?.search(&view, statistics, row.documents.len(), None)?.hits)
}

/// Returns a score with the digits that it has, which a conversion to 64 bits would pad with noise.
fn score_json(score: f32) -> Value {
    score.to_string().parse::<f64>().map_or(Value::Null, Value::from)
}

/// Estimates the size of a field's value.
fn json_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Array(values) => values.iter().map(json_bytes).sum(),
            _ => 0,
        }
}

/// A cursor is the last hit of a page, with the order that it has its place in. It names no node.
fn encode_cursor(hit: &Hit, text: &QueryText) -> String {
    let hit = Hit { digest: 0, partition: 0, ..hit.clone() };
    BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&(&text.sort, hit)).unwrap_or_default())
}

fn decode_cursor(cursor: &str, text: &QueryText) -> Result<Option<Hit>, Error> {
    if cursor == FIRST_CURSOR {
        return Ok(None);
    }
    let json =
        (cursor.len() <= CURSOR_BYTES_MAX).then(|| BASE64_URL_SAFE_NO_PAD.decode(cursor).ok()).flatten();
    match json.and_then(|json| serde_json::from_slice::<(Option<String>, Hit)>(&json).ok()) {
        Some((sort, hit)) if sort == text.sort => Ok(Some(hit)),
        Some(_) => Err(Error::Invalid("this cursorMark belongs to a search with another sort order".into())),
        None => {
            Err(Error::Invalid("cursorMark must be `*`, or the nextCursorMark of the previous page".into()))
        }
    }
}
