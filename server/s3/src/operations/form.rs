//! The fields of a browser's form, as far as s3s does not handle them: `acl`, `tagging` and `${filename}`.
//!
//! The fields before the file are parsed here, and passed on in a canonical encoding. So s3s, which checks them against
//! the signed policy, can't see other values than the operation does.

mod file_end;

use self::file_end::close_after_file;
use super::{dto, is_encryption_header, tags};
use crate::xml::{self, schema};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{
    Method, Request,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body_util::StreamBody;
use hyper::body::Frame;
use percent_encoding::percent_decode_str;
use rondel_s3::Attributes;
use s3s::{
    Body, S3Result,
    dto::Tagging,
    post_policy::{PostPolicy, PostPolicyCondition},
    s3_error,
};
use std::collections::BTreeMap;

/// The limit for all that precedes the file's data. S3 allows 20 KB.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The size of the frames that are passed on. s3s refuses one of 64 KiB while it looks for a boundary.
const FRAME_BYTES: usize = 16 << 10;
/// The limit for a boundary [RFC 2046 §5.1.1].
const BOUNDARY_BYTES_MAX: usize = 70;
/// The limit for the name of a file, as in common file systems.
const FILENAME_CHARS_MAX: usize = 255;
/// Stands for the name of the file, in any field.
const FILENAME_VARIABLE: &str = "${filename}";
/// Bounds the growth of a form by [`FILENAME_VARIABLE`].
const FILENAME_USES_MAX: usize = 16;
/// The `x-amz-` fields that a form may have, besides user metadata and those for encryption.
const SUPPORTED: [&str; 19] = [
    "acl",
    "algorithm",
    "checksum-algorithm",
    "checksum-crc32",
    "checksum-crc32c",
    "checksum-crc64nvme",
    "checksum-sha1",
    "checksum-sha256",
    "credential",
    "date",
    "expected-bucket-owner",
    "object-lock-legal-hold",
    "object-lock-mode",
    "object-lock-retain-until-date",
    "request-payer",
    "sdk-checksum-algorithm",
    "signature",
    "storage-class",
    "tagging",
];

/// The fields before the file, with lower-case names. It is an extension of the request.
#[derive(Debug, Clone)]
pub(super) struct Form(Vec<(String, String)>);

/// Parses the fields of a form, and adds them to the request. Other requests pass unchanged.
pub(crate) async fn prepare_form(request: Request<Body>) -> S3Result<Request<Body>> {
    let kind = request.headers().get(CONTENT_TYPE).map_or(&[][..], |kind| kind.as_bytes());
    let is_form = kind.get(..19).is_some_and(|start| start.eq_ignore_ascii_case(b"multipart/form-data"));
    if request.method() != Method::POST || !is_form {
        return Ok(request);
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"'()+_,-./:=?*".contains(&byte);
    let boundary = str::from_utf8(kind).ok().and_then(|kind| parameter(kind, "boundary"));
    let boundary = boundary
        .filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed));
    let boundary =
        boundary.ok_or_else(|| s3_error!(MalformedPOSTRequest, "the form has no valid boundary"))?.to_owned();

    let (mut parts, body) = request.into_parts();
    let (mut body, mut start) = (body.fuse(), Vec::new());
    while start.len() < HEAD_BYTES_MAX
        && let Some(bytes) = body.next().await
    {
        start.extend_from_slice(
            &bytes.map_err(|error| s3_error!(IncompleteBody, "the form could not be read: {error}"))?,
        );
    }
    let (form, file_at) =
        Form::parse(&start[..start.len().min(HEAD_BYTES_MAX)], &boundary).ok_or_else(|| {
            s3_error!(
                MalformedPOSTRequest,
                "the form is malformed, or has no field named file in its first {HEAD_BYTES_MAX} bytes"
            )
        })?;
    form.check_supported()?;
    form.check(parts.uri.path().trim_matches('/'))?;
    let head = Bytes::from(form.encode(&boundary));
    let file_start: Vec<_> =
        start[file_at..].chunks(FRAME_BYTES).map(|frame| Ok(Bytes::copy_from_slice(frame))).collect();
    let kind = format!("multipart/form-data; boundary=\"{boundary}\"").try_into();
    parts.headers.insert(CONTENT_TYPE, kind.map_err(s3s::S3Error::internal_error)?);
    // s3s would derive the size of the file from the length, which the rewritten form no longer has.
    parts.headers.remove(CONTENT_LENGTH);
    parts.extensions.insert(form);

    let rest = stream::iter(file_start).chain(body);
    let frames = stream::iter([Ok(head)]).chain(close_after_file(rest, &boundary)).map_ok(Frame::data);
    Ok(Request::from_parts(parts, Body::http_body_unsync(StreamBody::new(frames))))
}

/// Returns the field of a prepared form that begins with the id of an access key.
pub(crate) fn form_credential(request: &Request<Body>) -> Option<&str> {
    let form = request.extensions().get::<Form>()?;
    form.field("x-amz-credential").or(form.field("awsaccesskeyid"))
}

impl Form {
    /// Sets the tags, which a form names otherwise than a put does.
    pub(super) fn apply(&self, attributes: &mut Attributes) -> S3Result<()> {
        if let Some(xml) = self.field("tagging").filter(|xml| !xml.is_empty()) {
            let Tagging { tag_set } = dto::from_xml(&xml::canonicalize(xml.as_bytes(), &schema::TAGGING)?)?;
            attributes.tags = tags::from_set(&tag_set, tags::OBJECT_TAGS_MAX)?;
        }
        Ok(())
    }

    /// Returns a field. Of several with one name, the last counts, as in s3s.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// Returns each [field](Self::field) once.
    pub(super) fn fields(&self) -> BTreeMap<&str, &str> {
        let mut fields = BTreeMap::new();
        fields.extend(self.0.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        fields
    }

    /// Returns the URL that the browser is sent to after the upload.
    pub(super) fn redirect(&self) -> Option<&str> {
        self.field("success_action_redirect").or(self.field("redirect"))
    }

    /// Returns the fields, and the offset of the file's data.
    fn parse(bytes: &[u8], boundary: &str) -> Option<(Self, usize)> {
        let (marker, delimiter) = (format!("--{boundary}"), format!("\r\n--{boundary}\r\n"));
        let (_, mut rest) = split_once(bytes, &delimiter.as_bytes()[2..])?;
        let mut fields = Vec::new();
        loop {
            let (headers, content) = split_once(rest, b"\r\n\r\n")?;
            let mut headers = str::from_utf8(headers).ok()?.lines().filter_map(|line| line.split_once(':'));
            if headers.clone().any(|(name, value)| is_transfer_encoded(name, value)) {
                return None;
            }
            let (_, disposition) =
                headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))?;
            let is_name = |name: &&str| {
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"')
            };
            let name = parameter(disposition, "name").filter(is_name)?.to_ascii_lowercase();
            if name == "file" {
                let form = Self(fields).with_filename(&filename(disposition)?)?;
                let is_unambiguous = form.0.iter().all(|(_, value)| !value.contains(&marker));
                return is_unambiguous.then_some((form, bytes.len() - content.len()));
            }
            let (value, next) = split_once(content, delimiter.as_bytes())?;
            fields.push((name, str::from_utf8(value).ok()?.to_owned()));
            rest = next;
        }
    }

    fn with_filename(mut self, filename: &str) -> Option<Self> {
        let uses = self.0.iter().flat_map(|(_, value)| value.matches(FILENAME_VARIABLE));
        if uses.count() > FILENAME_USES_MAX {
            return None;
        }

        for (_, value) in &mut self.0 {
            *value = value.replace(FILENAME_VARIABLE, filename);
        }
        Some(self)
    }

    /// Returns all that precedes the file's data.
    fn encode(&self, boundary: &str) -> String {
        let header =
            |name: &str| format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
        self.0.iter().map(|(name, value)| header(name) + value + "\r\n").chain([header("file")]).collect()
    }

    /// Refuses a field that asks for an unsupported feature, or that another field contradicts.
    fn check_supported(&self) -> S3Result<()> {
        let fields = self.fields();
        for (name, value) in self.0.iter().filter(|(_, value)| !value.is_empty()) {
            let is_supported = match name.strip_prefix("x-amz-") {
                Some("content-sha256") => value == "UNSIGNED-PAYLOAD",
                Some(suffix) => {
                    SUPPORTED.contains(&suffix) || suffix.starts_with("meta-") || is_encryption_header(name)
                }
                None => !name.starts_with("if-") || name == "if-match" || name == "if-none-match",
            };
            if !is_supported {
                return Err(s3_error!(NotImplemented, "the field {name:?} is not supported"));
            }

            let overriding_name = match name.as_str() {
                "x-amz-acl" if fields.contains_key("acl") => "acl",
                "x-amz-tagging" if fields.contains_key("tagging") => "tagging",
                name => name,
            };
            if !name.starts_with("x-ignore-") && fields.get(overriding_name) != Some(&value.as_str()) {
                return Err(s3_error!(
                    InvalidArgument,
                    "the form has several values for {overriding_name:?}"
                ));
            }
        }
        Ok(())
    }

    /// Refuses a form that can't succeed, with S3's status and before its file is read. s3s checks the policy again.
    /// `bucket` is empty if the host names it.
    fn check(&self, bucket: &str) -> S3Result<()> {
        let is_signed = self.field("signature").or(self.field("x-amz-signature")).is_some();
        if !is_signed && self.field("awsaccesskeyid").or(self.field("x-amz-credential")).is_some() {
            return Err(s3_error!(InvalidArgument, "the form has an access key but no signature"));
        }
        if self.field("key").is_none_or(str::is_empty) {
            return Err(s3_error!(InvalidArgument, "the form needs a field named key before the file"));
        }
        // s3s would notice only after the object is stored.
        if self.redirect().is_some_and(|url| !url.is_empty() && !url.contains("://")) {
            return Err(s3_error!(InvalidArgument, "the form's redirect must be an absolute URL"));
        }
        let Some(policy) = self.field("policy") else { return Ok(()) };
        let policy =
            PostPolicy::from_base64(policy).map_err(|error| s3_error!(InvalidPolicyDocument, "{error}"))?;
        let actual = |name: &str| if name == "bucket" { Some(bucket) } else { self.field(name) };
        let mut names_bucket = false;
        for condition in &policy.conditions {
            let (name, holds) = match condition {
                PostPolicyCondition::Eq { field, value } => (field, actual(field) == Some(value)),
                PostPolicyCondition::StartsWith { field, prefix } => {
                    (field, starts_with(field, actual(field).unwrap_or_default(), prefix))
                }
                PostPolicyCondition::ContentLengthRange { .. } => continue,
            };
            names_bucket |= name == "bucket";
            let is_known = name != "bucket" || !bucket.is_empty();
            if is_known && !holds {
                return Err(s3_error!(
                    AccessDenied,
                    "the field {name:?} does not meet the policy's condition"
                ));
            }
        }
        // Otherwise the signature would be valid for every bucket of its user.
        if names_bucket {
            Ok(())
        } else {
            Err(s3_error!(AccessDenied, "the policy has no condition on the bucket"))
        }
    }
}

/// Evaluates a `starts-with` condition. Each type in a list must meet it, because browsers use the last one.
fn starts_with(field: &str, value: &str, prefix: &str) -> bool {
    match field {
        "content-type" => value.split(',').all(|media_type| media_type.trim_start().starts_with(prefix)),
        _ => value.starts_with(prefix),
    }
}

/// Returns the name of the file without its directory, or `None` if it is malformed or too long.
fn filename(disposition: &str) -> Option<String> {
    // Some libraries send a name that is not ASCII as `filename*=UTF-8'language'name` [RFC 8187].
    let extended = parameter(disposition, "filename*").and_then(|value| value.splitn(3, '\'').nth(2));
    let path = match extended {
        Some(encoded) => percent_decode_str(encoded).decode_utf8().ok()?,
        None => parameter(disposition, "filename").unwrap_or_default().into(),
    };

    let name = path.rsplit(['/', '\\']).next()?;
    (name.chars().count() <= FILENAME_CHARS_MAX).then(|| name.to_owned())
}

/// Whether a part's header declares an encoding such as base64, which `s3s` would store undecoded.
fn is_transfer_encoded(name: &str, value: &str) -> bool {
    name.eq_ignore_ascii_case("content-transfer-encoding")
        && !["7bit", "8bit", "binary"].iter().any(|identity| value.trim().eq_ignore_ascii_case(identity))
}

/// Returns a parameter of a header such as `form-data; name="key"`. Browsers percent-encode quotes inside values.
fn parameter<'a>(header: &'a str, wanted: &str) -> Option<&'a str> {
    let mut rest = header;
    loop {
        let (name, text) = rest.split_once(';')?.1.split_once('=')?;
        let (value, next) = match text.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => text.split_at(text.find(';').unwrap_or(text.len())),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        rest = next;
    }
}

fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(key: &str) -> String {
        format!(
            "--b\r\nContent-Disposition: form-data; name=Key\r\n\r\n{key}\r\n--b\r\nContent-Type: text/plain\r\n\
             content-disposition: form-data; filename=\"C:\\a; name=b.txt\"; name=\"file\"\r\n\r\ndata"
        )
    }

    #[test]
    fn filename_is_substituted_and_the_encoding_parses_to_the_same_fields() {
        let body = body("up/${filename}");
        let (form, file_at) = Form::parse(body.as_bytes(), "b").unwrap();
        assert_eq!((form.field("key"), &body[file_at..]), (Some("up/a; name=b.txt"), "data"));
        assert_eq!(Form::parse(form.encode("b").as_bytes(), "b").unwrap().0.0, form.0);
    }

    #[test]
    fn unsupported_fields_and_encodings_are_refused() {
        let is_accepted = |name: &str| {
            Form(vec![("key".into(), "k".into()), (name.into(), "v".into())]).check_supported().is_ok()
        };
        for name in ["x-amz-meta-a", "x-amz-checksum-sha256", "if-none-match", "submit"] {
            assert!(is_accepted(name), "{name}");
        }
        for name in ["key", "x-amz-grant-read", "x-amz-checksum-sha512", "if-unmodified-since"] {
            assert!(!is_accepted(name), "{name}");
        }

        let encoded = body("k").replace("Content-Type: text/plain", "Content-Transfer-Encoding: base64");
        assert!(Form::parse(encoded.as_bytes(), "b").is_none());
        assert!(Form::parse(encoded.replace("base64", "binary").as_bytes(), "b").is_some());
    }

    #[test]
    fn truncated_forms_and_values_with_the_boundary_are_refused() {
        assert!(Form::parse(body("x\n--b\nmore").as_bytes(), "b").is_none());
        let body = body("k");
        assert!(
            (0..body.len() - "data".len()).all(|len| Form::parse(&body.as_bytes()[..len], "b").is_none())
        );
    }

    #[test]
    fn filename_is_utf8_and_its_uses_are_bounded() {
        for disposition in
            ["form-data; filename=\"é.txt\"", "form-data; filename=e; filename*=utf-8''%C3%A9.txt"]
        {
            assert_eq!(filename(disposition).unwrap(), "é.txt");
        }
        assert!(
            Form::parse(body(&FILENAME_VARIABLE.repeat(FILENAME_USES_MAX + 1)).as_bytes(), "b").is_none()
        );
    }

    #[test]
    fn contradicting_fields_are_refused() {
        for (first, second) in [("x-amz-acl", "acl"), ("x-amz-meta-a", "x-amz-meta-a")] {
            let form = |value: &str| Form(vec![(first.into(), "a".into()), (second.into(), value.into())]);
            assert!(form("a").check_supported().is_ok());
            assert!(form("b").check_supported().is_err());
        }
    }
}
