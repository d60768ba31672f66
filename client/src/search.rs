//! Full-text search: indexes, schemas and queries, with the messages of Riak Search.

use crate::{bucket::Bucket, client::Client, error::Error};
use bytes::Bytes;
use rondel_proto::riak::{Code, messages::*};

/// The value of the property `search_index` for a bucket that is not indexed.
const NO_INDEX: &str = "_dont_index_";

/// A handle to a search index.
///
/// ```no_run
/// # async fn run(client: rondel_client::Client) -> Result<(), rondel_client::Error> {
/// use rondel_client::SearchQuery;
///
/// let people = client.search_index("people");
/// people.create("_auto").await?;
/// people.attach(&client.bucket("users")).await?;
/// for document in people.search(&SearchQuery::new("name:ann").sort("born asc")).await?.documents {
///     println!("{:?} was born in {:?}", document.key(), document.get("born"));
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct SearchIndex {
    client: Client,
    name: Bytes,
}

/// The definition of a search index.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexDefinition {
    /// The index's name.
    pub name: String,
    /// The name of its schema.
    pub schema: String,
}

/// A query in Solr's syntax, with its options.
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct SearchQuery(RpbSearchQueryReq);

/// One page of the documents that match a query.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SearchResults {
    /// The page's documents: best first, or in the query's sort order.
    pub documents: Vec<Document>,
    /// The number of matches on all pages.
    pub found: u64,
    /// The highest score of any match.
    pub max_score: f32,
}

/// A matching document. Protocol Buffers carry every value as text.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Document {
    /// Names and values. The name of a multi-valued field is repeated for each value.
    pub fields: Vec<(String, String)>,
}

impl Client {
    /// Returns a handle to a search index, which need not exist yet.
    pub fn search_index(&self, name: impl Into<String>) -> SearchIndex {
        SearchIndex { client: self.clone(), name: name.into().into() }
    }

    /// Lists the search indexes.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn search_indexes(&self) -> Result<Vec<IndexDefinition>, Error> {
        let response: RpbYokozunaIndexGetResp = self.call(&RpbYokozunaIndexGetReq { name: None }).await?;
        let definition = |index: RpbYokozunaIndex| IndexDefinition {
            name: text(&index.name),
            schema: text(&index.schema.unwrap_or_default()),
        };
        Ok(response.index.into_iter().map(definition).collect())
    }

    /// Stores a search schema in Solr's XML format, or replaces the one with this name.
    ///
    /// # Errors
    /// [`Error`], which names any part of the schema that the server does not support.
    pub async fn put_search_schema(&self, name: &str, xml: impl Into<Bytes>) -> Result<(), Error> {
        let schema = RpbYokozunaSchema { name: bytes(name), content: Some(xml.into()) };
        self.tell(&RpbYokozunaSchemaPutReq { schema }, Code::RpbPutResp).await
    }

    /// Returns the XML of a search schema.
    ///
    /// # Errors
    /// [`Error`], also if there is no such schema.
    pub async fn search_schema(&self, name: &str) -> Result<Bytes, Error> {
        let response: RpbYokozunaSchemaGetResp =
            self.call(&RpbYokozunaSchemaGetReq { name: bytes(name) }).await?;
        Ok(response.schema.content.unwrap_or_default())
    }
}

impl SearchIndex {
    /// Creates the index. The schema `_auto` indexes every field by its JSON type, and `_yz_default` by the suffix of
    /// its name, as Riak does.
    ///
    /// # Errors
    /// [`Error`], also if there is no such schema.
    pub async fn create(&self, schema: &str) -> Result<(), Error> {
        let index = RpbYokozunaIndex { name: self.name.clone(), schema: Some(bytes(schema)), n_val: None };
        let request = RpbYokozunaIndexPutReq { index, timeout: Some(self.client.timeout_ms()) };
        self.client.tell(&request, Code::RpbPutResp).await
    }

    /// Deletes the index. No object is deleted.
    ///
    /// # Errors
    /// [`Error`], also if the index does not exist, or is attached to a bucket.
    pub async fn delete(&self) -> Result<(), Error> {
        self.client.tell(&RpbYokozunaIndexDeleteReq { name: self.name.clone() }, Code::RpbDelResp).await
    }

    /// Makes this the bucket's index, in place of any other. The servers index the bucket's existing objects in the
    /// background, and searches fail until they have finished. Repeat a search whose error is not
    /// [final](crate::ConnectionError::is_final).
    ///
    /// # Errors
    /// [`Error`], also if the index does not exist, or the bucket is consistent.
    pub async fn attach(&self, bucket: &Bucket) -> Result<(), Error> {
        bucket.set_search_index(self.name.clone()).await
    }

    /// Returns one page of the documents that match a query.
    ///
    /// # Errors
    /// [`Error`]. It is [final](crate::ConnectionError::is_final) for an invalid query, but not while the index is
    /// being built, or while some partition has no owner that can answer.
    pub async fn search(&self, query: &SearchQuery) -> Result<SearchResults, Error> {
        let request = RpbSearchQueryReq { index: self.name.clone(), ..query.0.clone() };
        let response: RpbSearchQueryResp = self.client.call(&request).await?;
        let field = |pair: RpbPair| (text(&pair.key), text(&pair.value.unwrap_or_default()));
        let document = |doc: RpbSearchDoc| Document { fields: doc.fields.into_iter().map(field).collect() };
        Ok(SearchResults {
            documents: response.docs.into_iter().map(document).collect(),
            found: response.num_found.unwrap_or(0).into(),
            max_score: response.max_score.unwrap_or(0.0),
        })
    }
}

impl Bucket {
    /// Stops indexing the bucket, even if its type has a search index.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn detach_search_index(&self) -> Result<(), Error> {
        self.set_search_index(NO_INDEX.into()).await
    }

    async fn set_search_index(&self, index: Bytes) -> Result<(), Error> {
        let props = RpbBucketProps { search_index: Some(index), ..RpbBucketProps::default() };
        let request = RpbSetBucketReq { bucket: self.name.clone(), props, r#type: self.kind.clone() };
        self.client.tell(&request, Code::RpbSetBucketResp).await
    }
}

impl SearchQuery {
    /// Returns a query for the ten best matches, with all their stored fields.
    pub fn new(query: &str) -> Self {
        Self(RpbSearchQueryReq { q: bytes(query), ..RpbSearchQueryReq::default() })
    }

    /// Sets the filter: a second query that documents must match, and that does not affect their scores.
    pub fn filter(self, query: &str) -> Self {
        Self(RpbSearchQueryReq { filter: Some(bytes(query)), ..self.0 })
    }

    /// Sets the sort order, such as `born desc, name asc`.
    pub fn sort(self, order: &str) -> Self {
        Self(RpbSearchQueryReq { sort: Some(bytes(order)), ..self.0 })
    }

    /// Limits documents to these fields. A name may be a glob. The key is the field `_yz_rk`, and the score is `score`.
    pub fn fields(self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self(RpbSearchQueryReq { fl: names.into_iter().map(|name| bytes(name.as_ref())).collect(), ..self.0 })
    }

    /// Skips `start` matches, and returns up to `rows`. Their sum is at most 10,000.
    pub fn page(self, start: u32, rows: u32) -> Self {
        Self(RpbSearchQueryReq { start: Some(start), rows: Some(rows), ..self.0 })
    }

    /// Sets the field for terms that name none.
    pub fn default_field(self, name: &str) -> Self {
        Self(RpbSearchQueryReq { df: Some(bytes(name)), ..self.0 })
    }

    /// Joins terms that have no operator between them with `AND`, instead of `OR`.
    pub fn all_terms(self) -> Self {
        Self(RpbSearchQueryReq { op: Some("and".into()), ..self.0 })
    }
}

impl Document {
    /// Returns the first value of a field.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Returns all values of a field.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Returns the object's key, unless the query's fields leave it out.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.get("_yz_rk")
    }

    /// Returns the object's bucket, unless the query's fields leave it out.
    #[must_use]
    pub fn bucket(&self) -> Option<&str> {
        self.get("_yz_rb")
    }

    /// Returns the document's BM25 score, unless the query's fields leave it out.
    #[must_use]
    pub fn score(&self) -> Option<f32> {
        self.get("score")?.parse().ok()
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
