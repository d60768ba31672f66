//! Server selection for client commands: the flags that name a cluster, and the listeners that they lead to.
//!
//! [`source`] chooses among flags, the environment, profiles and the local cluster. If the chosen addresses are not of
//! the kind that a command needs, [`discovery`] asks their nodes.

mod addresses;
mod discovery;
mod effect;
mod health;
mod probe;
mod source;

pub(crate) use addresses::Addresses;
pub(crate) use discovery::Location;
pub(crate) use effect::CommandEffect;

use crate::{
    admin_client,
    args::format_of,
    cluster_file::{ClusterFileNode, DIR_DEFAULT, read_cluster_file},
    credentials,
    failure::{Kind, failure, failure_of},
    help::CONNECTION_OPTIONS,
    output::Output,
    rt,
};
use addresses::Listener;
use clap::{Args, builder::NonEmptyStringValueParser};
use source::{PROFILE_VARIABLE, Source};
use std::{
    env,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// Flags that name a cluster, whichever listener a command needs.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct ClusterFlags {
    /// Nodes, as URLs of their HTTP or admin listeners; their other listeners are discovered [env: RONDEL_URL]
    #[arg(long, value_name = "URL", value_delimiter = ',', conflicts_with = "dir")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    pub(crate) url: Vec<String>,
    /// Use the addresses and credentials of this profile [env: RONDEL_PROFILE] [default: that of `rondel profile use`]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "dir"], value_parser = NonEmptyStringValueParser::new())]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    pub(crate) profile: Option<String>,
    /// The directory of a local cluster made by `rondel dev` [default: ./rondel-dev, if it is there]
    #[arg(long, value_name = "DIR", help_heading = CONNECTION_OPTIONS)]
    pub(crate) dir: Option<PathBuf>,
}

/// Flags that name Protocol Buffers servers.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct PbHosts {
    /// Servers to use, in this order of preference [env: RONDEL_HOSTS] [default: discovered, or those of the local
    /// cluster, or 127.0.0.1:8087]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    hosts: Vec<String>,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[arg(skip)]
    resolved: OnceLock<Vec<String>>,
    #[arg(skip)]
    answering: OnceLock<Vec<String>>,
}

/// Flags that name an admin listener.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct AdminHosts {
    /// Admin listeners to query, also as http:// or https:// URLs [env: RONDEL_ADMIN] [default: discovered, or
    /// those of the local cluster, or 127.0.0.1:8093]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    admin: Vec<String>,
    #[command(flatten)]
    cluster: ClusterFlags,
    /// The `--hosts` of a command that needs both kinds of listener.
    #[arg(skip)]
    pb_hosts: Vec<String>,
    #[arg(skip)]
    resolved: OnceLock<Vec<String>>,
}

/// Flags that lead to HTTP listeners.
#[derive(Args, Debug)]
pub(crate) struct HttpHosts {
    /// Nodes, by their Protocol Buffers listeners [env: RONDEL_HOSTS]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    hosts: Vec<String>,
    /// Nodes, by their admin listeners [env: RONDEL_ADMIN]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = CONNECTION_OPTIONS)]
    admin: Vec<String>,
    #[command(flatten)]
    cluster: ClusterFlags,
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
    /// The servers, at least one. Call it before reading the [`credentials`], since it selects the profile.
    ///
    /// # Errors
    /// An address or the profile is invalid, discovery fails, or the named local cluster is not running.
    pub(crate) fn resolve(&self) -> anyhow::Result<Vec<String>> {
        self.resolve_beside(&[])
    }

    /// As [`resolve`](Self::resolve), for a command that also has the flag `--admin`.
    pub(crate) fn resolve_beside(&self, admin: &[String]) -> anyhow::Result<Vec<String>> {
        self.cluster.resolve(
            Listener::Pb,
            self.cluster.source(Listener::Pb, &self.hosts, admin),
            &self.resolved,
        )
    }

    /// As [`resolve_beside`](Self::resolve_beside), without the servers that are frozen now.
    pub(crate) fn answering(&self, admin: &[String]) -> anyhow::Result<Vec<String>> {
        let hosts = self.resolve_beside(admin)?;
        Ok(self.answering.get_or_init(|| health::without_silent(Listener::Pb, hosts)).clone())
    }

    /// Whether the servers are those of a cluster of `rondel dev`.
    pub(crate) fn is_local_cluster(&self) -> bool {
        let is_named = self
            .cluster
            .addresses(self.cluster.source(Listener::Pb, &self.hosts, &[]))
            .is_ok_and(|it| it.is_some());
        !is_named && read_cluster_file(self.cluster.local_dir()).is_ok_and(|cluster| cluster.is_some())
    }

    /// Asks a server for its admin listener. Returns none that is a guess, and prints nothing.
    pub(crate) async fn admin_beside(&self) -> Option<String> {
        let location = self.beside(Listener::Admin).await?;
        location.warning.is_none().then_some(location.address)
    }

    /// Asks a server for its HTTP listener, and prints nothing.
    pub(crate) async fn http_beside(&self) -> Option<Location> {
        self.beside(Listener::Http).await
    }

    async fn beside(&self, wanted: Listener) -> Option<Location> {
        let timeout = admin_client::timeout().ok()?;
        for host in self.resolve().ok()? {
            if let Ok(Some(location)) = rt::timeout(timeout, discovery::beside(wanted, &host)).await {
                return Some(location);
            }
        }
        None
    }

    /// Returns the HTTP listeners of the same cluster.
    pub(crate) fn http_hosts(&self, admin: &[String]) -> HttpHosts {
        HttpHosts { hosts: self.hosts.clone(), admin: admin.to_vec(), cluster: self.cluster.clone() }
    }

    /// Returns the admin listeners of the same cluster: `admin`, or those that the other flags lead to.
    pub(crate) fn admin_hosts(&self, admin: &[String]) -> AdminHosts {
        AdminHosts {
            admin: admin.to_vec(),
            cluster: self.cluster.clone(),
            pb_hosts: self.hosts.clone(),
            resolved: OnceLock::new(),
        }
    }
}

impl AdminHosts {
    /// Selects the admin listeners of the local cluster in `dir`.
    pub(crate) fn of_local(dir: &Path) -> Self {
        Self {
            cluster: ClusterFlags { dir: Some(dir.to_owned()), ..ClusterFlags::default() },
            ..Self::default()
        }
    }

    /// Selects one admin listener.
    pub(crate) fn of_address(address: &str) -> Self {
        Self { admin: vec![address.to_owned()], ..Self::default() }
    }

    /// The admin listeners, at least one.
    ///
    /// # Errors
    /// As [`PbHosts::resolve`], or the user's credentials or timeout can't be used.
    pub(crate) fn resolve(&self) -> anyhow::Result<Vec<String>> {
        let hosts = self.cluster.resolve(Listener::Admin, self.source(), &self.resolved)?;
        // Check the environment now, or an invalid variable would make every node look unreachable.
        admin_client::from_environment()?;
        Ok(hosts)
    }

    /// As [`resolve`](Self::resolve), without the listeners that are frozen now.
    pub(crate) fn answering(&self) -> anyhow::Result<Vec<String>> {
        Ok(health::without_silent(Listener::Admin, self.resolve()?))
    }

    /// The nodes of the local cluster that do not run, unless another cluster was named.
    ///
    /// # Errors
    /// The local cluster can't be read.
    pub(crate) fn stopped(&self) -> anyhow::Result<Vec<String>> {
        if self.cluster.addresses(self.source())?.is_some() {
            return Ok(Vec::new());
        }
        let nodes =
            read_cluster_file(self.cluster.local_dir())?.map(|cluster| cluster.nodes).unwrap_or_default();
        Ok(nodes.into_iter().filter(|node| node.pid.is_none()).map(|node| node.name).collect())
    }

    fn source(&self) -> Source {
        self.cluster.source(Listener::Admin, &self.pb_hosts, &self.admin)
    }
}

impl HttpHosts {
    /// The HTTP listeners, at least one.
    ///
    /// # Errors
    /// As [`PbHosts::resolve`].
    pub(crate) fn resolve(&self) -> anyhow::Result<Vec<String>> {
        let source = self.cluster.source(Listener::Http, &self.hosts, &self.admin);
        self.cluster.resolve(Listener::Http, source, &OnceLock::new())
    }
}

impl ClusterFlags {
    fn source(&self, wanted: Listener, hosts: &[String], admin: &[String]) -> Source {
        let flags = Addresses { url: self.url.clone(), hosts: hosts.to_vec(), admin: admin.to_vec() };
        source::select(wanted, flags, self, |name| env::var(name).ok())
    }

    /// Returns the addresses of a source, or `None` for the local cluster. A profile's credentials take effect.
    fn addresses(&self, source: Source) -> anyhow::Result<Option<Addresses>> {
        let name = match source {
            Source::Named(addresses) => return Ok(Some(addresses)),
            Source::Local => return Ok(None),
            Source::Profile(name) => Some(name),
            Source::Default => None,
        };
        credentials::select_profile(name, self.profile.is_some())
    }

    /// Returns the `wanted` listeners. Those of a local cluster are read each time, and others are kept in `cache`.
    fn resolve(
        &self,
        wanted: Listener,
        source: Source,
        cache: &OnceLock<Vec<String>>,
    ) -> anyhow::Result<Vec<String>> {
        if let Some(hosts) = cache.get() {
            return Ok(hosts.clone());
        }
        if matches!(source, Source::Named(_))
            && env::var_os(PROFILE_VARIABLE).is_some_and(|name| !name.is_empty())
        {
            warn(format!("{PROFILE_VARIABLE} is ignored, because a flag or a variable gives an address"));
        }
        let is_default = source == Source::Default;
        let Some(addresses) = self.addresses(source)? else {
            return Ok(health::silent_last(wanted, self.local_listeners(wanted)?));
        };

        let addresses = addresses.narrowed(wanted);
        let credentials = credentials::settings();
        let normalized = addresses.normalized(credentials.ca.is_some())?;
        if let Some(name) = credentials::profile_name() {
            effect::announce_profile(name, &normalized, is_default)?;
        }

        let hosts = match normalized.of(wanted) {
            [] => discovery::discover(wanted, &normalized)?,
            named => health::silent_last(wanted, named.to_vec()),
        };

        let expects_tls = addresses.url.iter().any(|url| url.starts_with("https://"));
        if wanted == Listener::Pb && expects_tls && credentials.user.is_none() {
            warn(
                "this command does not use TLS: Protocol Buffers has it only with a login; set RONDEL_USER"
                    .into(),
            );
        }
        Ok(cache.get_or_init(|| hosts).clone())
    }

    fn local_listeners(&self, wanted: Listener) -> anyhow::Result<Vec<String>> {
        let dir = self.local_dir().display();
        let cluster = read_cluster_file(self.local_dir())?;
        if cluster.is_none() && self.dir.is_none() {
            return Ok(vec![format!("127.0.0.1:{}", wanted.default_port())]);
        }

        let mut running = cluster.map(|cluster| cluster.nodes).unwrap_or_default();
        running.retain(|node| node.pid.is_some());
        if running.is_empty() {
            return Err(failure_of(
                Kind::Unavailable,
                format!("no node of the local cluster in {dir} is running"),
                format!(
                    "start it with `rondel dev --dir {dir}`, or a node of it with `rondel dev start NODE`, or name a server of \
                     another cluster"
                ),
            ));
        }

        let hosts: Vec<String> = running.iter().filter_map(|node| address_of(node, wanted)).collect();
        if hosts.is_empty() {
            return Err(failure(
                format!("the local cluster in {dir} has no {}", wanted.title()),
                wanted.naming_advice(),
            ));
        }
        Ok(hosts)
    }

    fn local_dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new(DIR_DEFAULT))
    }
}

fn address_of(node: &ClusterFileNode, listener: Listener) -> Option<String> {
    match listener {
        Listener::Pb => Some(node.pb.clone()),
        Listener::Http => node.http.clone(),
        Listener::Admin => Some(node.admin.clone()),
    }
}

/// Whether a command falls back to this address if nothing names a cluster.
pub(crate) fn is_default_server(address: &str) -> bool {
    address == format!("127.0.0.1:{}", Listener::Pb.default_port())
}

/// Returns the output in the format that the command line asks for.
fn output() -> Output {
    Output::new(format_of(&Vec::from_iter(env::args_os())))
}

fn warn(text: String) {
    output().warn(text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn hosts(named: &[&str], dir: Option<&Path>) -> PbHosts {
        let hosts = named.iter().map(ToString::to_string).collect();
        let cluster = ClusterFlags { dir: dir.map(Path::to_path_buf), ..ClusterFlags::default() };
        PbHosts { hosts, cluster, ..PbHosts::default() }
    }

    #[test]
    fn named_servers_win_and_must_be_addresses() {
        assert_eq!(hosts(&["a:1", "[::1]:2"], None).resolve().unwrap(), ["a:1", "[::1]:2"]);
        for wrong in ["a", "a:", ":1", "a:99999"] {
            assert!(hosts(&[wrong], None).resolve().unwrap_err().to_string().contains(wrong));
        }
        let error = hosts(&["http://a:1"], None).resolve().unwrap_err().to_string();
        assert!(error.contains("HOST:PORT, not a URL"), "{error}");
    }

    #[test]
    fn named_servers_are_not_paired_with_a_default_admin_listener() {
        let named = Addresses { hosts: vec!["a:1".into()], ..Addresses::default() };
        assert_eq!(hosts(&["a:1"], None).admin_hosts(&[]).source(), Source::Named(named));
        assert_eq!(hosts(&["a:1"], None).admin_hosts(&["a:2".into()]).resolve().unwrap(), ["a:2"]);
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
}
