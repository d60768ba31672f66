//! The inputs of a job as pages of keys, and those keys as the inputs of a pipe.

use crate::{
    JobError,
    job::Inputs,
    json::{Key, Values, quoted, shown},
    key_filter::KeyFilter,
    map::KeyContext,
    phases::Execution,
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use rondel_access::Permission::{self, Get, Index, ListKeys, MapReduce, SearchQuery};
use rondel_core::{
    pipe::{Input, PAGE_INPUTS_MAX},
    proto::Wire as _,
};
use rondel_kv::{BUCKET_INDEX, Bucket, GetOptions, Props, QueryOptions, Terms, read_in_waves};
use rondel_search::QueryText;
use std::sync::Arc;

/// The number of keys that one page of a listing asks for.
const LISTED_AT_ONCE: usize = 8 * PAGE_INPUTS_MAX;
/// The most consistent objects that are read concurrently, and sent in one page.
const READ_AT_ONCE: usize = 32;

type Pages<T> = BoxStream<'static, Result<Vec<T>, JobError>>;

/// A query whose matches are a job's inputs.
struct Listing {
    execution: Arc<Execution>,
    bucket: Bucket,
    index: Bytes,
    terms: Terms,
    filter: Arc<KeyFilter>,
    permission: Permission,
    continuation: Option<Bytes>,
}

impl Execution {
    /// Returns the keys of the job's inputs.
    pub(crate) fn keys(self: &Arc<Self>, inputs: Inputs) -> Pages<Key> {
        let (bucket, index, terms, filter, permission) = match inputs {
            Inputs::Keys(_, pages) => {
                let execution = self.clone();
                return stream::iter(pages).then(move |page| execution.clone().named_keys(page)).boxed();
            }
            Inputs::Bucket(bucket, filter) => {
                (bucket, BUCKET_INDEX.into(), Terms::Is(Bytes::new()), filter, ListKeys)
            }
            Inputs::Index { bucket, index, terms } => (bucket, index, terms, KeyFilter::default(), Index),
            Inputs::Search(index, text) => {
                return self.search(index, text).unwrap_or_else(|error| stream::iter([Err(error)]).boxed());
            }
        };
        let listing = Listing {
            execution: self.clone(),
            bucket,
            index,
            terms,
            filter: Arc::new(filter),
            permission,
            continuation: None,
        };
        let pages = stream::try_unfold(Some(listing), async |listing| match listing {
            Some(listing) => listing.next_page().await.map(Some),
            None => Ok(None),
        });
        pages.boxed()
    }

    /// Parses and checks a page of the keys that the job names itself.
    async fn named_keys(self: Arc<Self>, page: Values) -> Result<Vec<Key>, JobError> {
        let keys = self.compute(move || page.keys()).await?.map_err(JobError::Invalid)?;
        for run in keys.chunk_by(|one, next| one.bucket == next.bucket) {
            self.open(&run[0].bucket, &[MapReduce])?;
        }
        Ok(keys)
    }

    /// Returns the keys of all matches of a search.
    fn search(self: &Arc<Self>, index: Bucket, text: QueryText) -> Result<Pages<Key>, JobError> {
        const NEEDS: [Permission; 2] = [MapReduce, SearchQuery];
        self.permissions.require(&NEEDS, &index)?;
        let search =
            self.node.search.as_ref().ok_or_else(|| JobError::Invalid("this node has no search".into()))?;
        let pages = search.keys_as(
            &self.requester.client(),
            String::from_utf8_lossy(index.name()).into_owned(),
            text,
        );
        let execution = self.clone();
        let checked = move |page: Result<Vec<(Bucket, Bytes)>, rondel_search::Error>| {
            let page = page?;
            execution.permissions.require(&NEEDS, &index)?;
            let mut runs = page.chunk_by(|one, next| one.0 == next.0);
            runs.try_for_each(|run| execution.permissions.require(&[MapReduce], &run[0].0))?;
            Ok(page
                .into_iter()
                .map(|(bucket, key)| Key { bucket, key, data: None, is_listed: true })
                .collect())
        };
        Ok(pages.map(checked).boxed())
    }

    /// Checks that the job may use a bucket, and returns its properties.
    pub(crate) fn open(&self, bucket: &Bucket, needs: &[Permission]) -> Result<(Arc<Props>, u8), JobError> {
        self.permissions.require(needs, bucket)?;
        let (props, least_n_val) = self.node.client.buckets().props_to_read(bucket)?;
        if let Some(datatype) = props.datatype {
            let name = quoted(shown(bucket.kind(), bucket.name()));
            return Err(JobError::Invalid(format!(
                "the bucket {name} holds {datatype}s, but a job reads only objects"
            )));
        }
        Ok((props, least_n_val))
    }

    /// Turns keys into the inputs of a map phase.
    pub(crate) fn pipe_inputs(self: &Arc<Self>, keys: Vec<Key>) -> Result<Pages<Input>, JobError> {
        let mut planned = Vec::with_capacity(keys.len());
        for run in keys.chunk_by(|one, next| one.bucket == next.bucket) {
            let (props, n) = self.open(&run[0].bucket, &[MapReduce, Get])?;
            planned.extend(run.iter().map(|_| (props.keeps_siblings(), props.is_consistent(), n)));
        }
        let has_consistent = planned.iter().any(|(_, is_consistent, _)| *is_consistent);
        let page_size = keys.len().max(1);
        let client = self.node.client.clone();
        let inputs = keys.into_iter().zip(planned).map(move |(key, (keeps_siblings, is_consistent, n))| {
            let row = client.buckets().row(&key.bucket, &key.key);
            let client = is_consistent.then(|| client.clone());
            async move {
                let Key { bucket, key, data, is_listed } = key;
                let included = match client {
                    Some(client) => {
                        Some(Box::pin(client.get(&bucket, &key, GetOptions::default())).await?.into())
                    }
                    None => None,
                };
                let mut input = Input::new(row?);
                (input.data, input.n) =
                    (KeyContext { keeps_siblings, is_listed, data, included }.encode(), Some(n));
                Ok::<_, JobError>(input)
            }
        });
        if has_consistent {
            let bytes_of = |input: &Result<Input, _>| input.as_ref().map_or(0, |input| input.data.len());
            let waves = read_in_waves(stream::iter(inputs), READ_AT_ONCE, bytes_of);
            return Ok(waves.map(|wave| wave.into_iter().collect()).boxed());
        }
        Ok(stream::iter(inputs).then(|input| input).try_chunks(page_size).map_err(|failed| failed.1).boxed())
    }
}

impl Listing {
    async fn next_page(mut self) -> Result<(Vec<Key>, Option<Self>), JobError> {
        let Self { execution, bucket, .. } = &self;
        execution.open(bucket, &[MapReduce, self.permission])?;
        let continuation = self.continuation.clone();
        let options = QueryOptions { limit: Some(LISTED_AT_ONCE), continuation, ..QueryOptions::default() };
        let page = execution.node.client.query(bucket, &self.index, &self.terms, options).await?;

        let filter = self.filter.clone();
        let bucket = bucket.clone();
        let filtered = execution.compute(move || {
            let matches = page.matches.iter().filter(|found| filter.matches(&found.key));
            matches
                .map(|found| Key {
                    bucket: bucket.clone(),
                    key: found.key.clone(),
                    data: None,
                    is_listed: true,
                })
                .collect()
        });
        let keys = filtered.await?;

        self.continuation = page.continuation;
        Ok((keys, self.continuation.is_some().then_some(self)))
    }
}
