//! A minimal S3 client that signs with Signature Version 4, and can send requests that no SDK would.

use crate::harness::{Answer, Http};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::{digest, hmac};
use serde_json::json;
use std::fmt::Write as _;

/// A client of one node. Each request has its own connection.
#[derive(Clone)]
pub(crate) struct S3 {
    address: String,
    /// The access key's id and secret; `None` for an anonymous client.
    key: Option<(String, String)>,
}

impl S3 {
    pub(crate) fn new(address: &str, key: (String, String)) -> Self {
        Self { address: address.to_owned(), key: Some(key) }
    }

    pub(crate) fn anonymous(address: &str) -> Self {
        Self { address: address.to_owned(), key: None }
    }

    /// Sends a request. `target` is a path and query in canonical encoding, and header names are in lower case.
    #[track_caller]
    pub(crate) fn send(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let mut connection = Http::connect(&self.address);
        connection.send(&[self.head(method, target, headers, body.len()).as_bytes(), body].concat());
        connection.answer(method == "HEAD")
    }

    #[track_caller]
    pub(crate) fn get(&self, target: &str) -> Answer {
        self.send("GET", target, &[], b"")
    }

    #[track_caller]
    pub(crate) fn put(&self, target: &str, body: &[u8]) -> Answer {
        self.send("PUT", target, &[], body)
    }

    /// Returns the signed header of a request with a body of `length` bytes. `headers` override the defaults.
    pub(crate) fn head(&self, method: &str, target: &str, headers: &[(&str, &str)], length: usize) -> String {
        let now = amz_date();
        let defaults = [("host", "node"), ("x-amz-content-sha256", "UNSIGNED-PAYLOAD"), ("x-amz-date", &now)];
        let headers: std::collections::BTreeMap<_, _> = defaults.iter().chain(headers).copied().collect();
        let mut head = format!("{method} {target} HTTP/1.1\r\ncontent-length: {length}\r\n");
        let mut canonical = String::new();
        for (name, value) in &headers {
            write!(head, "{name}: {value}\r\n").unwrap();
            writeln!(canonical, "{name}:{value}").unwrap();
        }
        if let Some((id, secret)) = &self.key {
            let names = headers.keys().copied().collect::<Vec<_>>().join(";");
            let (date, payload) = (headers["x-amz-date"], headers["x-amz-content-sha256"]);
            let request = format!("{method}\n{}\n{canonical}\n{names}\n{payload}", canonical_target(target));
            let (scope, signature) = (scope(date), sign(secret, date, &request));
            let fields = format!("Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
            write!(head, "authorization: AWS4-HMAC-SHA256 {fields}\r\n").unwrap();
        }
        head + "\r\n"
    }

    /// Posts a form that was signed in 2020. A field has a name, the prefix that the policy requires, and a value.
    pub(crate) fn post_form(
        &self,
        bucket: &str,
        expiration: &str,
        fields: &[(&str, &str, &str)],
        filename: &str,
    ) -> Answer {
        let (id, secret) = self.key.as_ref().unwrap();
        let date = "20200101T000000Z";
        let credential = format!("{id}/{}", scope(date));
        let mut form = vec![
            ("bucket", bucket),
            ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
            ("x-amz-credential", &credential),
            ("x-amz-date", date),
        ];

        let exact = form.iter().map(|(name, value)| json!(["eq", format!("${name}"), value]));
        let prefixes =
            fields.iter().map(|(name, prefix, _)| json!(["starts-with", format!("${name}"), prefix]));
        let policy = json!({"expiration": expiration, "conditions": Vec::from_iter(exact.chain(prefixes))});
        let policy = BASE64_STANDARD.encode(policy.to_string());
        let signature = sign_text(secret, &scope(date), &policy);
        form.extend([("policy", policy.as_str()), ("x-amz-signature", &signature)]);
        form.extend(fields.iter().map(|(name, _, value)| (*name, *value)));

        let start = "--boundary\r\nContent-Disposition: form-data; name=";
        let mut body = String::new();
        for (name, value) in form {
            write!(body, "{start}{name}\r\n\r\n{value}\r\n").unwrap();
        }
        write!(body, "{start}file; filename=\"{filename}\"\r\n\r\ntext\r\n").unwrap();
        // Browsers send the button after the file.
        write!(body, "{start}submit\r\n\r\nUpload\r\n--boundary--\r\n").unwrap();

        let headers = [("content-type", "multipart/form-data; boundary=boundary")];
        Self::anonymous(&self.address).send("POST", &format!("/{bucket}"), &headers, body.as_bytes())
    }

    /// Returns the target of a presigned URL for a path, which may have a query.
    pub(crate) fn presign(&self, method: &str, path: &str, lifetime_s: u64) -> String {
        let ((id, secret), date) = (self.key.as_ref().unwrap(), amz_date());
        let credential = format!("{id}/{}", scope(&date)).replace('/', "%2F");
        let separator = if path.contains('?') { '&' } else { '?' };
        let target = format!(
            "{path}{separator}X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&X-Amz-Date={date}\
             &X-Amz-Expires={lifetime_s}&X-Amz-SignedHeaders=host"
        );
        let request = format!("{method}\n{}\nhost:node\n\nhost\nUNSIGNED-PAYLOAD", canonical_target(&target));
        format!("{target}&X-Amz-Signature={}", sign(secret, &date, &request))
    }
}

/// Returns the text of each element with this name in an XML response.
pub(crate) fn elements(answer: &Answer, name: &str) -> Vec<String> {
    let (text, start) = (answer.text(), format!("<{name}>"));
    text.split(&start).skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
}

fn canonical_target(target: &str) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let mut pairs: Vec<_> = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
    pairs.sort_unstable();
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    format!("{path}\n{}", pairs.join("&"))
}

fn scope(date: &str) -> String {
    format!("{}/us-east-1/s3/aws4_request", &date[..8])
}

fn sign(secret: &str, date: &str, request: &str) -> String {
    let (scope, hash) = (scope(date), hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref()));
    sign_text(secret, &scope, &format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{hash}"))
}

fn sign_text(secret: &str, scope: &str, text: &str) -> String {
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    hex(&scope.split('/').chain([text]).fold(format!("AWS4{secret}").into_bytes(), mac))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn amz_date() -> String {
    let now = time::OffsetDateTime::now_utc();
    let ((year, month, day), (hour, minute, second)) = (now.to_calendar_date(), now.to_hms());
    format!("{year}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}
