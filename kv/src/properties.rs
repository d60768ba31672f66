//! Bucket and bucket type properties on the key-value client, which delegates to [`Buckets`].
//!
//! Before a change turns siblings on, the client [drops](Client::drop_losers) the values that have lost without them.

use crate::{client::Client, error::GetError};
use rondel_buckets::{
    Bucket, BucketType, Buckets, NameError, Props, PropsChange, PropsError, ShortOfCopies, SurplusCopies,
    type_prefix,
};

impl Client {
    /// Returns the cluster's bucket types and properties, for other services that store keys in buckets.
    #[must_use]
    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    /// As [`Buckets::props`].
    ///
    /// # Errors
    /// [`NameError::UnknownType`].
    pub fn bucket_props(&self, bucket: &Bucket) -> Result<Props, NameError> {
        self.buckets.props(bucket).map(|props| Props::clone(&props))
    }

    /// As [`Buckets::least_n_val`].
    ///
    /// # Errors
    /// [`NameError::UnknownType`].
    pub fn least_n_val(&self, bucket: &Bucket) -> Result<u8, NameError> {
        self.buckets.least_n_val(bucket)
    }

    /// Returns the lowest replication factor with which a key in any bucket of the type may have been written.
    ///
    /// # Errors
    /// [`NameError::UnknownType`].
    pub fn least_n_val_of_type(&self, kind: &[u8]) -> Result<u8, NameError> {
        self.buckets.loosest_of_type(kind).map(|(least, _)| least)
    }

    /// As [`Buckets::type_props`].
    ///
    /// # Errors
    /// [`NameError::UnknownType`].
    pub fn props(&self, kind: &[u8]) -> Result<Props, NameError> {
        self.buckets.type_props(kind).map(|props| Props::clone(&props))
    }

    /// As [`Buckets::types`].
    #[must_use]
    pub fn types(&self) -> Vec<BucketType> {
        self.buckets.types()
    }

    /// As [`Buckets::create_type`].
    ///
    /// # Errors
    /// [`PropsError`]. Nothing has changed, unless the error says that the outcome is unknown.
    pub async fn create_type(&self, kind: &[u8], change: &PropsChange) -> Result<(), PropsError> {
        self.buckets.create_type(kind, change).await
    }

    /// As [`Buckets::activate_type`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn activate_type(&self, kind: &[u8]) -> Result<(), PropsError> {
        self.buckets.activate_type(kind).await
    }

    /// As [`Buckets::set_type_props`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn set_type_props(&self, kind: &[u8], change: &PropsChange) -> Result<(), PropsError> {
        if self.buckets.type_props(kind).is_ok_and(|props| may_turn_siblings_on(&props, change)) {
            self.drop_losers_before_change(kind, type_prefix(kind)).await?;
        }
        self.buckets.set_type_props(kind, change).await
    }

    /// As [`Buckets::reset_type_props`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn reset_type_props(&self, kind: &[u8]) -> Result<(), PropsError> {
        if self.buckets.type_props(kind).is_ok_and(|props| hides_siblings(&props)) {
            self.drop_losers_before_change(kind, type_prefix(kind)).await?;
        }
        self.buckets.reset_type_props(kind).await
    }

    /// As [`Buckets::set_bucket_props`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn set_bucket_props(&self, bucket: &Bucket, change: &PropsChange) -> Result<(), PropsError> {
        if self.buckets.props(bucket).is_ok_and(|props| may_turn_siblings_on(&props, change)) {
            self.drop_losers_before_change(bucket.kind(), bucket.prefix()).await?;
        }
        self.buckets.set_bucket_props(bucket, change).await
    }

    /// As [`Buckets::reset_bucket_props`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn reset_bucket_props(&self, bucket: &Bucket) -> Result<(), PropsError> {
        let type_keeps_siblings =
            self.buckets.type_props(bucket.kind()).is_ok_and(|props| props.keeps_siblings());
        if type_keeps_siblings && self.buckets.props(bucket).is_ok_and(|props| hides_siblings(&props)) {
            self.drop_losers_before_change(bucket.kind(), bucket.prefix()).await?;
        }
        self.buckets.reset_bucket_props(bucket).await
    }

    /// As [`Buckets::short_of_copies`].
    #[must_use]
    pub fn short_of_copies(&self) -> Vec<ShortOfCopies> {
        self.buckets.short_of_copies()
    }

    /// As [`Buckets::note_copies`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn note_copies(&self, short: &ShortOfCopies) -> Result<(), PropsError> {
        self.buckets.note_copies(short).await
    }

    /// As [`Buckets::surplus_copies`].
    #[must_use]
    pub fn surplus_copies(&self) -> Vec<SurplusCopies> {
        self.buckets.surplus_copies()
    }

    /// Removes an object's replicas beyond its bucket's `n_val`, once the others are durable. Returns false if the call
    /// must be retried. Every node must already know that `n_val`, and have finished the requests that it started
    /// earlier.
    ///
    /// # Errors
    /// [`GetError`]; nothing was changed.
    pub async fn remove_surplus(&self, bucket: &Bucket, key: &[u8]) -> Result<bool, GetError> {
        let located = self.buckets.locate(bucket, key)?;
        Ok(self.service.reduce_replicas(located.row, located.props.stored_n_val()).await?)
    }

    /// As [`Buckets::note_no_surplus`].
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn note_no_surplus(&self, surplus: &SurplusCopies) -> Result<(), PropsError> {
        self.buckets.note_no_surplus(surplus).await
    }
}

/// Whether objects with these properties may store older siblings that no reader sees.
fn hides_siblings(props: &Props) -> bool {
    !props.keeps_siblings() && !props.is_consistent()
}

fn may_turn_siblings_on(props: &Props, change: &PropsChange) -> bool {
    let change = change.to_json();
    let allows_siblings = !props.allow_mult && change["allow_mult"] == true;
    let ends_last_write_wins = props.last_write_wins && change["last_write_wins"] == false;
    hides_siblings(props) && (allows_siblings || ends_last_write_wins)
}
