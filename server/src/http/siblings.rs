//! Siblings in HTTP responses: a single value as the body, or several as a list of vtags or a multipart body.

use super::{
    asked::ParsedRequest, body::Pieces, conditions::Validators, content, refusal::Refusal, spelling,
};
use crate::{
    accept,
    admission::{Metered as _, RequestContext},
};
use axum::{
    body::{Body, HttpBody as _},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_kv::{Context, Fetched, Sibling};
use rondel_proto::riak::http::BucketPath;

/// The format of siblings for a client without a preference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Several {
    /// A list of vtags: the default for reads.
    Tags,
    /// A multipart body: the default for writes.
    Parts,
}

/// The validators of the only sibling, or of all together.
pub(super) fn validators(fetched: &Fetched) -> Validators {
    match &fetched.siblings[..] {
        [only] => content::validators(only),
        siblings => {
            let hash = blake3::hash(&fetched.context.to_bytes()).to_hex();
            let modified_us = siblings.iter().map(Sibling::last_modified_us).max().unwrap_or_default();
            Validators { tag: hash[..32].to_owned(), modified_us }
        }
    }
}

/// Returns the vector clock header, which a write needs in order to replace what was read.
pub(super) fn vclock(context: &Context) -> HeaderValue {
    content::value(BASE64_STANDARD.encode(context.to_bytes()).as_bytes())
}

/// Returns a response with one sibling as its body.
pub(super) fn one(
    sibling: Sibling,
    context: &Context,
    path: &BucketPath,
    meter: RequestContext,
    now_ms: u64,
) -> Result<Response, Refusal> {
    let mut headers = content::write(&sibling.content, path)?;
    describe(&mut headers, &content::validators(&sibling), context, now_ms);
    // RFC 9110 reserves this coding for `Accept-Encoding`.
    if headers.get(header::CONTENT_ENCODING).is_some_and(|coding| coding == "identity") {
        headers.remove(header::CONTENT_ENCODING);
    }

    let value = sibling.metered(meter).content.value;
    let mut response = Response::new(Body::from(value));
    *response.extensions_mut() = spelling::extensions(headers.iter().map(|(name, _)| name));
    *response.headers_mut() = headers;
    Ok(response)
}

/// Returns a response with an object's only value, or with its siblings and status 300.
pub(super) fn all(
    asked: &ParsedRequest<'_>,
    mut fetched: Fetched,
    path: &BucketPath,
    several: Several,
    meter: RequestContext,
) -> Result<Response, Refusal> {
    let now_ms = asked.http.env.unix_ms();
    if fetched.siblings.len() == 1 {
        let sibling = fetched.siblings.remove(0);
        return one(sibling, &fetched.context, path, meter, now_ms);
    }
    let validators = validators(&fetched);
    let in_parts = match several {
        Several::Tags => accept::prefers(&asked.headers, "multipart/mixed", "text/plain"),
        Several::Parts => !accept::prefers(&asked.headers, "text/plain", "multipart/mixed"),
    };
    let (media_type, body) = if in_parts {
        let boundary = boundary(asked.http.env.random_u128());
        let parts = fetched.siblings.metered(meter).into_iter().map(|sibling| part(sibling, path, now_ms));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        let pieces = multipart(&boundary, parts);
        (format!("multipart/mixed; boundary={boundary}"), Pieces::body(pieces))
    } else {
        let tags: String = fetched.siblings.iter().map(|sibling| sibling.vtag() + "\n").collect();
        ("text/plain".to_owned(), Body::from(format!("Siblings:\n{tags}")))
    };
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::MULTIPLE_CHOICES;
    response.headers_mut().insert(header::CONTENT_TYPE, content::value(media_type.as_bytes()));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    describe(response.headers_mut(), &validators, &fetched.context, now_ms);
    Ok(response)
}

/// Turns a response that was made without the values into that of `HEAD`, which states the length with them.
pub(super) fn with_length_of_values(response: Response, omitted_bytes: u64) -> Response {
    let is_multipart = |media_type: &HeaderValue| media_type.as_bytes().starts_with(b"multipart/");
    let has_values = match response.status() {
        StatusCode::MULTIPLE_CHOICES => {
            response.headers().get(header::CONTENT_TYPE).is_some_and(is_multipart)
        }
        status => status == StatusCode::OK,
    };
    if !has_values || omitted_bytes == 0 {
        return response;
    }

    let (mut head, body) = response.into_parts();
    head.headers.insert(header::CONTENT_LENGTH, (body.size_hint().lower() + omitted_bytes).into());
    Response::from_parts(head, Body::empty())
}

/// Adds the headers that every response with an object has.
pub(super) fn describe(headers: &mut HeaderMap, validators: &Validators, context: &Context, now_ms: u64) {
    headers.insert(header::ETAG, content::value(&[b"\"", validators.tag.as_bytes(), b"\""].concat()));
    headers.insert(header::LAST_MODIFIED, content::date(validators.last_modified(now_ms)));
    headers.insert(content::VCLOCK, vclock(context));
    if let Some(token) = context.token() {
        headers.insert(content::TOKEN, token.into());
    }
}

/// Headers and value of one part.
pub(super) type Part = (HeaderMap, Vec<u8>);

/// Converts a sibling to a multipart part.
pub(super) fn part(sibling: Sibling, path: &BucketPath, now_ms: u64) -> Result<Part, Refusal> {
    let mut headers = content::write(&sibling.content, path)?;
    let validators = content::validators(&sibling);
    headers.insert(header::ETAG, content::value(validators.tag.as_bytes()));
    headers.insert(header::LAST_MODIFIED, content::date(validators.last_modified(now_ms)));
    Ok((headers, sibling.content.value))
}

/// Returns a random multipart boundary, which no value contains by chance.
pub(super) fn boundary(random: u128) -> String {
    format!("{random:032x}")
}

/// A multipart body, as Riak writes it: its clients look for exactly these line breaks.
pub(super) fn multipart(boundary: &str, parts: Vec<Part>) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    for (headers, value) in parts {
        let mut head = format!("\r\n--{boundary}\r\n").into_bytes();
        for (name, value) in &headers {
            spelling::put(&mut head, name);
            head.extend([b": ", value.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        pieces.push(head.into());
        pieces.push(value.into());
    }
    pieces.push(format!("\r\n--{boundary}--\r\n").into());
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_separated_as_riaks_clients_expect() {
        let headers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("t"))]);
        let parts = vec![(headers.clone(), b"one".to_vec()), (headers, b"--B\r\n".to_vec())];
        let body: Vec<u8> = multipart("B", parts).concat();
        let text = "\r\n--B\r\nEtag: t\r\n\r\none\r\n--B\r\nEtag: t\r\n\r\n--B\r\n\r\n--B--\r\n";
        assert_eq!(String::from_utf8(body).unwrap(), text);
    }
}
