//! The URL of a webhook target, or of an S3 remote.

use hyper::Uri;
use rustls::pki_types::ServerName;
use std::{fmt, num::NonZeroU16, str::FromStr};

/// An `http` or `https` URL. It may contain a token, so it can't be printed.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookUrl {
    pub(super) is_https: bool,
    pub(super) host: ServerName<'static>,
    pub(super) port: u16,
    pub(super) authority: String,
    /// Includes the query.
    pub(super) path: String,
}

impl WebhookUrl {
    pub(crate) fn has_path(&self) -> bool {
        self.path != "/"
    }
}

impl FromStr for WebhookUrl {
    /// The end of a sentence that begins with the setting's name.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const MALFORMED: &str = "is not a valid URL; give one such as https://example.org:8443";

        if !text.is_ascii() {
            return Err("has characters outside ASCII; percent-encode them");
        }
        let uri: Uri = text.parse().map_err(|_| MALFORMED)?;
        let (is_https, default_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err("must begin with http:// or https://"),
        };

        let authority = uri.authority().ok_or(MALFORMED)?;
        if authority.as_str().contains('@') {
            return Err("has a user name or password; remove it, because requests are signed instead");
        }
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        // `Uri` treats a malformed port as an absent one.
        let port =
            match authority.as_str().strip_prefix(authority.host()).and_then(|rest| rest.strip_prefix(':')) {
                Some(port) => port.parse::<NonZeroU16>().map_err(|_| "has an invalid port")?.get(),
                None => default_port,
            };

        Ok(Self {
            is_https,
            host: host.try_into().map_err(|_| MALFORMED)?,
            port,
            authority: authority.to_string(),
            path: uri
                .query()
                .map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path())),
        })
    }
}

impl fmt::Debug for WebhookUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("WebhookUrl(…)")
    }
}
