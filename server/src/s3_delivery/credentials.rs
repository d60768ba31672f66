//! The access key for a remote, and Signature Version 4 with an unsigned payload.
//!
//! A remote accepts a replica only with its signature in the `Authorization` header. `rusty-s3` can only presign URLs,
//! and the signer of `s3s` is private, so this file computes the signature.

use crate::sigv4::{self, ALGORITHM, RequestSignature};
use hyper::{Request, header, http::request::Builder};

const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";
const PAYLOAD_HASH: &str = "UNSIGNED-PAYLOAD";

pub(super) struct Credentials {
    id: String,
    secret: String,
}

impl Credentials {
    /// Parses the output of `rondel security add-key`, a shell file that exports it, or one profile of the AWS CLI.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let id = variable(text, "AWS_ACCESS_KEY_ID")?;
        if !id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("its AWS_ACCESS_KEY_ID has a space or a character outside ASCII".into());
        }
        Ok(Self { id: id.to_owned(), secret: variable(text, "AWS_SECRET_ACCESS_KEY")?.to_owned() })
    }

    /// Begins a signed POST. `target` is a path and a query in canonical form.
    pub(super) fn post(&self, host: &str, target: &str, unix_ms: u64) -> Builder {
        let time = sigv4::timestamp(unix_ms);
        // Rondel accepts any region.
        let scope = format!("{time:.8}/us-east-1/s3/aws4_request");

        let resource = target.replacen('?', "\n", 1);
        let headers = format!("host:{host}\nx-amz-content-sha256:{PAYLOAD_HASH}\nx-amz-date:{time}\n");
        let canonical = format!("POST\n{resource}\n{headers}\n{SIGNED_HEADERS}\n{PAYLOAD_HASH}");

        let signature = RequestSignature::new(&self.secret, &time, &scope, canonical.as_bytes()).to_hex();
        let authorization = format!(
            "{ALGORITHM} Credential={}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}",
            self.id
        );

        Request::post(target)
            .header(header::HOST, host)
            .header(header::AUTHORIZATION, authorization)
            .header("x-amz-content-sha256", PAYLOAD_HASH)
            .header("x-amz-date", time)
    }
}

/// Returns the value of the only line that assigns to `name`.
fn variable<'a>(text: &'a str, name: &str) -> Result<&'a str, String> {
    let mut values = text.lines().filter_map(|line| {
        let (left, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let value = value.trim();
        let unquoted =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        left.trim().eq_ignore_ascii_case(name).then_some(unquoted.unwrap_or(value))
    });

    match (values.next(), values.next()) {
        (Some(value), None) if !value.is_empty() => Ok(value),
        _ => Err(format!("it must have one line {name}=VALUE, as `rondel security add-key` prints")),
    }
}
