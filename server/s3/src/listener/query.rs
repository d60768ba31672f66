//! The query of a request, decoded as `s3s` decodes it.

use percent_encoding::percent_decode_str;

/// The parameters with the signature of a presigned URL, in versions 2 and 4.
const SIGNATURES: [&str; 2] = ["Signature", "X-Amz-Signature"];

/// The decoded parameters of a query.
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn parse(query: &str) -> Self {
        Self(query.split('&').filter(|pair| !pair.is_empty()).map(decode).collect())
    }

    /// Returns the first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(super) fn is_presigned(&self) -> bool {
        self.iter().any(|(name, _)| SIGNATURES.contains(&name))
    }
}

/// Removes the signature from an encoded query.
pub(super) fn without_signature(query: &str) -> String {
    let kept: Vec<_> =
        query.split('&').filter(|pair| !SIGNATURES.contains(&decode(pair).0.as_str())).collect();
    kept.join("&")
}

fn decode(pair: &str) -> (String, String) {
    let unescape = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    (unescape(name), unescape(value))
}
