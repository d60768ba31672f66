//! Conversion between an object's metadata and HTTP headers.
//!
//! The `NAME` in `X-Riak-Meta-NAME` is the user metadata key that Protocol Buffers clients see. Header names are
//! case-insensitive, so keys are stored in lowercase. (Riak stores the whole header name as the key. Objects imported
//! from Riak keep that key, and get the same header here.) A key that is not valid in a header name is percent-encoded.
//! Values are bytes in any character set; control characters, which headers can't contain, become spaces (RFC 9110,
//! 5.5).

use super::{conditions::Validators, refusal::Refusal};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use rondel_kv::{Content, Link as KvLink, Sibling};
use rondel_proto::riak::http::{BucketPath, Link, encoded, unescaped};
use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, UNIX_EPOCH},
};

pub(super) const VCLOCK: HeaderName = HeaderName::from_static("x-riak-vclock");
pub(super) const DELETED: HeaderName = HeaderName::from_static("x-riak-deleted");
/// The fencing token of a value in a consistent bucket.
pub(super) const TOKEN: HeaderName = HeaderName::from_static("x-rondel-token");
const META: &str = "x-riak-meta-";
pub(super) const INDEX: &str = "x-riak-index-";
/// A longer list is split over several header lines: Python's clients reject lines above 64 KiB.
const LINE_BYTES_MAX: usize = 60 << 10;
/// The most bytes of index entries in the headers of a request. A field name counts once for each of its terms.
const INDEX_BYTES_MAX: usize = 2 << 20;
/// The most header lines of a response. A `HeaderMap` panics beyond 24,576 names, and callers add a few.
const ANSWER_LINES_MAX: usize = 20_000;
/// The headers of a response with a plain object.
const USUAL_HEADERS: usize = 10;

/// Parses an object's metadata from the request headers. The value is left empty.
pub(super) fn read(headers: &HeaderMap) -> Result<Content, Refusal> {
    let (content_type, charset) = content_type(headers)?;
    let mut content = Content {
        content_type: Some(content_type),
        charset,
        content_encoding: headers.get(header::CONTENT_ENCODING).map(|value| value.as_bytes().to_vec()),
        ..Content::default()
    };
    for value in headers.get_all(header::LINK) {
        let links = value.to_str().ok().and_then(|value| Link::read(value).ok());
        let links =
            links.ok_or_else(|| Refusal::bad_request(format!("{}\n", rondel_proto::riak::http::BadLink)))?;
        content.links.extend(links.into_iter().map(|Link { bucket, key, tag }| KvLink {
            bucket: Some(bucket.into()),
            key: Some(key.into()),
            tag: Some(tag.into()),
        }));
    }
    let mut index_bytes = 0;
    for (name, value) in headers {
        if let Some(name) = name.as_str().strip_prefix(META) {
            content.user_metadata.push((unescaped(name).into(), Some(value.as_bytes().to_vec())));
        } else if let Some(field) = name.as_str().strip_prefix(INDEX) {
            let terms = index_terms(field, value.as_bytes())?;
            index_bytes += field.len() * terms.len() + value.len();
            if index_bytes > INDEX_BYTES_MAX {
                return Err(Refusal::bad_request(format!(
                    "index headers have at most {INDEX_BYTES_MAX} bytes, with the field name counted for each term: use \
                     shorter names or fewer terms\n"
                )));
            }
            let field = unescaped(field);
            content.indexes.extend(terms.into_iter().map(|term| (field.to_vec(), Some(term))));
        }
    }
    Ok(content)
}

/// Splits `Content-Type` into the media type with its other parameters, and the character set.
fn content_type(headers: &HeaderMap) -> Result<(Vec<u8>, Option<Vec<u8>>), Refusal> {
    let missing = || Refusal::bad_request("Missing Content-Type request header");
    let value = headers.get(header::CONTENT_TYPE).ok_or_else(missing)?;
    let mut parts = between_semicolons(value.as_bytes());
    let mut media_type = parts.next().unwrap_or_default().to_vec();
    if !halves(&media_type, b'/').is_some_and(|(family, kind)| !family.is_empty() && !kind.is_empty()) {
        let named = String::from_utf8_lossy(&media_type);
        let text = format!("\"{named}\" is not a valid media type for the Content-type header.\n");
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let mut charset = None;
    for part in parts.filter(|part| !part.is_empty()) {
        match halves(part, b'=') {
            Some((name, value)) if name.trim_ascii().eq_ignore_ascii_case(b"charset") => {
                let value = value.trim_ascii();
                let quoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
                charset = Some(quoted.unwrap_or(value).to_vec());
            }
            _ => media_type.extend([b"; ", part].concat()),
        }
    }
    Ok((media_type, charset))
}

fn halves(text: &[u8], between: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|&byte| byte == between)?;
    Some((&text[..at], &text[at + 1..]))
}

/// Splits a header value at semicolons outside quoted strings (RFC 9110, 5.6.4).
fn between_semicolons(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = value.split(move |&byte| {
        let escapes_next = is_quoted && !is_escaped && byte == b'\\';
        let was_escaped = mem::replace(&mut is_escaped, escapes_next);
        is_quoted ^= byte == b'"' && !was_escaped;
        byte == b';' && !is_quoted
    });
    parts.map(<[u8]>::trim_ascii)
}

/// The terms of one header. A comma and white space separate them; a comma alone belongs to a term, as in Riak.
fn index_terms(field: &str, value: &[u8]) -> Result<Vec<Vec<u8>>, Refusal> {
    let is_end = |pair: &[u8]| pair[0] == b',' && pair[1].is_ascii_whitespace();
    let (mut terms, mut rest) = (Vec::new(), value);
    while let Some(end) = rest.windows(2).position(is_end) {
        terms.push(rest[..end].to_vec());
        rest = &rest[end + 2..];
    }
    terms.push(rest.to_vec());
    let is_number = |term: &[u8]| {
        let term = term.trim_ascii();
        let digits = term.strip_prefix(b"-").or(term.strip_prefix(b"+")).unwrap_or(term);
        !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
    };
    if field.ends_with("_int") {
        return match terms.iter().find(|term| !is_number(term)) {
            Some(wrong) => {
                let wrong = String::from_utf8_lossy(wrong);
                Err(Refusal::bad_request(format!("Could not parse field '{field}', value '{wrong}'.\n")))
            }
            None => Ok(terms),
        };
    }
    if field.ends_with("_bin") {
        return Ok(terms);
    }
    Err(Refusal::bad_request(format!("Unknown field type for field: '{field}'.\n")))
}

/// Returns the headers for a response, or a multipart part, whose body is this value.
pub(super) fn write(content: &Content, path: &BucketPath) -> Result<HeaderMap, Refusal> {
    let mut headers = HeaderMap::with_capacity(USUAL_HEADERS);
    let media_type = non_empty(content.content_type.as_deref()).unwrap_or(b"application/octet-stream");
    let content_type = match non_empty(content.charset.as_deref()) {
        Some(charset) => value(&[media_type, b"; charset=", charset].concat()),
        None => value(media_type),
    };
    headers.insert(header::CONTENT_TYPE, content_type);
    if let Some(encoding) = non_empty(content.content_encoding.as_deref()) {
        headers.insert(header::CONTENT_ENCODING, value(encoding));
    }
    for line in lines(Link::write_each(&links(content), path)) {
        headers.append(header::LINK, line);
    }
    if let Some(at_ms) = content.expires_at_ms {
        headers.insert(header::EXPIRES, date(Duration::from_millis(at_ms)));
    }
    if content.tombstone {
        headers.insert(DELETED, HeaderValue::from_static("true"));
    }
    let too_many = |_| too_many_headers();
    // Several keys may map to one header name. Prefer the key that an HTTP write would store. Use a key with the whole
    // header name only as a last resort: it was imported from Riak, so the others are newer.
    let mut keys = HeaderMap::<(bool, bool, &[u8])>::default();
    for (key, _) in &content.user_metadata {
        let header = name(META, key);
        let is_own = header.as_str().strip_prefix(META).is_some_and(|own| unescaped(own) == *key);
        let ranked = (is_own, !has_prefix(META, key), &key[..]);
        if keys.get(&header).is_none_or(|other| *other < ranked) {
            keys.try_insert(header, ranked).map_err(too_many)?;
        }
    }
    for (key, metadata) in &content.user_metadata {
        let (name, value) = (name(META, key), value(metadata.as_deref().unwrap_or_default()));
        if keys.get(&name).is_some_and(|(.., shown)| shown == key) {
            headers.try_append(name, value).map_err(too_many)?;
        }
    }
    let mut fields = BTreeMap::<_, Vec<&[u8]>>::new();
    for (field, term) in &content.indexes {
        let field = field.to_ascii_lowercase();
        fields.entry(field).or_default().push(term.as_deref().unwrap_or_default());
    }
    for (field, terms) in fields {
        for line in lines(terms) {
            headers.try_append(name(INDEX, &field), line).map_err(too_many)?;
        }
    }
    if headers.len() > ANSWER_LINES_MAX { Err(too_many_headers()) } else { Ok(headers) }
}

fn non_empty(field: Option<&[u8]>) -> Option<&[u8]> {
    field.filter(|text| !text.is_empty())
}

fn too_many_headers() -> Refusal {
    let text = format!(
        "the object needs more than {ANSWER_LINES_MAX} header lines: read it over Protocol Buffers\n"
    );
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}

/// Joins a list into as few header values as possible.
fn lines(entries: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<HeaderValue> {
    let mut lines: Vec<Vec<u8>> = Vec::new();
    for entry in entries {
        let entry = entry.as_ref();
        match lines.last_mut().filter(|line| line.len() + 2 + entry.len() <= LINE_BYTES_MAX) {
            Some(line) => line.extend([b", ", entry].concat()),
            None => lines.push(entry.to_vec()),
        }
    }
    lines.iter().map(|line| value(line)).collect()
}

/// Returns the object links of a value that have a target.
pub(super) fn links(content: &Content) -> Vec<Link> {
    let link = |link: &KvLink| {
        let [bucket, key] =
            [&link.bucket, &link.key].map(|name| name.clone().filter(|name| !name.is_empty()));
        let tag = link.tag.clone().unwrap_or_default();
        Some(Link { bucket: bucket?.into(), key: key?.into(), tag: tag.into() })
    };
    content.links.iter().filter_map(link).collect()
}

/// The validators of one sibling.
pub(super) fn validators(sibling: &Sibling) -> Validators {
    Validators { tag: sibling.vtag(), modified_us: sibling.last_modified_us() }
}

/// Formats a time since 1970 as an HTTP date.
pub(super) fn date(since_1970: Duration) -> HeaderValue {
    // HTTP has no years of five digits.
    const LAST: Duration = Duration::from_secs(253_402_300_799);
    value(httpdate::fmt_http_date(UNIX_EPOCH + since_1970.min(LAST)).as_bytes())
}

/// Converts bytes to a header value, replacing control characters.
pub(super) fn value(bytes: &[u8]) -> HeaderValue {
    HeaderValue::from_bytes(bytes).unwrap_or_else(|_| {
        let is_control = |byte: u8| byte != b'\t' && byte.is_ascii_control();
        let plain: Vec<u8> = bytes.iter().map(|&byte| if is_control(byte) { b' ' } else { byte }).collect();
        HeaderValue::from_bytes(&plain).expect("no control characters are left")
    })
}

fn has_prefix(prefix: &str, key: &[u8]) -> bool {
    key.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Returns the header name for a key. A key that an HTTP client wrote to Riak already has the prefix.
fn name(prefix: &str, key: &[u8]) -> HeaderName {
    let key = if has_prefix(prefix, key) { &key[prefix.len()..] } else { key };
    let plain = HeaderName::from_bytes(&[prefix.as_bytes(), key].concat()).ok();
    plain.filter(|_| !key.contains(&b'%')).unwrap_or_else(|| {
        let escaped = format!("{prefix}{}", encoded(key));
        HeaderName::from_bytes(escaped.as_bytes()).unwrap_or(HeaderName::from_static("x-riak-meta-too-long"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rondel_proto::riak::http::Form;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let line = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        lines.iter().map(line).collect()
    }

    fn written(content: &Content) -> HeaderMap {
        write(content, &BucketPath { form: Form::Plain, kind: None, name: "b".into() }).unwrap()
    }

    #[test]
    fn headers_say_what_a_value_is() {
        let content = read(&headers(&[
            ("content-type", r#"text/plain; format=flowed; Charset="utf-8""#),
            ("content-encoding", "gzip"),
            ("link", r#"</riak/b/k>; riaktag="t", </riak/b>; rel="up""#),
            ("x-riak-meta-colour", "red"),
            ("x-riak-index-age_int", "42, -7"),
            ("x-riak-index-name_bin", "Ada, Lovelace"),
        ]))
        .unwrap();
        assert_eq!(content.content_type.as_deref(), Some(&b"text/plain; format=flowed"[..]));
        assert_eq!(content.charset.as_deref(), Some(&b"utf-8"[..]));
        assert_eq!(content.user_metadata, [(b"colour".to_vec(), Some(b"red".to_vec()))]);
        let terms: Vec<_> = content.indexes.iter().map(|(_, term)| term.clone().unwrap()).collect();
        assert_eq!(terms, [&b"42"[..], b"-7", b"Ada", b"Lovelace"]);
        assert_eq!(links(&content)[0].tag, "t");
    }

    #[test]
    fn what_is_wrong_with_a_header_is_named() {
        let json = ("content-type", "application/json");
        for (lines, says) in [
            (&[][..], "Missing Content-Type request header"),
            (&[("content-type", "json")], "\"json\" is not a valid media type"),
            (&[json, ("link", "/riak/b/k")], "Invalid Link header"),
            (&[json, ("x-riak-index-age_int", "old")], "Could not parse field 'age_int', value 'old'."),
            (&[json, ("x-riak-index-age", "1")], "Unknown field type for field: 'age'."),
        ] {
            let refused = format!("{:?}", read(&headers(lines)).unwrap_err());
            assert!(refused.contains(&format!("{says:?}")[1..says.len()]), "{says}: {refused}");
        }
    }

    #[test]
    fn a_long_field_name_with_many_terms_is_refused_before_it_is_copied_for_each() {
        let mut sent = headers(&[("content-type", "a/b")]);
        let name = HeaderName::try_from(format!("{INDEX}{}_bin", "f".repeat(60_000))).unwrap();
        sent.insert(name, "t, ".repeat(100).parse().unwrap());
        assert!(format!("{:?}", read(&sent).err()).contains("at most 2097152 bytes"));
    }

    #[test]
    fn metadata_that_would_fill_a_header_map_is_an_error() {
        let pairs = (0..24_574).map(|number: u32| (number.to_string().into_bytes(), None));
        let content = Content { user_metadata: pairs.collect(), ..Content::text("") };
        let written = write(&content, &BucketPath { form: Form::Plain, kind: None, name: "b".into() });
        assert!(format!("{:?}", written.err()).contains("more than 20000 header lines"));
    }

    #[test]
    fn what_is_no_utf_8_is_kept() {
        let mut sent = headers(&[]);
        for (name, value) in [
            ("content-type", &b"text/plain; title=\"K\xf6ln; \\\"Dom\"; charset=latin\xff"[..]),
            ("content-encoding", b"\xe9"),
            ("x-riak-meta-city", b"K\xf6ln"),
            ("x-riak-index-city_bin", b"K\xf6ln, M\xfcnchen,Giesing"),
        ] {
            sent.insert(name, HeaderValue::from_bytes(value).unwrap());
        }
        let content = read(&sent).unwrap();
        let terms: Vec<_> = content.indexes.iter().map(|(_, term)| term.as_deref().unwrap()).collect();
        assert_eq!(terms, [&b"K\xf6ln"[..], b"M\xfcnchen,Giesing"], "a comma alone belongs to a term");
        let told = written(&content);
        assert!(sent.iter().all(|(name, value)| told.get(name) == Some(value)), "{told:?}");
    }

    #[test]
    fn what_is_empty_makes_no_header() {
        let empty = || Some(Vec::new());
        let content = Content {
            content_type: empty(),
            charset: empty(),
            content_encoding: empty(),
            ..Content::default()
        };
        let told = written(&content);
        assert_eq!(told.keys().collect::<Vec<_>>(), ["content-type", "link"]);
        assert_eq!(told["content-type"], "application/octet-stream");
    }

    #[test]
    fn long_lists_go_over_several_lines_and_come_back() {
        let terms = (0..9_000).map(|number| (b"n_int".to_vec(), Some(format!("{number}00000").into_bytes())));
        let link = |number: u32| KvLink {
            bucket: Some(b"b".to_vec()),
            key: Some(number.to_string().into_bytes()),
            tag: Some(b"t".to_vec()),
        };
        let content =
            Content { indexes: terms.collect(), links: (0..9_000).map(link).collect(), ..Content::text("") };
        let told = written(&content);
        for name in ["x-riak-index-n_int", "link"] {
            let lines: Vec<_> = told.get_all(name).iter().map(HeaderValue::len).collect();
            assert!(
                lines.len() > 1 && lines.iter().all(|bytes| *bytes <= LINE_BYTES_MAX),
                "{name}: {lines:?}"
            );
        }
        assert_eq!(read(&told).unwrap(), content);
    }

    #[test]
    fn a_key_of_metadata_becomes_a_header_whatever_it_is() {
        let key = b"my \xff%colour".to_vec();
        let content = Content { user_metadata: vec![(key, Some(Vec::new()))], ..Content::text("") };
        assert_eq!(read(&written(&content)).unwrap(), content);
        for (key, header) in [
            ("Colour", "x-riak-meta-colour"),
            ("X-Riak-Meta-Colour", "x-riak-meta-colour"),
            ("my colour", "x-riak-meta-my%20colour"),
            ("", "x-riak-meta-"),
        ] {
            assert_eq!(name(META, key.as_bytes()), header);
        }
        assert_eq!(value(b"a\r\nb\xff"), HeaderValue::from_bytes(b"a  b\xff").unwrap());
    }

    #[test]
    fn metadata_with_several_keys_for_one_header_is_shown_once() {
        let with = |keys: &[&str]| {
            let pair = |key: &&str| (key.as_bytes().to_vec(), Some(key.as_bytes().to_vec()));
            let content = Content { user_metadata: keys.iter().map(pair).collect(), ..Content::text("") };
            let told = written(&content);
            let told =
                told.get_all("x-riak-meta-owner").iter().map(|value| value.to_str().unwrap().to_owned());
            told.collect::<Vec<_>>()
        };
        assert_eq!(with(&["owner", "X-Riak-Meta-Owner", "Owner"]), ["owner"]);
        assert_eq!(with(&["Owner", "X-Riak-Meta-Owner", "owner"]), ["owner"]);
        assert_eq!(with(&["X-Riak-Meta-Owner", "Owner"]), ["Owner"]);
        assert_eq!(with(&["X-Riak-Meta-Owner"]), ["X-Riak-Meta-Owner"], "as Riak has stored it");
        assert_eq!(with(&["owner", "owner"]), ["owner", "owner"], "it was written twice");
    }

    proptest! {
        #[test]
        fn no_metadata_is_too_strange(key: Vec<u8>, bytes: Vec<u8>, at_ms: u64) {
            let _ = (name(META, &key), value(&bytes), date(Duration::from_millis(at_ms)));
        }
    }
}
