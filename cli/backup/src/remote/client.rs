//! The S3 operations on the objects under one prefix. Names are relative to that prefix, and every call blocks.

use super::{
    S3Config, parse_url,
    transport::{Reply, Transport},
};
use rusty_s3::{
    Bucket, Credentials, S3Action as _, UrlStyle,
    actions::{CreateMultipartUpload, ListObjectsV2},
};
use std::{fmt, io, ops::Range};

/// A larger file is uploaded in parts of this size, so that a retry repeats only one part.
const PART_BYTES: usize = 8 << 20;
const AMAZON_XMLNS: &str = r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;

/// A prefix in a bucket, and the connections to its server.
pub(crate) struct Client {
    transport: Transport,
    bucket: Bucket,
    credentials: Credentials,
    prefix: String,
}

/// What a conditional put requires of the existing object.
#[derive(Clone, Copy)]
pub(crate) enum Condition<'a> {
    Absent,
    /// It has this ETag.
    Unchanged(&'a str),
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "s3://{}/{}", self.bucket.name(), self.prefix)
    }
}

impl Client {
    /// Validates the URL and the configuration, and sends nothing.
    pub(crate) fn new(url: &str, config: &S3Config) -> io::Result<Self> {
        let invalid = |cause: &str| io::Error::new(io::ErrorKind::InvalidInput, cause);
        let (name, prefix) = parse_url(url).map_err(invalid)?;
        let bucket = config.endpoint.parse().ok().and_then(|endpoint| {
            Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), config.region.clone()).ok()
        });
        let bucket = bucket.ok_or_else(|| invalid("the endpoint is not an http:// or https:// URL"))?;
        let (id, secret) = (&config.access_key_id, &config.secret_access_key);
        let credentials = match &config.session_token {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };
        let transport = Transport::new(config, bucket.base_url().as_str())?;
        Ok(Self { transport, bucket, credentials, prefix })
    }

    /// Returns the names and sizes of the objects directly in `folder`, which is empty or ends with a slash. Subfolders are
    /// listed with a final slash.
    pub(crate) fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let (prefix, mut entries, mut token) = (self.key(folder), Vec::new(), None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(prefix.clone());
            action.with_delimiter("/");
            if let Some(token) = token.clone() {
                action.with_continuation_token(token);
            }
            let reply = self.transport.require_success(self.transport.send(&action, None, &[])?)?;
            let page = ListObjectsV2::parse_response(&in_amazon_namespace(&reply.body, "ListBucketResult"));
            let page = page.map_err(|_| not_s3("listing"))?;
            let objects = page.contents.into_iter().map(|object| (object.key, object.size.unwrap_or(0)));
            for (key, size) in
                objects.chain(page.common_prefixes.into_iter().map(|folder| (folder.prefix, 0)))
            {
                // An empty name is the marker that consoles create for a folder.
                let name = key.strip_prefix(&prefix).filter(|name| !name.is_empty());
                entries.extend(name.map(|name| (name.to_owned(), size)));
            }
            match page.next_continuation_token {
                None => return Ok(entries),
                next if next == token => return Err(not_s3("listing")),
                next => token = next,
            }
        }
    }

    /// Returns a small object, or `None` if it does not exist.
    pub(crate) fn get(&self, name: &str) -> io::Result<Option<Reply>> {
        let key = self.key(name);
        match self.transport.send(&self.bucket.get_object(Some(&self.credentials), &key), None, &[])? {
            reply if reply.status == 404 => Ok(None),
            reply => self.transport.require_success(reply).map(Some),
        }
    }

    /// Returns the bytes of an object within a range that is not empty. There are fewer at the object's end.
    pub(super) fn get_range(&self, name: &str, Range { start, end }: Range<u64>) -> io::Result<Vec<u8>> {
        let (key, range) = (self.key(name), format!("bytes={start}-{}", end - 1));
        let action = self.bucket.get_object(Some(&self.credentials), &key);
        match self.transport.send(&action, Some(("range", &range)), &[])? {
            reply if reply.status == 416 => Ok(Vec::new()),
            reply if reply.status == 200 && start > 0 => Err(not_s3("range")),
            reply => Ok(self.transport.require_success(reply)?.body),
        }
    }

    /// Writes an object. If a multipart upload fails, it is aborted.
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let (key, credentials) = (self.key(name), Some(&self.credentials));
        if bytes.len() <= PART_BYTES {
            let reply = self.transport.send(&self.bucket.put_object(credentials, &key), None, bytes)?;
            return self.transport.require_success(reply).map(drop);
        }
        let reply =
            self.transport.send(&self.bucket.create_multipart_upload(credentials, &key), None, &[])?;
        let body = self.transport.require_success(reply)?.body;
        let created = CreateMultipartUpload::parse_response(&in_amazon_namespace(
            &body,
            "InitiateMultipartUploadResult",
        ));
        let created = created.map_err(|_| not_s3("upload"))?;
        self.upload_parts(&key, created.upload_id(), bytes).inspect_err(|_| {
            let abort = self.bucket.abort_multipart_upload(credentials, &key, created.upload_id());
            // The error of the upload is the one to report.
            let _ = self.transport.send(&abort, None, &[]);
        })
    }

    /// Writes a small object if the condition holds, and returns what the object then is. The caller compares that with
    /// `bytes`: a retry can fail the condition after its first attempt has succeeded, and some servers ignore conditions.
    pub(crate) fn put_if(
        &self,
        name: &str,
        bytes: &[u8],
        condition: Condition<'_>,
    ) -> io::Result<Option<Reply>> {
        let key = self.key(name);
        let action = self.bucket.put_object(Some(&self.credentials), &key);
        let header = match condition {
            Condition::Absent => ("if-none-match", "*"),
            Condition::Unchanged(etag) => ("if-match", etag),
        };
        let mut reply = self.transport.send(&action, Some(header), bytes)?;
        if reply.status == 501 {
            reply = self.transport.send(&action, None, bytes)?;
        }
        if reply.status != 412 && reply.error_field("Code").as_deref() != Some("NoSuchKey") {
            self.transport.require_success(reply)?;
        }
        self.get(name)
    }

    /// Deletes an object, or one of its versions.
    pub(crate) fn delete(&self, name: &str, version: Option<&str>) -> io::Result<()> {
        let key = self.key(name);
        let mut action = self.bucket.delete_object(Some(&self.credentials), &key);
        if let Some(version) = version {
            action.query_mut().insert("versionId", version);
        }
        match self.transport.send(&action, None, &[])? {
            reply if reply.status == 404 => Ok(()),
            reply => self.transport.require_success(reply).map(drop),
        }
    }

    fn upload_parts(&self, key: &str, upload: &str, bytes: &[u8]) -> io::Result<()> {
        let (credentials, mut etags) = (Some(&self.credentials), Vec::new());
        for (number, part) in (1..=u16::MAX).zip(bytes.chunks(PART_BYTES)) {
            let reply = self.transport.send(
                &self.bucket.upload_part(credentials, key, number, upload),
                None,
                part,
            )?;
            let reply = self.transport.require_success(reply)?;
            etags.push(reply.header("etag").ok_or_else(|| not_s3("part"))?.to_owned());
        }
        let action =
            self.bucket.complete_multipart_upload(credentials, key, upload, etags.iter().map(String::as_str));
        let body = action.clone().body().map_err(io::Error::other)?;
        let reply = self.transport.send(&action, None, body.as_bytes())?;
        // A retry finds no upload if the response to its first attempt was lost.
        if reply.status == 404 {
            let head = self.transport.send(&self.bucket.head_object(credentials, key), None, &[])?;
            if head.is_success() && head.header("content-length") == Some(&bytes.len().to_string()) {
                return Ok(());
            }
        }
        self.transport.require_success(reply).map(drop)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Moves a response with the element `root` into the only namespace that `rusty_s3` reads. Other servers than Amazon's
/// may use their own, or none.
fn in_amazon_namespace(body: &[u8], root: &str) -> String {
    let xml = String::from_utf8_lossy(body);
    let start = format!("<{root}");
    let attributes = xml.split_once(&start).and_then(|(_, rest)| rest.split('>').next()).unwrap_or_default();

    match attributes
        .trim_end_matches('/')
        .split_whitespace()
        .find(|attribute| attribute.starts_with("xmlns="))
    {
        // Child elements may repeat the declaration.
        Some(declaration) => xml.replace(declaration, AMAZON_XMLNS),
        None => xml.replacen(&start, &format!("{start} {AMAZON_XMLNS}"), 1),
    }
}

fn not_s3(what: &str) -> io::Error {
    io::Error::other(format!("the server's response is not an S3 {what}: check the endpoint"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_read_in_any_namespace_and_other_documents_are_not() {
        let parse = |xml: &str| {
            ListObjectsV2::parse_response(&in_amazon_namespace(xml.as_bytes(), "ListBucketResult"))
        };
        for xmlns in [AMAZON_XMLNS, "xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
            let xml = format!(
                "<ListBucketResult {xmlns}><Contents {xmlns}><Key>k</Key></Contents></ListBucketResult>"
            );
            assert_eq!(parse(&xml).unwrap().contents[0].key, "k", "{xmlns}");
        }
        assert!(parse("<html></html>").is_err());
    }
}
