//! The addresses that name a cluster's nodes, and their syntax.

use crate::failure::failure;
use anyhow::Context;
use hyper::Uri;

/// A kind of listener that commands connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Pb,
    Http,
    Admin,
}

impl Listener {
    /// The name in a node's list of listeners, and in its setting `listen.NAME`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Pb => "pb",
            Self::Http => "http",
            Self::Admin => "admin",
        }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Pb => "Protocol Buffers listener",
            Self::Http => "HTTP listener",
            Self::Admin => "admin listener",
        }
    }

    pub(super) fn default_port(self) -> u16 {
        match self {
            Self::Pb => 8087,
            Self::Http => 8098,
            Self::Admin => 8093,
        }
    }

    /// Tells the user how to name such a listener directly.
    pub(super) fn naming_advice(self) -> &'static str {
        match self {
            Self::Pb => "name the Protocol Buffers listener with --hosts or RONDEL_HOSTS",
            Self::Http => "name the HTTP listener with --url or RONDEL_URL",
            Self::Admin => "name the admin listener with --admin or RONDEL_ADMIN",
        }
    }
}

/// The addresses from one source: the flags, the environment or a profile.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// HTTP or admin listeners.
    pub(crate) url: Vec<String>,
    /// Protocol Buffers listeners.
    pub(crate) hosts: Vec<String>,
    /// Admin listeners.
    pub(crate) admin: Vec<String>,
}

impl Addresses {
    pub(super) fn is_empty(&self) -> bool {
        self.url.is_empty() && self.hosts.is_empty() && self.admin.is_empty()
    }

    /// Returns the addresses that are known to be of this kind. A URL may be of two kinds.
    pub(super) fn of(&self, listener: Listener) -> &[String] {
        match listener {
            Listener::Pb => &self.hosts,
            Listener::Http => &[],
            Listener::Admin => &self.admin,
        }
    }

    /// Keeps only the list that leads most directly to the `wanted` listeners.
    pub(super) fn narrowed(self, wanted: Listener) -> Self {
        let Self { url, hosts, admin } = self;
        let url = Self { url, ..Self::default() };
        let hosts = Self { hosts, ..Self::default() };
        let admin = Self { admin, ..Self::default() };

        let preference = match wanted {
            Listener::Pb => [hosts, url, admin],
            Listener::Http => [url, hosts, admin],
            Listener::Admin => [admin, url, hosts],
        };
        preference.into_iter().find(|list| !list.is_empty()).unwrap_or_default()
    }

    /// Returns every address as `host:port`.
    ///
    /// # Errors
    /// An address is invalid, or is an `https://` URL although there is no CA.
    pub(crate) fn normalized(&self, has_ca: bool) -> anyhow::Result<Self> {
        if let Some((scheme, _)) = self.hosts.iter().find_map(|host| host.split_once("://")) {
            return Err(failure(
                format!("--hosts and RONDEL_HOSTS take HOST:PORT, not a URL ({scheme}://)"),
                "name a Protocol Buffers listener, such as 127.0.0.1:8087; a URL goes to --url or RONDEL_URL",
            ));
        }

        let normalize = |list: &[String]| -> anyhow::Result<Vec<String>> {
            list.iter().map(|given| checked(host_and_port(given.trim(), has_ca)?)).collect()
        };
        Ok(Self {
            url: normalize(&self.url)?,
            hosts: normalize(&self.hosts)?,
            admin: normalize(&self.admin)?,
        })
    }
}

/// Turns a URL into `host:port`. Other text is returned unchanged.
///
/// The scheme never weakens a connection: with a CA the client uses TLS even for `http://`, and without one `https://` is
/// refused.
fn host_and_port(given: &str, has_ca: bool) -> anyhow::Result<String> {
    if given.contains('@') {
        // The error does not quote the URL, which may hold a password.
        return Err(failure(
            "the address of a node takes no user or password",
            "set RONDEL_USER and RONDEL_PASSWORD, or store them with `rondel profile set`",
        ));
    }
    if !given.contains("://") {
        return Ok(given.to_owned());
    }

    let invalid = |why: &str| failure(format!("`{given}` {why}"), "give a URL such as http://127.0.0.1:8093");
    let url: Uri = given.parse().map_err(|_| invalid("is not a valid URL"))?;
    let default_port = match url.scheme_str() {
        Some("http") => 80,
        Some("https") if has_ca => 443,
        Some("https") => {
            return Err(failure(
                format!("`{given}` needs TLS, and RONDEL_CA is not set"),
                "write what `rondel security ca` prints, or your own CA, into a file, and name it in RONDEL_CA",
            ));
        }
        _ => return Err(invalid("is neither an http:// nor an https:// URL")),
    };
    if url.path() != "/" || url.query().is_some() {
        return Err(invalid("has a path or a query"));
    }

    let authority = url.authority().ok_or_else(|| invalid("has no host"))?;
    Ok(match authority.as_str() == authority.host() {
        true => format!("{authority}:{default_port}"),
        false => authority.to_string(),
    })
}

fn checked(address: String) -> anyhow::Result<String> {
    split(&address)?;
    Ok(address)
}

/// Splits `host:port`. An IPv6 host keeps its brackets.
pub(super) fn split(address: &str) -> anyhow::Result<(&str, u16)> {
    let (host, port) =
        address.rsplit_once(':').with_context(|| format!("`{address}` has no port; give HOST:PORT"))?;
    let port = port.parse().ok().filter(|_| !host.is_empty());
    Ok((host, port.with_context(|| format!("invalid address `{address}`: expected HOST:PORT"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_becomes_its_host_and_port() {
        for (given, address) in [
            ("a:1", "a:1"),
            ("http://a:1", "a:1"),
            ("HTTP://a:1/", "a:1"),
            ("http://a:1/#members", "a:1"),
            ("https://[::1]:2/", "[::1]:2"),
            ("http://a", "a:80"),
            ("https://[::1]", "[::1]:443"),
        ] {
            assert_eq!(host_and_port(given, true).unwrap(), address, "{given}");
        }
    }

    #[test]
    fn a_url_that_cannot_be_honoured_is_refused_with_the_cause() {
        for (given, cause) in [
            ("https://a:1", "RONDEL_CA is not set"),
            ("http://a:1/metrics", "has a path"),
            ("ftp://a:1", "neither"),
            ("http://", "not a valid URL"),
            ("http://ann:secret@a:1", "no user or password"),
        ] {
            let error = host_and_port(given, false).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn no_url_yields_an_address_with_a_path_or_a_login() {
        let parts = [
            "http://", "https://", "://", "a", ":", "1", "99999", "/", "[", "::1", "]", "@", "?", "#", "é",
            " ",
        ];
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let rest: String = (0..rng.usize(..6)).map(|_| parts[rng.usize(..parts.len())]).collect();
            if let Ok(address) = host_and_port(&format!("{}{rest}", parts[rng.usize(..3)]), true) {
                assert!(!address.contains(['/', '@', '?', '#']), "{rest}: {address}");
            }
        }
    }
}
