//! Server selection for client commands: explicit addresses, or the nodes of a local cluster. A flag for either
//! overrides the environment.

use crate::{
    admin_client,
    cluster_file::{ClusterFileNode, DIR_DEFAULT, read_cluster_file},
    failure::{Kind, failure, failure_of},
};
use anyhow::Context;
use clap::Args;
use hyper::Uri;
use std::{
    env,
    path::{Path, PathBuf},
};

/// The fallback Protocol Buffers address: the default of `listen.pb`.
const PB_DEFAULT: &str = "127.0.0.1:8087";
/// The fallback admin address: the default of `listen.admin`.
const ADMIN_DEFAULT: &str = "127.0.0.1:8093";
/// The environment variables for Protocol Buffers and admin addresses.
const PB_VARIABLE: &str = "RONDEL_HOSTS";
const ADMIN_VARIABLE: &str = "RONDEL_ADMIN";
/// The environment variable without which a command cannot use TLS.
const CA_VARIABLE: &str = "RONDEL_CA";

/// Flags that name a local cluster.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct LocalCluster {
    /// The directory of a local cluster made by `rondel dev` [default: ./rondel-dev, if it is there]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

/// Flags that name Protocol Buffers servers.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct PbHosts {
    /// Servers to use, in this order of preference [env: RONDEL_HOSTS] [default: those of the local cluster, or
    /// 127.0.0.1:8087]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    hosts: Vec<String>,
    #[command(flatten)]
    local: LocalCluster,
}

/// Flags that name an admin listener.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct AdminHosts {
    /// Admin listeners to query, also as http:// or https:// URLs: each node reports its own state; --health uses the
    /// first that answers [env: RONDEL_ADMIN] [default: those of the local cluster, or 127.0.0.1:8093]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    admin: Vec<String>,
    #[command(flatten)]
    local: LocalCluster,
}

/// Flags that name one thing of a cluster.
#[derive(Args, Debug)]
pub(crate) struct ByName {
    /// The name of the node
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) hosts: AdminHosts,
}

impl PbHosts {
    /// The servers, at least one.
    ///
    /// # Errors
    /// An address is invalid, or the named local cluster is not running.
    pub(crate) fn resolve(&self) -> anyhow::Result<Vec<String>> {
        let named = named(&self.hosts, &self.local, env::var(PB_VARIABLE).ok());
        if let Some((scheme, _)) = named.iter().find_map(|host| host.split_once("://")) {
            return Err(failure(
                format!("--hosts and {PB_VARIABLE} take HOST:PORT, not a URL ({scheme}://)"),
                format!(
                    "name a Protocol Buffers listener, such as {PB_DEFAULT}; the URL of an admin listener goes to --admin"
                ),
            ));
        }
        resolve(&named, &self.local, PB_DEFAULT, |node| &node.pb)
    }

    /// Returns the admin listeners of the same cluster: `admin`, or those that come from the same source as these
    /// servers. Returns `None` if the user has named only one kind, since the other's default may be another cluster.
    pub(crate) fn admin_hosts(&self, admin: &[String]) -> Option<AdminHosts> {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_same_source = self.hosts.is_empty()
            && (self.local.dir.is_some() || is_set(PB_VARIABLE) == is_set(ADMIN_VARIABLE));
        (!admin.is_empty() || is_same_source)
            .then(|| AdminHosts { admin: admin.to_vec(), local: self.local.clone() })
    }
}

impl AdminHosts {
    /// Selects the admin listeners of the local cluster in `dir`.
    pub(crate) fn of_local(dir: &Path) -> Self {
        Self { admin: Vec::new(), local: LocalCluster { dir: Some(dir.to_owned()) } }
    }

    /// Selects one admin listener.
    pub(crate) fn of_address(address: &str) -> Self {
        Self { admin: vec![address.to_owned()], local: LocalCluster::default() }
    }

    /// The admin listeners, at least one.
    ///
    /// # Errors
    /// As [`PbHosts::resolve`], or the user's credentials or timeout can't be used.
    pub(crate) fn resolve(&self) -> anyhow::Result<Vec<String>> {
        // Check the environment now, or an invalid variable would make every node look unreachable.
        admin_client::from_environment()?;
        let has_ca = env::var_os(CA_VARIABLE).is_some_and(|path| !path.is_empty());
        let named: anyhow::Result<Vec<_>> =
            self.named().iter().map(|host| admin_address(host, has_ca)).collect();
        resolve(&named?, &self.local, ADMIN_DEFAULT, |node| &node.admin)
    }

    /// The nodes of the local cluster that do not run, unless admin listeners were named.
    ///
    /// # Errors
    /// The local cluster can't be read.
    pub(crate) fn stopped(&self) -> anyhow::Result<Vec<String>> {
        let dir = self.local.dir.as_deref().unwrap_or(Path::new(DIR_DEFAULT));
        let cluster = if self.named().is_empty() { read_cluster_file(dir)? } else { None };
        let nodes = cluster.map(|cluster| cluster.nodes).unwrap_or_default();
        Ok(nodes.into_iter().filter(|node| node.pid.is_none()).map(|node| node.name).collect())
    }

    fn named(&self) -> Vec<String> {
        named(&self.admin, &self.local, env::var(ADMIN_VARIABLE).ok())
    }
}

/// Returns the explicit addresses, if any. The environment applies only if no flag selects servers.
fn named(flag: &[String], local: &LocalCluster, variable: Option<String>) -> Vec<String> {
    let variable = variable.filter(|_| flag.is_empty() && local.dir.is_none()).unwrap_or_default();
    let of_variable = variable.split(',').map(str::trim).filter(|host| !host.is_empty()).map(str::to_owned);
    flag.iter().map(|host| host.trim().to_owned()).chain(of_variable).collect()
}

/// Turns the URL of an admin listener into `host:port`. Other text is returned unchanged.
///
/// The scheme never weakens a connection: with a CA the client uses TLS even for `http://`, and without one `https://` is
/// refused.
fn admin_address(given: &str, has_ca: bool) -> anyhow::Result<String> {
    if !given.contains("://") {
        return Ok(given.to_owned());
    }
    if given.contains('@') {
        // The error does not quote the URL, which may hold a password.
        return Err(failure(
            "the URL of an admin listener takes no user or password",
            "set RONDEL_USER and RONDEL_PASSWORD",
        ));
    }
    let invalid =
        |why: &str| failure(format!("`{given}` {why}"), format!("give a URL such as http://{ADMIN_DEFAULT}"));
    let url: Uri = given.parse().map_err(|_| invalid("is not a valid URL"))?;
    let default_port = match url.scheme_str() {
        Some("http") => 80,
        Some("https") if has_ca => 443,
        Some("https") => {
            return Err(failure(
                format!("`{given}` needs TLS, and {CA_VARIABLE} is not set"),
                format!(
                    "write what `rondel security ca` prints, or your own CA, into a file, and name it in {CA_VARIABLE}"
                ),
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

fn resolve(
    named: &[String],
    local: &LocalCluster,
    default: &str,
    address: impl Fn(&ClusterFileNode) -> &String,
) -> anyhow::Result<Vec<String>> {
    if !named.is_empty() {
        named.iter().try_for_each(|host| check(host))?;
        return Ok(named.to_vec());
    }
    let dir = local.dir.as_deref().unwrap_or(Path::new(DIR_DEFAULT));
    let cluster = read_cluster_file(dir)?;
    if cluster.is_none() && local.dir.is_none() {
        return Ok(vec![default.to_owned()]);
    }
    let nodes = cluster.map(|cluster| cluster.nodes).unwrap_or_default();
    let running = nodes.iter().filter(|node| node.pid.is_some()).map(|node| address(node).clone());
    match running.collect::<Vec<_>>() {
        running if !running.is_empty() => Ok(running),
        _ => Err(failure_of(
            Kind::Unavailable,
            format!("no node of the local cluster in {} is running", dir.display()),
            format!(
                "start it with `rondel dev --dir {}`, or a node of it with `rondel dev start NODE`, or name a server of \
                 another cluster",
                dir.display()
            ),
        )),
    }
}

fn check(host: &str) -> anyhow::Result<()> {
    let (name, port) =
        host.rsplit_once(':').with_context(|| format!("`{host}` has no port; give HOST:PORT"))?;
    if name.is_empty() || port.parse::<u16>().is_err() {
        anyhow::bail!("invalid address `{host}`: expected HOST:PORT");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn hosts(named: &[&str], dir: Option<&Path>) -> PbHosts {
        let hosts = named.iter().map(ToString::to_string).collect();
        PbHosts { hosts, local: LocalCluster { dir: dir.map(Path::to_path_buf) } }
    }

    #[test]
    fn named_servers_win_and_must_be_addresses() {
        assert_eq!(hosts(&["a:1", "[::1]:2"], None).resolve().unwrap(), ["a:1", "[::1]:2"]);
        for wrong in ["a", "a:", ":1", "a:99999"] {
            assert!(hosts(&[wrong], None).resolve().unwrap_err().to_string().contains(wrong));
        }
    }

    #[test]
    fn named_servers_are_not_paired_with_a_default_admin_listener() {
        assert!(hosts(&["a:1"], None).admin_hosts(&[]).is_none());
        assert_eq!(hosts(&["a:1"], None).admin_hosts(&["a:2".into()]).unwrap().named(), ["a:2"]);
        assert!(hosts(&[], Some(Path::new("dir"))).admin_hosts(&[]).is_some());
    }

    #[test]
    fn any_flag_goes_before_the_environment() {
        let (of_flag, of_variable) = (["a:1".to_owned()], Some("b:2, c:3,".to_owned()));
        let somewhere = LocalCluster { dir: Some("dir".into()) };
        let nowhere = LocalCluster::default();
        assert_eq!(named(&of_flag, &nowhere, of_variable.clone()), ["a:1"]);
        assert!(named(&[], &somewhere, of_variable.clone()).is_empty(), "the local cluster is asked");
        assert_eq!(named(&[], &nowhere, of_variable), ["b:2", "c:3"]);
        assert!(named(&[], &nowhere, Some(String::new())).is_empty(), "an empty variable is none");
    }

    #[test]
    fn a_local_cluster_gives_the_nodes_that_run() {
        let folder = tempfile::tempdir().unwrap();
        let node = |name: &str, pid: &str| {
            format!(r#"{{"name":"{name}","pid":{pid},"dir":"d","pb":"{name}:1","admin":"{name}:2"}}"#)
        };
        let text = format!(r#"{{"nodes":[{},{}]}}"#, node("node1", "null"), node("node2", "7"));
        fs::write(folder.path().join("cluster.json"), text).unwrap();
        assert_eq!(hosts(&[], Some(folder.path())).resolve().unwrap(), ["node2:1"]);
    }

    #[test]
    fn a_named_local_cluster_that_does_not_run_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let error = hosts(&[], Some(folder.path())).resolve().unwrap_err();
        assert!(error.to_string().contains("no node of the local cluster"), "{error}");
    }

    #[test]
    fn the_url_of_an_admin_listener_becomes_its_address() {
        for (given, address) in [
            ("a:1", "a:1"),
            ("http://a:1", "a:1"),
            ("HTTP://a:1/", "a:1"),
            ("http://a:1/#members", "a:1"),
            ("https://[::1]:2/", "[::1]:2"),
            ("http://a", "a:80"),
            ("https://[::1]", "[::1]:443"),
        ] {
            assert_eq!(admin_address(given, true).unwrap(), address, "{given}");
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
            let error = admin_address(given, false).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        }
        let error = hosts(&["http://a:1"], None).resolve().unwrap_err().to_string();
        assert!(error.contains("HOST:PORT, not a URL"), "{error}");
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
            if let Ok(address) = admin_address(&format!("{}{rest}", parts[rng.usize(..3)]), true) {
                assert!(!address.contains(['/', '@', '?', '#']), "{rest}: {address}");
            }
        }
    }
}
