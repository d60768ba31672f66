//! Verifies that the data of stored objects can be read, and matches their ETags.

use crate::{
    Bucket, Error, ListRequest, Store, Version, VersionId, head::HeadKey, multipart::multipart_etag,
};
use futures_util::TryStreamExt as _;
use md5::{Digest as _, Md5};

/// A page ends after the key with which it reaches this many bytes.
const PAGE_BYTES: u64 = 256 << 20;

/// The result of checking some keys of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckPage {
    /// The number of versions that were read.
    pub versions: u64,
    /// Their total size.
    pub bytes: u64,
    /// The versions whose data is missing or wrong.
    pub defects: Vec<Defect>,
    /// The key after which the next page begins, if there is one.
    pub next: Option<String>,
}

/// A version whose data is missing or wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Defect {
    /// The key.
    pub key: String,
    /// The version's id.
    pub version: VersionId,
    /// What is wrong.
    pub problem: String,
}

impl Store {
    /// Reads all versions of the keys after `after`, up to 1,000 keys or about 256 MiB.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if replicas are down, so that the state of a version can't be determined.
    pub async fn check(&self, bucket: &Bucket, after: &str) -> Result<CheckPage, Error> {
        let request = ListRequest { after: after.to_owned(), limit: usize::MAX, ..ListRequest::default() };
        let keys = self.list_keys(bucket, &request).await?;
        let mut page = CheckPage { next: keys.next, ..CheckPage::default() };
        for key in keys.items {
            self.check_key(bucket, &key, &mut page).await?;
            if page.bytes >= PAGE_BYTES {
                page.next = Some(key);
                break;
            }
        }
        Ok(page)
    }

    #[rondel_core::proto::boxed]
    async fn check_key(&self, bucket: &Bucket, key: &str, page: &mut CheckPage) -> Result<(), Error> {
        let head_key = HeadKey::new(bucket.id, key)?;
        let head = self.read_head(&head_key).await?;
        let defect = |version, problem| Defect { key: key.to_owned(), version, problem };

        let mut below = None;
        loop {
            let found = self.versions_below(&head_key, &head, below).await?;
            // The oldest version of a lost page stands for all of them.
            let lost = found.next.zip(found.problem(key));
            page.defects.extend(lost.map(|(serial, problem)| defect(VersionId::Unique(serial), problem)));

            for version in &found.versions {
                let Some(object) = &version.object else { continue };
                let problem = match self.compute_etag(bucket, key, version, object.size).await {
                    Ok(etag) => (etag != object.etag)
                        .then(|| format!("its data has the ETag {etag}, not {}", object.etag)),
                    Err(Error::MissingData(problem)) => Some(problem),
                    Err(Error::Replaced) => continue,
                    Err(error) => return Err(error),
                };
                page.versions += 1;
                page.bytes += object.size;
                page.defects.extend(problem.map(|problem| defect(version.id(), problem)));
            }

            below = found.next;
            if below.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) async fn compute_etag(
        &self,
        bucket: &Bucket,
        key: &str,
        version: &Version,
        size: u64,
    ) -> Result<String, Error> {
        let parts = self.object_parts(bucket, key, version).await?;
        let sizes = if parts.is_empty() { vec![size] } else { parts.iter().map(|part| part.size).collect() };
        let mut data = self.read_unmetered(bucket, key, version, 0..size).await?;
        let mut md5s: Vec<[u8; 16]> = Vec::with_capacity(sizes.len());
        for mut rest in sizes {
            let mut md5 = Md5::new();
            // A buffer never spans two parts.
            while rest > 0
                && let Some(bytes) = data.try_next().await?
            {
                md5.update(&bytes);
                rest = rest.saturating_sub(bytes.len() as u64);
            }
            md5s.push(md5.finalize().into());
        }
        Ok(if parts.is_empty() { hex::encode(md5s.as_flattened()) } else { multipart_etag(&md5s) })
    }
}
