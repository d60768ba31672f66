//! The coordinator of a search. It gathers the term statistics, then each node's best hits, and then reads those hits
//! from a quorum. So a returned document is as current as a get's, and matches the query.

use crate::{
    Error, Request, Response, WINDOW_MAX,
    index::Registry,
    metrics::Metrics,
    replicas::{self, Replicas},
    responder::{Phase, Question},
    spec::{IndexSpec, Origin, PartSpec, Specs},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use rondel_buckets::Bucket;
use rondel_core::{
    Cluster,
    env::Env,
    local::{CoverageOptions, Scope},
    pipe::JobThreads,
    proto::boxed,
};
use rondel_dt::DtVnode;
use rondel_fulltext::{
    Hit, LiveSegment, Matches, Query, QueryText, Row, SearchError, Segment, Statistics, View,
};
use rondel_kv::KvVnode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The most searches that a node coordinates at once. Further ones wait.
const SEARCHES_MAX: usize = 64;
/// The most hits that one search reads at once.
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
    admitted: Semaphore,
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
    text: &'a QueryText,
    query: Arc<Query>,
    now_ms: u64,
    is_tolerant: bool,
    statistics: Statistics,
}

impl Coordinator {
    pub(crate) fn new(
        cluster: &Cluster,
        specs: &Arc<Specs>,
        registry: &Arc<Registry>,
        metrics: Metrics,
    ) -> Self {
        Self {
            env: cluster.env().clone(),
            threads: cluster.job_threads().clone(),
            specs: specs.clone(),
            objects: replicas::of::<KvVnode>(cluster, registry),
            crdts: replicas::of::<DtVnode>(cluster, registry),
            admitted: Semaphore::new(SEARCHES_MAX),
            metrics,
        }
    }

    #[boxed]
    pub(crate) async fn query(&self, request: &Request) -> Result<Response, Error> {
        let started = self.env.now();
        let outcome = self.limited(self.respond(request)).await;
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
                let page = async { coordinator.begin(&index, &text, false)?.keys(after).await };
                coordinator.limited(page).await.map(|(keys, last)| Some((keys, last.map(Some))))
            }
        })
    }

    async fn limited<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let admitted = async {
            let _admitted = self.admitted.acquire().await;
            work.await
        };
        let timeout =
            || Error::Unavailable(format!("the search has not ended within {} s", TIMEOUT.as_secs()));
        self.env.timeout(TIMEOUT, admitted).await.map_err(|_| timeout())?
    }

    fn begin<'a>(
        &'a self,
        index: &str,
        text: &'a QueryText,
        is_tolerant: bool,
    ) -> Result<Execution<'a>, Error> {
        let spec = self.specs.current().get(index).cloned().ok_or_else(|| Error::NoIndex(index.into()))??;
        let query =
            Arc::new(Query::parse(&spec.schema, text).map_err(|error| Error::Invalid(error.to_string()))?);
        let (now_ms, statistics) = (self.env.unix_ms(), Statistics::default());
        Ok(Execution { coordinator: self, spec, text, query, now_ms, is_tolerant, statistics })
    }

    async fn respond(&self, request: &Request) -> Result<Response, Error> {
        let mut execution = self.begin(&request.index, &request.text, request.is_tolerant)?;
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
        execution.gather_statistics().await?;
        execution.page(request, after.flatten()).await
    }

    fn replicas(&self, part: &PartSpec) -> &dyn Replicas {
        match part.origin {
            Origin::Objects => &*self.objects,
            Origin::Crdts => &*self.crdts,
        }
    }
}

impl Execution<'_> {
    async fn ask<T: DeserializeOwned>(&self, part: &PartSpec, phase: Phase) -> Result<Replies<T>, Error> {
        let (index, text) = (part.index.clone(), self.text.clone());
        let question = Question { index, version: part.version, text, now_ms: self.now_ms, phase };
        // Owners that intersect the write quorums of one replication factor need not intersect those of another. The
        // first replies have rows of every factor, which is enough for statistics.
        let n_vals = part.selection.n_vals();
        let rounds = if matches!(question.phase, Phase::Statistics) { 1 } else { n_vals.len().max(1) };
        let mut all = Replies { replies: Vec::new(), is_contested: rounds > 1, is_partial: false };
        for round in 0..rounds {
            let mut options = CoverageOptions::default();
            (options.n, options.is_tolerant) = (n_vals.get(round).copied(), self.is_tolerant);
            let covered = self.coordinator.replicas(part).ask(&question, &options).await?;
            for (scope, reply) in covered.replies {
                let reply = serde_json::from_slice(&reply).map_err(|error| {
                    Error::Unavailable(format!("a node's reply to the search is malformed: {error}"))
                })?;
                all.replies.push((scope, reply));
            }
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
        if !self.query.needs_statistics() {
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
        self.statistics = total;
        Ok(())
    }

    /// Returns up to `limit` of the best hits behind `after`.
    async fn rank(&self, limit: u32, after: Option<&Hit>) -> Result<Ranking, Error> {
        let mut ranking = Ranking { is_complete: true, ..Ranking::default() };
        for part in &self.spec.parts {
            let phase = Phase::Hits { statistics: self.statistics.clone(), limit, after: after.cloned() };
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
        ranking.candidates.sort_by(|a, b| self.query.compare(&a.hit, &b.hit));
        ranking.candidates.dedup_by(|a, b| self.query.compare(&a.hit, &b.hit).is_eq());
        ranking.is_complete &= ranking.candidates.len() <= limit as usize;
        ranking.candidates.truncate(limit as usize);
        Ok(ranking)
    }

    /// Reads a candidate's row from a quorum. Returns the row, and its current hits that the candidate stands for.
    async fn confirm(&self, Candidate { hit, part }: Candidate) -> Result<(Row, Vec<Hit>), Error> {
        let row = self.coordinator.replicas(&part).read(&part, hit.key.clone().into()).await?;
        if row.digest == hit.digest {
            return Ok((row, vec![hit]));
        }
        if row.documents.is_empty() {
            return Ok((row, Vec::new()));
        }
        // The replica's version is not the quorum's, so the query runs on that one.
        let (query, statistics, now_ms) = (self.query.clone(), self.statistics.clone(), self.now_ms);
        let evaluated = self.coordinator.threads.run(async move {
            let bytes = rondel_fulltext::build(&part.schema, std::slice::from_ref(&row))?;
            let segment = Arc::new(Segment::open(Arc::new(bytes))?);
            let segments = [LiveSegment { segment, deleted: Arc::default() }];
            let view = View { segments: &segments, partition_bits: 1, partitions: &[0, 1], now_ms };
            let hits = query.search(&view, &statistics, row.documents.len(), None)?.hits;
            Ok::<_, SearchError>((row, hits))
        });
        let unavailable = |error: &dyn ToString| Error::Unavailable(error.to_string());
        evaluated.await.map_err(|lost| unavailable(&lost))?.map_err(|error| unavailable(&error))
    }

    async fn page(&self, request: &Request, cursor: Option<Hit>) -> Result<Response, Error> {
        let (rows, mut response) = (request.rows as usize, Response::default());
        let wanted: Vec<String> = request.fields.iter().filter(|name| *name != SCORE).cloned().collect();
        let wants_score = request.fields.is_empty() || wanted.len() < request.fields.len();
        let wants_fields = request.fields.is_empty() || !wanted.is_empty();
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
                floor.is_none_or(|floor| self.query.compare(hit, floor).is_gt())
                    && (ranking.is_complete
                        || last.as_ref().is_some_and(|last| self.query.compare(hit, last).is_le()))
            };
            let digests: Vec<u64> = candidates.iter().map(|candidate| candidate.hit.digest).collect();
            let confirmed = stream::iter(candidates).map(|candidate| self.confirm(candidate));
            let mut confirmed = confirmed.buffered(READS_AT_ONCE).zip(stream::iter(digests));
            while let Some((confirmed, digest)) = confirmed.next().await {
                let (row, hits) = confirmed?;
                may_miscount |= row.digest != digest;
                for hit in hits.into_iter().filter(|hit| is_on_page(hit)) {
                    let Some((document, _)) = row.documents.get(hit.ordinal as usize) else { continue };
                    if !seen.insert((hit.key.clone(), hit.ordinal)) {
                        continue;
                    }
                    let mut fields =
                        if wants_fields { document.stored(&self.spec.schema, &wanted) } else { Vec::new() };
                    fields.retain(|(name, _)| !wants_score || name != SCORE);
                    fields.extend(wants_score.then(|| (SCORE.to_owned(), score_json(hit.score))));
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
        response.is_exact = !response.is_partial && (has_seen_all || !may_miscount);
        page.sort_by(|(a, _), (b, _)| self.query.compare(a, b));
        page.truncate(rows);
        response.next_cursor = request.cursor.as_ref().map(|current| {
            page.last().map_or_else(|| current.clone(), |(hit, _)| encode_cursor(hit, &request.text))
        });
        response.documents = page.into_iter().map(|(_, fields)| fields).collect();
        Ok(response)
    }

    /// Returns the keys of a page of hits that all rank by key, and the hit behind which the next page begins.
    async fn keys(&self, after: Option<Hit>) -> Result<(Vec<(Bucket, Bytes)>, Option<Hit>), Error> {
        let Ranking { mut candidates, is_complete, is_contested, .. } =
            self.rank(WINDOW_MAX, after.as_ref()).await?;
        let last = candidates
            .last()
            .filter(|_| !is_complete)
            .map(|last| Hit { ordinal: u32::MAX, ..last.hit.clone() });
        let mut keys: Vec<Bytes> = if is_contested {
            let confirmed =
                stream::iter(candidates).map(|candidate| self.confirm(candidate)).buffered(READS_AT_ONCE);
            confirmed
                .try_filter_map(async |(row, hits)| Ok((!hits.is_empty()).then_some(row.key)))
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
