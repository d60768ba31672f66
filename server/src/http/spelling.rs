//! Header name casing. HTTP ignores case, but some clients look for names exactly as Riak writes them.
//!
//! Names are in title case, except for index fields: `X-Riak-Vclock`, `x-riak-index-age_int`.

use super::content::INDEX;
use axum::http::{Extensions, HeaderName, Request, Response};
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::Empty;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::{convert::Infallible, future::ready, sync::Arc};

/// Returns response extensions that make hyper write index headers in lowercase. It writes all others in title case.
///
/// hyper takes custom casing only from the extension in which it records a request's casing. That type is private, so
/// this function has hyper parse a synthetic request.
pub(super) fn extensions<'a>(names: impl Iterator<Item = &'a HeaderName>) -> Extensions {
    let small: Vec<&str> = names.map(HeaderName::as_str).filter(|name| name.starts_with(INDEX)).collect();
    if small.is_empty() {
        return Extensions::new();
    }
    let lines: String = small.iter().map(|name| format!("{name}: \r\n")).collect();
    let request = format!("GET / HTTP/1.1\r\n{lines}\r\n");
    let noted = Arc::new(Mutex::new(Extensions::new()));
    let note = Arc::clone(&noted);
    let service = service_fn(move |request: Request<Incoming>| {
        *note.lock() = request.into_parts().0.extensions;
        ready(Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())))
    });
    let wire = TokioIo::new(tokio::io::join(request.as_bytes(), tokio::io::sink()));
    let mut parser = http1::Builder::new();
    parser.preserve_header_case(true).max_headers(small.len()).max_header_size(request.len() + 1);
    // The future never waits, and its response is not needed.
    let _ = parser.serve_connection(wire, service).now_or_never();
    std::mem::take(&mut *noted.lock())
}

/// Appends a header name in the casing of a multipart part.
pub(super) fn put(out: &mut Vec<u8>, name: &HeaderName) {
    let name = name.as_str();
    let mut is_first = !name.starts_with(INDEX);
    for byte in name.bytes() {
        out.push(if is_first { byte.to_ascii_uppercase() } else { byte });
        is_first = byte == b'-' && !name.starts_with(INDEX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_begin_with_a_capital_but_those_of_index_fields() {
        for (name, written) in [
            ("x-riak-vclock", "X-Riak-Vclock"),
            ("x-riak-meta-a", "X-Riak-Meta-A"),
            ("x-riak-index-lucky-day_int", "x-riak-index-lucky-day_int"),
        ] {
            let mut out = Vec::new();
            put(&mut out, &HeaderName::from_static(name));
            assert_eq!(out, written.as_bytes());
        }
    }

    #[test]
    fn only_answers_with_index_fields_need_a_spelling() {
        let of = |names: &[&'static str]| {
            let names: Vec<_> = names.iter().copied().map(HeaderName::from_static).collect();
            extensions(names.iter()).is_empty()
        };
        assert!(
            of(&["x-riak-vclock"]) && !of(&["x-riak-vclock", "x-riak-index-a_int", "x-riak-index-a_int"])
        );
    }
}
