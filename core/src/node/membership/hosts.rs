//! Host names in a node's configuration: their syntax, and their resolution.
//!
//! Names never leave the node. Gossip and the cluster state hold only IP addresses, so no request waits for DNS.

use crate::env::Env;
use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    pin::pin,
    str::FromStr,
    time::Duration,
};

/// A lookup that takes longer is logged. The C library waits 5 s for each name server.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

/// An IP address or a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A name for the system's resolver.
    Name(String),
}

/// A host and a port, written as `db1.example.org:8099`, `192.0.2.7:8099` or `[2001:db8::7]:8099`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    pub(super) host: Host,
    pub(super) port: u16,
}

/// A text is not a [`Host`] or a [`HostPort`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseHostError {
    /// The host is malformed.
    #[error("expected a host name or an IP address")]
    Host,
    /// The port is missing or out of range.
    #[error("expected HOST:PORT, with a port from 1 to 65535")]
    Port,
}

impl Host {
    /// Returns the IP address, unless this is a name.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Name(_) => None,
        }
    }

    /// Returns this host with a port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> HostPort {
        HostPort { host: self.clone(), port }
    }

    /// Returns the host's addresses, sorted. A slow lookup is logged but not abandoned, because the system's resolver
    /// can't be cancelled, and repeated lookups would pile up threads.
    ///
    /// # Errors
    /// The name does not resolve.
    pub async fn lookup(&self, env: &Env) -> io::Result<Vec<IpAddr>> {
        let name = match self {
            Self::Ip(ip) => return Ok(vec![*ip]),
            Self::Name(name) => name,
        };

        let mut lookup = pin!(env.resolve(name));
        let mut ips = match env.timeout(SLOW_LOOKUP, &mut lookup).await {
            Ok(answer) => answer?,
            Err(_) => {
                tracing::warn!(name, "the DNS resolver is slow to answer");
                lookup.await?
            }
        };

        ips.sort_unstable();
        ips.dedup();
        Ok(ips)
    }
}

impl FromStr for Host {
    type Err = ParseHostError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(ip) => Ok(Self::Ip(ip)),
            Err(_) if is_host_name(text) => Ok(Self::Name(text.to_owned())),
            Err(_) => Err(ParseHostError::Host),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(out),
            Self::Name(name) => name.fmt(out),
        }
    }
}

impl HostPort {
    /// Returns the host.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Parses a comma-separated list, which may be empty.
    ///
    /// # Errors
    /// The first malformed item's.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, ParseHostError> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::parse).collect()
    }
}

impl From<SocketAddr> for HostPort {
    fn from(addr: SocketAddr) -> Self {
        Self { host: Host::Ip(addr.ip()), port: addr.port() }
    }
}

impl FromStr for HostPort {
    type Err = ParseHostError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(addr) = text.parse::<SocketAddr>() {
            return Ok(addr.into());
        }

        let (name, port) = text.rsplit_once(':').ok_or(ParseHostError::Port)?;
        let port: NonZeroU16 = port.parse().map_err(|_| ParseHostError::Port)?;
        if !is_host_name(name) {
            return Err(ParseHostError::Host);
        }
        Ok(Self { host: Host::Name(name.to_owned()), port: port.get() })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => SocketAddr::new(*ip, self.port).fmt(out),
            Host::Name(name) => write!(out, "{name}:{}", self.port),
        }
    }
}

/// Whether a text is a host name (RFC 1123 §2.1). Underscores are allowed, since the names of containers have them.
fn is_host_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(fits);
    // The C library would read the mistyped address 10.0.7 as 10.0.0.7.
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');

    name.len() <= 253 && name.split('.').all(is_label) && !is_numeric
}
