//! The coordinator's requests to the replicas of one service: coverage queries, and quorum reads of hits.

use crate::{
    Error,
    responder::{Ask, LocalSearch, Question, TRANSIENT},
    source::{self, Searchable},
    spec::PartSpec,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use rondel_core::{
    Cluster,
    local::{CoverageHandle, CoverageOptions, Covered},
    reply::FailureCode,
    request::RequestError,
};
use rondel_fulltext::Row;

/// Extracts the documents of a row that was read, which can take long.
pub(crate) type Extraction = Box<dyn Fn(&PartSpec) -> Row + Send + Sync>;

/// The replicas of a service, whatever its item type.
pub(crate) trait Replicas: Send + Sync {
    /// Asks owners that together have every acknowledged write. It waits for indexes that are being built or are
    /// behind, so the caller must set a deadline.
    fn ask<'a>(
        &'a self,
        question: &Question,
        options: &'a CoverageOptions,
    ) -> BoxFuture<'a, Result<Covered<Vec<u8>>, Error>>;

    /// Reads a row from a quorum.
    fn read<'a>(&'a self, part: &'a PartSpec, key: Bytes) -> BoxFuture<'a, Result<Extraction, Error>>;
}

struct Of<V: Searchable> {
    cluster: Cluster,
    coverage: CoverageHandle<V, Ask>,
}

/// Registers this node's responder for a service, and returns the service's replicas.
pub(crate) fn of<V: Searchable>(cluster: &Cluster, responder: LocalSearch) -> Box<dyn Replicas> {
    let coverage = cluster.service::<V>().coverage(responder);
    Box::new(Of { cluster: cluster.clone(), coverage })
}

impl<V: Searchable> Replicas for Of<V> {
    fn ask<'a>(
        &'a self,
        question: &Question,
        options: &'a CoverageOptions,
    ) -> BoxFuture<'a, Result<Covered<Vec<u8>>, Error>> {
        let question = serde_json::to_vec(question).map_err(|error| Error::Invalid(error.to_string()));
        Box::pin(async move {
            let ask = Ask { question: question? };
            loop {
                match self.coverage.ask(&ask, options).await {
                    // Core has retried for seconds before it gives up with this code, so the loop needs no pause.
                    Err(RequestError::Uncovered { failure, .. })
                        if failure.code == FailureCode::NotReady
                            && TRANSIENT.iter().any(|why| failure.detail == why.as_bytes()) => {}
                    outcome => return outcome.map_err(failed),
                }
            }
        })
    }

    fn read<'a>(&'a self, part: &'a PartSpec, key: Bytes) -> BoxFuture<'a, Result<Extraction, Error>> {
        Box::pin(async move {
            let n = part.selection.treatment(&key).map(|treatment| treatment.n_val);
            let item = V::read_row(&self.cluster, key.clone(), n).await.map_err(failed)?;
            let extraction: Extraction = Box::new(move |part| {
                let digest = item.as_ref().map_or(0, |item| V::digest(&key, item).0);
                source::row::<V>(part, key.clone(), item.as_ref(), digest)
            });
            Ok(extraction)
        })
    }
}

fn failed(error: RequestError) -> Error {
    match error {
        RequestError::Refused(why) => Error::Invalid(why),
        RequestError::Uncovered { partition, failure } if !failure.detail.is_empty() => {
            let why = String::from_utf8_lossy(&failure.detail);
            Error::Unavailable(format!("partition {partition} can't be searched now: {why}"))
        }
        other => Error::Unavailable(format!("the search would be incomplete: {other}")),
    }
}
