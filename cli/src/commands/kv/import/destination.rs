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
    /// The bucket of records that name none. One that names another goes there with a warning, or is refused with --replace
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
    pub(super) bucket_type: Option<String>,
}

impl Destination {
    /// Returns the bucket for a record that passed [`Self::check`], or `None` if nothing names one.
    pub(super) fn bucket(&self, item: &Item) -> Option<Bytes> {
        let flag = |name: &Option<String>| name.clone().map(Bytes::from);
        let default = || flag(&self.bucket).or_else(|| flag(&self.default_bucket));
        flag(&self.into).or_else(|| item.bucket.clone()).or_else(default)
    }

    /// Returns the bucket type of all records, or `None` for the default type.
    pub(super) fn bucket_type(&self) -> Option<Bytes> {
        self.bucket_type.clone().map(Bytes::from)
    }

    /// Returns a message and advice if the record names another bucket than `--bucket`.
    pub(super) fn conflict(&self, line: u64, item: &Item) -> Option<(String, String)> {
        let flag = self.bucket.as_ref()?;
        let named = item.bucket.as_ref().filter(|named| *named != flag)?;

        let word = shell_word(flag);
        let message = format!("line {line} names the bucket `{}`, but --bucket is `{flag}`", visible(named));
        let advice = format!(
            "give --into {word} in place of --bucket to import every record there, or --default-bucket {word} \
             to import records into the buckets that they name"
        );
        Some((message, advice))
    }

    /// Fails with [`Kind::Usage`] if the record names a type while `--type` is absent, or if the import `overwrites` values
    /// and the record names another bucket than `--bucket`.
    pub(super) fn check(&self, row: &Row, overwrites: bool) -> anyhow::Result<()> {
        let Ok(item) = &row.item else { return Ok(()) };
        let line = row.line;

        if overwrites && let Some((message, advice)) = self.conflict(line, item) {
            return Err(failure_of(Kind::Usage, message, advice));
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
