//! Range reads on the index of a register type.

use super::{Register, RegisterError, Registers, Versioned};
use crate::{
    request::{
        CandidatePage, IndexEntry, IndexPage, IndexRange, RequestError, ValuePage, query::range::with_values,
    },
    vnode::Index,
};
use rondel_proto::Msg;

impl<R: Register> Registers<R> {
    /// Returns a page of the terms and keys in a range, with the guarantees of [`Registers::query`].
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn range(&self, range: &IndexRange) -> Result<IndexPage, RequestError> {
        self.service.range(&self.with_own_n(range)).await
    }

    /// As [`Registers::range`], for terms that change with every write. See [`Registers::query_candidates`].
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn range_candidates(&self, range: &IndexRange) -> Result<CandidatePage, RequestError> {
        self.service.range_candidates(&self.with_own_n(range)).await
    }

    /// As [`Registers::range`], with a linearizable read of each key. A value that has lost its term in between is left
    /// out. A page ends after about 8 MiB.
    ///
    /// # Errors
    /// As [`Registers::query`] and [`Registers::get`].
    pub async fn range_values(&self, range: &IndexRange) -> Result<ValuePage<Versioned<R>>, RequestError> {
        let read = |entry: IndexEntry| async move {
            let Some(found) = self.get(&entry.key).await.map_err(RegisterError::into_request_error)? else {
                return Ok(None);
            };

            let value = Msg::new(&found.value);
            let mut index = Index::default();
            index.extend_with(|index| R::index(&entry.key, &value, index));
            let is_match = index.has(&range.query.field, &entry.term, self.service.shared.env.unix_ms());
            Ok(is_match.then_some((found, value.bytes().len())))
        };
        with_values(self.range(range).await?, read).await
    }

    /// Counts the entries in a range, whatever its limit. It reads all of them, and is no snapshot.
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn range_count(&self, range: &IndexRange) -> Result<u64, RequestError> {
        self.service.range_count(&self.with_own_n(range)).await
    }

    fn with_own_n(&self, range: &IndexRange) -> IndexRange {
        let mut range = range.clone();
        range.query.n = range.query.n.or(self.n);
        range
    }
}
