//! Configuration values: their kinds, and how each is parsed.

use super::check_filter;
use rondel_admin::api::security::networks;
use rondel_core::node::{Host, HostPort};
use rondel_kv::PropsChange;
use rondel_server::webhooks::WebhookUrl;
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

/// What a key's value may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A short name without spaces.
    Name,
    /// A path; relative to the working directory.
    Path,
    /// An IP address and a port.
    Address,
    /// An IP address and a port, or the word `none`.
    AddressOrNone,
    /// An IP address.
    Host,
    /// Text that is never shown.
    Secret,
    /// A whole number.
    Count {
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A whole number that is a power of two.
    PowerOfTwo {
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// An amount of memory or disk, such as `64MiB`.
    Bytes {
        /// The minimum.
        min: u64,
    },
    /// Networks, such as `10.0.0.0/8`, with commas between them; or the word `none`.
    Networks,
    /// Names of hosts, with commas between them.
    Hosts,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A log filter.
    Filter,
    /// The bucket property of this name.
    Property(&'static str),
    /// A domain name in lower case.
    Domain,
    /// One label of a domain name, in lower case.
    Label,
    /// A host name or IP address and a port, or the word `none`.
    EndpointOrNone,
    /// Seconds, or a number with a unit, such as `12h`.
    Duration,
    /// An `http` or `https` URL, which is never shown.
    Url,
    /// Names of users, with commas between them; or `*`.
    Users,
    /// `http` or `https` URLs, with commas between them. They are never shown.
    Urls,
    /// An IP address or a host name.
    HostOrName,
    /// Host names or IP addresses of members, each with a port, with commas between them.
    Seeds,
}

/// A value that fits its key's kind.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// A name, secret, choice, list or filter.
    Text(String),
    /// A path.
    Path(PathBuf),
    /// An IP address and a port.
    Address(SocketAddr),
    /// An IP address.
    Host(IpAddr),
    /// A number, or an amount in bytes or seconds.
    Number(u64),
}

/// The word that disables a listener, in place of its address.
pub(super) const NONE: &str = "none";
/// The longest name. Names appear in logs, labels and tables.
const NAME_BYTES_MAX: usize = 64;

impl Kind {
    /// Parses a value of this kind.
    ///
    /// # Errors
    /// What is wrong with it, as the end of a sentence that begins with the key's name.
    pub(crate) fn parse(self, text: &str) -> Result<Value, String> {
        match self {
            Self::Name => parse_name(text),
            Self::Path if text.is_empty() => Err("is empty; give a path".into()),
            Self::Path => Ok(Value::Path(PathBuf::from(text))),
            Self::Address => match text.parse() {
                Ok(address) => Ok(Value::Address(address)),
                Err(_) => Err(format!(
                    "is `{text}`; give an IP address and a port, such as 127.0.0.1:8087 or [::1]:8087"
                )),
            },
            Self::AddressOrNone if text == NONE => Ok(Value::Text(NONE.into())),
            Self::AddressOrNone => Self::Address.parse(text).map_err(|wrong| format!("{wrong}, or none")),
            Self::Host => match text.parse() {
                Ok(host) => Ok(Value::Host(host)),
                Err(_) => Err(format!("is `{text}`; give an IP address, such as 192.0.2.7")),
            },
            Self::HostOrName => match text.parse::<Host>() {
                Ok(host) => Ok(host.ip().map_or_else(|| Value::Text(text.into()), Value::Host)),
                Err(_) => Err(format!(
                    "is `{text}`; give an IP address or a host name without a port, such as 192.0.2.7 or db1.example.org"
                )),
            },
            Self::Seeds => match list_items(text).find(|seed| seed.parse::<HostPort>().is_err()) {
                None => Ok(text.parse().map_or_else(|_| Value::Text(text.into()), Value::Address)),
                Some(wrong) => Err(format!(
                    "has `{wrong}`; give hosts with the port of listen.cluster, such as db1.example.org:8099,192.0.2.7:8099"
                )),
            },
            Self::EndpointOrNone if text == NONE || is_endpoint(text) => Ok(Value::Text(text.into())),
            Self::EndpointOrNone => Err(format!(
                "is `{text}`; give a host and a port that clients can connect to, such as db1.example.org:8087 or \
                 [2001:db8::7]:8087, or none"
            )),
            Self::Secret | Self::Users => Ok(Value::Text(text.into())),
            Self::Url => text.parse::<WebhookUrl>().map(|_| Value::Text(text.into())).map_err(Into::into),
            Self::Urls => list_items(text)
                .try_for_each(|url| Self::Url.parse(url).map(drop))
                .map(|()| Value::Text(text.into())),
            Self::Duration => parse_seconds(text)
                .map(Value::Number)
                .ok_or_else(|| format!("is `{text}`; give seconds, or a duration such as 90m, 12h or 30d")),
            Self::Count { min, max } => parse_number(text, min, max),
            Self::PowerOfTwo { min, max } => match parse_number(text, min, max)? {
                Value::Number(number) if !number.is_power_of_two() => {
                    Err(format!("is {number}; give a power of two from {min} to {max}"))
                }
                value => Ok(value),
            },
            Self::Bytes { min } => match parse_bytes(text)? {
                bytes if bytes >= min => Ok(Value::Number(bytes)),
                _ => Err(format!("is `{text}`; give at least {min} bytes")),
            },
            Self::Networks => match networks(text) {
                Ok(_) => Ok(Value::Text(text.into())),
                Err(wrong) => {
                    Err(format!("has `{wrong}`; give networks such as 10.0.0.0/8,::1/128, or none"))
                }
            },
            Self::Hosts => match list_items(text).find(|name| !is_host(name)) {
                None => Ok(Value::Text(text.into())),
                Some(wrong) => Err(format!("has `{wrong}`; give names such as db.example.org,db")),
            },
            Self::Domain if is_domain(text) => Ok(Value::Text(text.into())),
            Self::Domain => Err(format!(
                "is `{text}`; give a domain name in lower case, without a scheme or port, such as s3.example.org"
            )),
            Self::Label if is_label(text) => Ok(Value::Text(text.into())),
            Self::Label => Err(format!(
                "is `{text}`; give 1 to 63 lower-case letters, digits and hyphens, such as eu-west-1"
            )),
            Self::Choice(words) if words.contains(&text) => Ok(Value::Text(text.into())),
            Self::Choice(words) => Err(format!("is `{text}`; give one of {}", words.join(", "))),
            Self::Property(name) => match PropsChange::default().set_text(name, text) {
                Ok(()) => Ok(Value::Text(text.into())),
                Err(wrong) => Err(wrong.why),
            },
            Self::Filter => match check_filter(text) {
                Ok(()) => Ok(Value::Text(text.into())),
                Err(error) => Err(format!("is invalid: {error}")),
            },
        }
    }

    /// Whether a file may give the value as a number instead of a string.
    pub(crate) fn may_be_number(self) -> bool {
        matches!(self, Self::Bytes { .. } | Self::Duration | Self::Property(_))
    }

    /// Whether a file may give the value as a boolean instead of a string.
    pub(crate) fn may_be_truth(self) -> bool {
        matches!(self, Self::Property(_)) || matches!(self, Self::Choice(words) if words.contains(&"true"))
    }

    /// Whether a file gives it as a number rather than as a string.
    pub(crate) fn is_number(self) -> bool {
        matches!(self, Self::Count { .. } | Self::PowerOfTwo { .. })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name => out.write_str("name"),
            Self::Path => out.write_str("path"),
            Self::Address => out.write_str("address:port"),
            Self::AddressOrNone => out.write_str("address:port, or none"),
            Self::Host => out.write_str("address"),
            Self::EndpointOrNone => out.write_str("host:port, or none"),
            Self::HostOrName => out.write_str("address or host name"),
            Self::Seeds => out.write_str("host:port, with commas between several"),
            Self::Secret => out.write_str("secret text"),
            Self::Count { min, max } => write!(out, "number from {min} to {max}"),
            Self::PowerOfTwo { min, max } => write!(out, "power of two from {min} to {max}"),
            Self::Bytes { .. } => out.write_str("amount such as 64MiB"),
            Self::Networks => out.write_str("networks, or none"),
            Self::Hosts => out.write_str("host names"),
            Self::Duration => out.write_str("duration such as 12h"),
            Self::Url => out.write_str("http or https URL"),
            Self::Urls => out.write_str("http or https URLs"),
            Self::Users => out.write_str("user names, or *"),
            Self::Domain => out.write_str("domain name"),
            Self::Label => out.write_str("lower-case name"),
            Self::Choice(words) => out.write_str(&words.join(" | ")),
            Self::Filter => out.write_str("log level or list"),
            Self::Property(name) => write!(out, "as the bucket property {name}"),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => out.write_str(text),
            Self::Path(path) => path.display().fmt(out),
            Self::Address(address) => address.fmt(out),
            Self::Host(host) => host.fmt(out),
            Self::Number(number) => number.fmt(out),
        }
    }
}

/// Splits a comma-separated list.
pub(crate) fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Whether a name is valid in a certificate. The first label may be the wildcard `*`.
fn is_host(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_part = |part: &str| (1..=63).contains(&part.len()) && part.bytes().all(fits);
    name.len() <= 253 && name.strip_prefix("*.").unwrap_or(name).split('.').all(is_part)
}

/// Whether a text is a `host:port` that a client can connect to.
fn is_endpoint(text: &str) -> bool {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return address.port() != 0 && !address.ip().is_unspecified();
    }
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let is_name = is_host(host) && !host.starts_with('*');
        is_name && !port.starts_with('+') && port.parse::<std::num::NonZeroU16>().is_ok()
    })
}

/// Whether a text is a domain name in lower case. An IPv4 address is not.
fn is_domain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_label) && text.parse::<IpAddr>().is_err()
}

fn is_label(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(fits)
}

fn parse_name(text: &str) -> Result<Value, String> {
    let fits = |byte: u8| byte.is_ascii_graphic();
    if text.is_empty() || text.len() > NAME_BYTES_MAX || !text.bytes().all(fits) {
        return Err(format!("is `{text}`; give 1 to {NAME_BYTES_MAX} visible ASCII characters"));
    }
    Ok(Value::Text(text.into()))
}

/// Checks what stands in place of a key's `NAME`. It must survive the round trip through a variable's name.
pub(super) fn check_section_name(name: &str) -> Result<(), String> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(fits) {
        return Ok(());
    }
    Err(format!(
        "has the name `{name}`; give 1 to {NAME_BYTES_MAX} lower-case letters, digits, hyphens and underscores"
    ))
}

/// Parses a duration in the syntax of the bucket property `ttl`.
fn parse_seconds(text: &str) -> Option<u64> {
    let mut change = PropsChange::default();
    change.set_text("ttl", text).ok()?;
    change.to_json()["ttl"].as_u64()
}

fn parse_number(text: &str, min: u64, max: u64) -> Result<Value, String> {
    match text.parse::<u64>() {
        Ok(number) if (min..=max).contains(&number) => Ok(Value::Number(number)),
        _ => Err(format!("is `{text}`; give a whole number from {min} to {max}")),
    }
}

/// Parses an amount such as `64MiB` or `1 gb` into bytes.
///
/// # Errors
/// What is wrong, as the end of a sentence that begins with the setting's name.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let (digits, unit) = split_unit(text);
    let unit_bytes: u64 = match &*unit.to_ascii_lowercase() {
        "" | "b" => 1,
        "kib" => 1 << 10,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "k" | "m" | "g" | "t" | "ki" | "mi" | "gi" | "ti" => {
            return Err(format!("is `{text}`, and `{unit}` is not a unit; give {}", spellings(digits, unit)));
        }
        _ => return Err(format!("is `{text}`, and `{unit}` is not a unit; give one such as MiB or MB")),
    };
    let amount = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_bytes));
    amount.ok_or_else(|| format!("is `{text}`; give a whole number and its unit, such as 64MiB"))
}

/// Parses a rate such as `10MiB` into bytes per second.
///
/// # Errors
/// As [`parse_bytes`]. A unit such as `Mb` is refused too, because network speeds are given in bits with that spelling.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    let (digits, unit) = split_unit(text);
    if unit.starts_with(|prefix: char| prefix.is_ascii_uppercase()) && unit.ends_with('b') {
        return Err(format!(
            "is `{text}`, which may mean bits or bytes; give {} for bytes, or {} for bits",
            spellings(digits, unit),
            bytes / 8
        ));
    }
    Ok(bytes)
}

fn split_unit(text: &str) -> (&str, &str) {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic() || letter == ' ');
    (digits, text[digits.len()..].trim())
}

/// The binary and the decimal spelling of an amount whose unit begins with a prefix such as `M`.
fn spellings(digits: &str, unit: &str) -> String {
    let prefix = unit[..1].to_ascii_uppercase();
    format!("{digits}{prefix}iB or {digits}{prefix}B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_outside_its_kind_is_refused_with_what_to_give() {
        for (kind, text, told) in [
            (Kind::Address, "localhost", "an IP address and a port"),
            (Kind::Address, "127.0.0.1:70000", "an IP address and a port"),
            (Kind::AddressOrNone, "off", "127.0.0.1:8087 or [::1]:8087, or none"),
            (Kind::EndpointOrNone, "db1", "a host and a port"),
            (Kind::EndpointOrNone, "db1:0", "a host and a port"),
            (Kind::EndpointOrNone, "0.0.0.0:8087", "a host and a port"),
            (Kind::EndpointOrNone, "::1:8087", "a host and a port"),
            (Kind::HostOrName, "db1:8099", "without a port"),
            (Kind::Seeds, "db1:8099,db2", "has `db2`"),
            (Kind::Host, "127.0.0.1:80", "an IP address"),
            (Kind::Count { min: 1, max: 7 }, "0", "from 1 to 7"),
            (Kind::Count { min: 1, max: 7 }, "-1", "from 1 to 7"),
            (Kind::PowerOfTwo { min: 8, max: 64 }, "48", "a power of two from 8 to 64"),
            (Kind::Choice(&["text", "json"]), "yaml", "one of text, json"),
            (Kind::Bytes { min: 1024 }, "1", "at least 1024 bytes"),
            (Kind::Bytes { min: 1024 }, "64M", "`M` is not a unit; give 64MiB or 64MB"),
            (Kind::Bytes { min: 1024 }, "2Gi", "give 2GiB or 2GB"),
            (Kind::Bytes { min: 1024 }, "2 quarts", "give one such as MiB"),
            (Kind::Bytes { min: 1024 }, "1.5GiB", "a whole number"),
            (Kind::Bytes { min: 1024 }, "99999999999TiB", "such as 64MiB"),
            (Kind::Name, "two words", "visible ASCII"),
            (Kind::Hosts, "db,db..org", "has `db..org`"),
            (Kind::Hosts, "db:8087", "has `db:8087`"),
            (Kind::Path, "", "a path"),
            (Kind::Domain, "https://s3.example.org", "without a scheme or port"),
            (Kind::Domain, "s3.example.org:8080", "without a scheme or port"),
            (Kind::Domain, "192.0.2.7", "a domain name"),
            (Kind::Label, "EU west", "lower-case letters"),
        ] {
            let error = kind.parse(text).unwrap_err();
            assert!(error.contains(told), "{kind:?} {text}: {error}");
        }
    }

    #[test]
    fn a_value_of_its_kind_is_taken() {
        assert_eq!(Kind::Count { min: 1, max: 7 }.parse("7"), Ok(Value::Number(7)));
        assert_eq!(Kind::Bytes { min: 1 }.parse("64MiB"), Ok(Value::Number(64 << 20)));
        assert_eq!(Kind::Bytes { min: 1 }.parse("7"), Ok(Value::Number(7)));
        assert_eq!(
            Kind::Bytes { min: 1 }.parse("8Mb"),
            Ok(Value::Number(8_000_000)),
            "memory is never in bits"
        );
        for text in ["8MB", "8mb", "8000000", "8000000b"] {
            assert_eq!(parse_rate(text), Ok(8_000_000), "{text}");
        }
        assert!(parse_rate("80Mb").unwrap_err().ends_with("80MiB or 80MB for bytes, or 10000000 for bits"));
        assert!(Kind::Hosts.parse("db, *.db.example.org").is_ok());
        assert_eq!(Kind::Bytes { min: 1 }.parse("128MB"), Ok(Value::Number(128_000_000)));
        assert_eq!(Kind::Bytes { min: 1 }.parse("1 gib"), Ok(Value::Number(1 << 30)));
        assert_eq!(Kind::AddressOrNone.parse("none"), Ok(Value::Text("none".into())));
        assert_eq!(Kind::Host.parse("::1").unwrap().to_string(), "::1");
        assert_eq!(Kind::Address.parse("[::1]:80").unwrap().to_string(), "[::1]:80");
    }
}
