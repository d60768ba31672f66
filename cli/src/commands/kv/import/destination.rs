//! Decides into which bucket a record goes, and refuses a record that contradicts the flags.

use crate::{
    failure::{Kind, failure_of},
    output::{shell_word, visible},
};
use bytes::Bytes;
use clap::{Args, builder::NonEmptyStringValueParser};
use rondel_import::{Item, Row};

/// Flags that say where records go.
#[derive(Args, Debug, Clone)]
pub(super) struct Destination {
    /// The bucket; a file whose records name another one is refused [default: the bucket that each record names]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    bucket: Option<String>,
    /// Import every record into this bucket, ignoring the bucket that it names
    #[arg(long, value_name = "BUCKET", conflicts_with = "bucket", value_parser = NonEmptyStringValueParser::new())]
    into: Option<String>,
    /// The bucket of records that name none; the others go to the bucket that they name
    #[arg(long, value_name = "BUCKET", conflicts_with_all = ["bucket", "into"], value_parser = NonEmptyStringValueParser::new())]
    default_bucket: Option<String>,
    /// The bucket type of all records; without it, a file that names a type other than `default` is refused
    #[arg(long = "type", value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
    bucket_type: Option<String>,
}

impl Destination {
    /// Returns the bucket for a record that passed [`Self::check`], or `None` if nothing names one.
    pub(super) fn bucket(&self, item: &Item) -> Option<Bytes> {
        let flag = |name: &Option<String>| name.clone().map(Bytes::from);
        let forced = flag(&self.into).or_else(|| flag(&self.bucket));
        forced.or_else(|| item.bucket.clone()).or_else(|| flag(&self.default_bucket))
    }

    /// Returns the bucket type of all records, or `None` for the default type.
    pub(super) fn bucket_type(&self) -> Option<Bytes> {
        self.bucket_type.clone().map(Bytes::from)
    }

    /// Fails with [`Kind::Usage`] if the record names another bucket than `--bucket`, or a type while `--type` is absent.
    pub(super) fn check(&self, row: &Row) -> anyhow::Result<()> {
        let (line, Ok(item)) = (row.line, &row.item) else { return Ok(()) };
        if let (Some(named), Some(flag)) = (&item.bucket, &self.bucket)
            && named != flag
        {
            let (named, word) = (visible(named), shell_word(flag));
            return Err(failure_of(
                Kind::Usage,
                format!("line {line} names the bucket `{named}`, but --bucket is `{flag}`"),
                format!(
                    "give --into {word} in place of --bucket to import every record there, or --default-bucket {word} \
                     to import records into the buckets that they name"
                ),
            ));
        }
        match item.bucket_type.as_deref().filter(|named| self.bucket_type.is_none() && *named != b"default") {
            None => Ok(()),
            Some(named) => Err(failure_of(
                Kind::Usage,
                format!("line {line} names the bucket type `{}`, and --type is not given", visible(named)),
                format!(
                    "give --type {} to import the records into their own type, or --type default for the default type",
                    shell_word(&visible(named))
                ),
            )),
        }
    }
}
