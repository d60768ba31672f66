//! The configuration of a node: its [`KEYS`], the [`Layers`] that set them, and the validated [`Config`].
//!
//! [`Config::from_layers`] returns either a valid configuration or every problem at once, each with its place.

mod advertise;
mod filter;
mod key_file;
mod keys;
mod layers;
mod peers;
mod s3_remotes;
mod sizing;
mod value;
mod webhooks;

pub use filter::{FilterError, check_filter};
pub use keys::{KEYS, Key};
pub use layers::{ConfigPlace, Layers, Problem};
use value::list_items;
pub use value::{Kind, Value, parse_bytes, parse_rate};

use ipnet::IpNet;
use rondel_admin::{api::security::networks, serve::KeyFile};
use rondel_core::{
    node::{Host, HostPort, Resources},
    store::{Backend, StoreOptions},
};
use rondel_kv::{PropsChange, SyncOnWrite};
use rondel_server::{
    interfaces,
    s3_delivery::{Remote, RemoteConfig, RemoteConfigError},
    tls::TlsFiles,
    webhooks::{Webhook, WebhookConfig, WebhookConfigError},
};
use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

/// The key of the S3 listener. [`interfaces::all`] lacks it, because that listener is a crate of its own.
pub(crate) const S3_LISTENER: &str = "listen.s3";
/// The key of the DynamoDB listener, which is a crate of its own too.
pub(crate) const DYNAMODB_LISTENER: &str = "listen.dynamodb";

/// A validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The node's name.
    pub(crate) name: String,
    /// The data directory.
    pub(crate) dir: PathBuf,
    /// The node's failure zone.
    pub(crate) zone: String,
    /// The node's relative share of the data.
    pub(crate) capacity: u32,
    /// The number of lanes: the threads that run vnodes.
    pub(crate) lanes: usize,
    /// The number of threads that the async runtime should have.
    pub workers: usize,
    /// The most memory that the machine affords the large bodies of one listener.
    pub(crate) buffer_bytes_max: usize,
    /// The listener of each client interface.
    pub(crate) clients: Vec<ClientListener>,
    /// The address of the admin listener.
    pub(crate) admin: SocketAddr,
    /// The address for requests and gossip between nodes.
    pub(crate) cluster: SocketAddr,
    /// The address for handoff and anti-entropy.
    pub(crate) bulk: SocketAddr,
    /// The host at which other nodes reach `cluster`.
    pub(crate) advertise: Host,
    /// The host at which other nodes reach `bulk`.
    pub(crate) advertise_bulk: Host,
    pub(crate) advertise_links: Option<IpAddr>,
    /// The value of `advertise.pb`, if it is set.
    advertise_pb: Option<String>,
    /// The value of `advertise.http`, if it is set.
    advertise_http: Option<String>,
    /// The cluster to join.
    pub(crate) join: Option<Join>,
    /// The hosts at which this node looks for members that have moved.
    pub(crate) seeds: Vec<HostPort>,
    /// The admin listeners at which a node without data looks for its cluster.
    pub(crate) peers: Vec<HostPort>,
    pub(crate) auto_rebalance: bool,
    pub(crate) checks_mounts: bool,
    /// The name of a new cluster.
    pub(crate) cluster_name: String,
    /// The number of initial members of a new cluster.
    pub(crate) founders: u16,
    /// Whether `founders` was set explicitly.
    pub(crate) founders_said: bool,
    /// Partitions of a new cluster.
    pub(crate) partitions: u32,
    /// The replication factor of a new cluster.
    pub(crate) replicas: u8,
    /// The longest deadline of a request, in seconds.
    pub(crate) deadline_max_s: u64,
    /// The explicitly configured keys that the cluster state may override, with their values.
    pub(crate) said_of_cluster: Vec<(&'static str, serde_json::Value)>,
    /// The storage backend.
    pub(crate) store_backend: Backend,
    /// A sentence for each setting that is accepted but has no effect.
    pub warnings: Vec<String>,
    /// The size of the value pointer cache.
    pub(crate) store_options: StoreOptions,
    /// The memory that the node may use, if it is known.
    pub memory_bytes: Option<u64>,
    /// The number of data files in a new data directory.
    pub(crate) store_files: u32,
    /// The most concurrent disk reads.
    pub(crate) store_readers: usize,
    /// The rate limit for rebuilding lost rows.
    pub(crate) store_refill_bytes_per_s: u64,
    /// Seconds after which tombstones and expired values are garbage collected.
    pub(crate) store_reap_after_s: u64,
    /// The size of the row cache.
    pub(crate) store_cache_bytes: u64,
    /// The size of the page cache.
    pub(crate) store_page_cache_bytes: usize,
    /// The memory for the Bloom filters of the data files; 0 disables them.
    pub(crate) store_filter_bytes: usize,
    /// The scrubber's read rate; 0 disables it.
    pub(crate) store_scrub_bytes_per_s: u64,
    /// The most bytes that may wait to be flushed.
    pub(crate) store_backlog_bytes_max: u64,
    /// The free disk space below which client writes are refused.
    pub(crate) store_disk_reserve_bytes: u64,
    /// Which replicas must have a write on disk before it is acknowledged.
    pub(crate) sync_on_write: SyncOnWrite,
    /// The properties of the default bucket type in a new cluster.
    pub(crate) default_type: PropsChange,
    /// The TLS files for client connections.
    pub(crate) tls: TlsFiles,
    /// Host names for the node's certificate, besides its addresses.
    pub(crate) tls_names: Vec<String>,
    /// The networks from which users may log in without TLS.
    pub(crate) plain_from: Vec<IpNet>,
    /// Whether this node enforces grants regardless of the cluster's security mode.
    pub(crate) security_required: bool,
    /// The file of the audit log; `None` for the node's log.
    pub(crate) audit_file: Option<PathBuf>,
    /// Whether the node runs MapReduce jobs.
    pub(crate) runs_map_reduce: bool,
    /// Whether the node runs JavaScript and WebAssembly.
    pub(crate) runs_scripts: bool,
    /// The longest retention of a new change feed.
    pub(crate) feed_retention_max_s: u64,
    /// The targets to which change feeds may post.
    webhooks: Vec<WebhookConfig>,
    s3_remotes: Vec<RemoteConfig>,
    /// The settings of object storage.
    pub(crate) s3: S3Settings,
    /// The replication lag, in seconds, above which the doctor warns about this node.
    pub(crate) link_lag_max_s: u64,
    /// The log filter, such as `info,rondel_core=debug`.
    pub log_filter: String,
    /// The latency from which a request is logged as slow, or 0 for no such log.
    pub(crate) slow_request_ms: u64,
    /// The format of log lines.
    pub log_format: LogFormat,
}

/// The `s3` section of a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S3Settings {
    /// The domain under which a host name names a bucket.
    pub(crate) domain: Option<String>,
    pub(crate) region: String,
    /// How long the data of replaced objects is kept for running downloads.
    pub(crate) keep_replaced_s: u64,
    /// The memory for the data of uploads and downloads.
    pub(crate) memory_bytes: usize,
    /// Whether the `Authorization` header may have Signature Version 2.
    pub(crate) signature_2: bool,
    /// The file of master keys.
    key_file: Option<PathBuf>,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// Plain text, for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Reads a text file. The caller decides which encodings it accepts.
pub type ReadText = fn(&Path) -> io::Result<String>;

/// The source of the join token, which is read only when it is needed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Join {
    /// The token itself.
    Token(String),
    /// A file that holds it.
    File(PathBuf),
}

impl fmt::Debug for Join {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(_) => out.write_str("Token(…)"),
            Self::File(path) => out.debug_tuple("File").field(path).finish(),
        }
    }
}

impl Join {
    /// Returns the token.
    ///
    /// # Errors
    /// The file can't be read.
    pub(crate) fn token(&self, read_text: ReadText) -> io::Result<String> {
        match self {
            Self::Token(token) => Ok(token.clone()),
            Self::File(path) => Ok(read_text(path)?.trim().into()),
        }
    }
}

/// A configuration is invalid. The message lists every problem with its place.
#[derive(Debug, thiserror::Error)]
#[error("the configuration is invalid:{}", list(.0))]
pub struct ConfigError(Vec<Problem>);

fn list(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("\n  {problem}")).collect()
}

impl Config {
    /// Checks that the TLS files can be used, and that the node's certificate is valid at `now`, the time since 1970.
    ///
    /// # Errors
    /// The first problem with a file.
    pub fn check_tls(&self, now: std::time::Duration) -> Result<(), rondel_server::tls::TlsError> {
        self.tls.check(now)
    }

    /// Reads the secrets and CA certificates of the webhook targets.
    ///
    /// # Errors
    /// The first problem with a file.
    pub fn load_webhooks(&self, read_text: ReadText) -> Result<Vec<Webhook>, WebhookConfigError> {
        self.webhooks.iter().map(|target| Webhook::load(target, read_text)).collect()
    }

    /// Reads the access keys and CA certificates of the S3 remotes.
    ///
    /// # Errors
    /// The first problem with a remote.
    pub fn load_s3_remotes(&self, read_text: ReadText) -> Result<Vec<Remote>, RemoteConfigError> {
        self.s3_remotes.iter().map(|remote| Remote::load(remote, read_text)).collect()
    }

    /// Returns the file of S3 master keys, if one is configured.
    pub fn s3_key_file(&self, read_text: ReadText) -> Option<KeyFile> {
        self.s3.key_file.clone().map(|path| KeyFile::new(path, read_text))
    }

    /// Returns the `host:port` at which clients reach the Protocol Buffers listener that is bound to `bound`, or `None`
    /// if the node advertises none.
    pub(crate) fn advertised_pb(&self, bound: SocketAddr) -> Option<String> {
        self.advertised(self.advertise_pb.as_deref(), bound)
    }

    /// As [`Config::advertised_pb`], for the HTTP listener.
    pub(crate) fn advertised_http(&self, bound: SocketAddr) -> Option<String> {
        self.advertised(self.advertise_http.as_deref(), bound)
    }

    fn advertised(&self, setting: Option<&str>, bound: SocketAddr) -> Option<String> {
        match setting {
            Some(value::NONE) => None,
            Some(address) => Some(address.to_owned()),
            None if bound.ip().is_unspecified() => Some(self.advertise.with_port(bound.port()).to_string()),
            None => Some(bound.to_string()),
        }
    }

    /// Validates the layers as a whole, and returns the resulting configuration.
    ///
    /// # Errors
    /// [`ConfigError`] with every problem.
    pub fn from_layers(mut layers: Layers) -> Result<Self, ConfigError> {
        layers.size_for(Resources::detect());
        check_together(&mut layers);
        if !layers.problems().is_empty() {
            return Err(ConfigError(layers.problems().to_vec()));
        }
        Ok(Self {
            name: text(&layers, "node.name").unwrap_or_else(host_name),
            dir: path(&layers, "node.dir"),
            checks_mounts: text(&layers, "node.check_mounts").as_deref() == Some("true"),
            zone: text(&layers, "node.zone").unwrap_or_default(),
            capacity: number(&layers, "node.capacity"),
            lanes: number(&layers, "node.lanes"),
            workers: number(&layers, "node.workers"),
            buffer_bytes_max: sizing::buffer_bytes_max(&layers),
            clients: clients(&layers),
            admin: address(&layers, "listen.admin"),
            cluster: address(&layers, "listen.cluster"),
            bulk: address(&layers, "listen.bulk"),
            advertise: advertise::cluster_host(&layers),
            advertise_bulk: advertise::bulk_host(&layers),
            advertise_links: advertise::host(&layers, "advertise.links").and_then(|host| host.ip()),
            advertise_pb: text(&layers, "advertise.pb"),
            advertise_http: text(&layers, "advertise.http"),
            join: text(&layers, "cluster.join").map(|text| match text.strip_prefix('@') {
                Some(path) => Join::File(PathBuf::from(path)),
                None => Join::Token(text),
            }),
            seeds: peers::seeds(&layers),
            peers: peers::peers(&layers),
            auto_rebalance: text(&layers, "cluster.auto_rebalance").as_deref() == Some("true"),
            cluster_name: text(&layers, "cluster.name").unwrap_or_default(),
            founders: number(&layers, "cluster.founders"),
            founders_said: is_said(&layers, "cluster.founders"),
            partitions: number(&layers, "cluster.partitions"),
            replicas: number(&layers, "cluster.replicas"),
            deadline_max_s: number(&layers, "cluster.deadline_max_s"),
            said_of_cluster: said_of_cluster(&layers),
            store_backend: match text(&layers, "store.backend").as_deref() {
                Some("redb") => Backend::Redb,
                _ => Backend::Log,
            },
            warnings: retired_settings(&layers),
            store_options: store_options(&layers),
            memory_bytes: maybe_number(&layers, "node.memory_bytes"),
            store_readers: number(&layers, "store.readers"),
            store_files: number(&layers, "store.files"),
            store_refill_bytes_per_s: number(&layers, "store.refill_bytes_per_s"),
            store_reap_after_s: number(&layers, "store.reap_after_s"),
            store_cache_bytes: number(&layers, "store.cache_bytes"),
            store_page_cache_bytes: number(&layers, "store.page_cache_bytes"),
            store_filter_bytes: number(&layers, "store.filter_bytes"),
            store_scrub_bytes_per_s: number(&layers, "store.scrub_bytes_per_s"),
            store_backlog_bytes_max: number(&layers, "store.backlog_bytes_max"),
            store_disk_reserve_bytes: number(&layers, "store.disk_reserve_bytes"),
            sync_on_write: match text(&layers, "buckets.default.sync_on_write").as_deref() {
                Some("all") => SyncOnWrite::All,
                Some("one") => SyncOnWrite::One,
                _ => SyncOnWrite::Backend,
            },
            default_type: default_type(&layers),
            tls: TlsFiles {
                own: maybe_path(&layers, "tls.cert").zip(maybe_path(&layers, "tls.key")),
                client_ca: maybe_path(&layers, "tls.client_ca"),
                client_crl: maybe_path(&layers, "tls.client_crl"),
            },
            tls_names: text(&layers, "tls.names")
                .map_or_else(Vec::new, |text| list_items(&text).map(str::to_owned).collect()),
            plain_from: text(&layers, "tls.plain_from")
                .and_then(|text| networks(&text).ok())
                .unwrap_or_default(),
            security_required: text(&layers, "security.required").as_deref() == Some("true"),
            audit_file: maybe_path(&layers, "audit.file"),
            runs_map_reduce: text(&layers, "mapreduce.enabled").as_deref() == Some("true"),
            runs_scripts: text(&layers, "scripts.enabled").as_deref() == Some("true"),
            feed_retention_max_s: number(&layers, "feeds.retention_max"),
            webhooks: webhooks::targets(&layers),
            s3_remotes: s3_remotes::remotes(&layers),
            s3: S3Settings {
                domain: text(&layers, "s3.domain"),
                region: text(&layers, "s3.region").unwrap_or_default(),
                keep_replaced_s: number(&layers, "s3.keep_replaced_s"),
                memory_bytes: number(&layers, "s3.memory_bytes"),
                key_file: maybe_path(&layers, key_file::KEY),
                signature_2: text(&layers, "s3.signature_2").as_deref() == Some("true"),
            },
            link_lag_max_s: number(&layers, "doctor.link_lag_s"),
            log_filter: text(&layers, "log.level").unwrap_or_default(),
            slow_request_ms: number(&layers, "log.slow_request_ms"),
            log_format: match text(&layers, "log.format").as_deref() {
                Some("json") => LogFormat::Json,
                _ => LogFormat::Text,
            },
        })
    }
}

/// The listener of a client interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientListener {
    /// The configuration key of the address.
    pub(crate) key: &'static str,
    pub(crate) address: SocketAddr,
    /// Whether the address is required. An optional listener on its default address is skipped if the port is taken.
    pub(crate) is_meant: bool,
}

/// Returns the keys of all client listeners, in the order in which a node opens them.
fn client_keys() -> impl Iterator<Item = &'static str> {
    interfaces::all().iter().map(|interface| interface.key).chain([S3_LISTENER, DYNAMODB_LISTENER])
}

fn clients(layers: &Layers) -> Vec<ClientListener> {
    let listeners = client_keys().filter_map(|key| {
        Some(ClientListener { key, address: maybe_address(layers, key)?, is_meant: is_meant(layers, key) })
    });
    listeners.collect()
}

fn is_meant(layers: &Layers, name: &str) -> bool {
    is_said(layers, name) || !KEYS.iter().any(|key| key.name == name && key.kind == Kind::AddressOrNone)
}

/// Returns the listeners' keys, each with its transport. Two listeners of one transport can't share a port.
fn listeners() -> impl Iterator<Item = (&'static str, &'static str)> {
    let of_nodes = [("listen.admin", "TCP"), ("listen.cluster", "UDP"), ("listen.bulk", "UDP")];
    client_keys().map(|key| (key, "TCP")).chain(of_nodes)
}

fn check_together(layers: &mut Layers) {
    if !layers.problems().is_empty() {
        return;
    }
    for (index, (name, transport)) in listeners().enumerate() {
        for (earlier, earlier_transport) in listeners().take(index) {
            let (Some(one), Some(other)) = (maybe_address(layers, earlier), maybe_address(layers, name))
            else {
                continue;
            };
            let both_meant = is_meant(layers, earlier) && is_meant(layers, name);
            if transport == earlier_transport && one == other && one.port() != 0 && both_meant {
                layers.complain_about(
                    name,
                    format!("is {other}, which {earlier} already uses; give it another port"),
                );
            }
        }
    }
    for [one, other] in [["tls.cert", "tls.key"], ["tls.key", "tls.cert"]] {
        if maybe_path(layers, one).is_some() && maybe_path(layers, other).is_none() {
            layers.complain_about(one, format!("is set, and {other} is not; both are needed"));
        }
    }
    layers.require_in_sections("webhooks.", &["url", "secret_file"]);
    layers.require_in_sections("s3_remotes.", &["urls", "credentials_file"]);
    key_file::check(layers);
    advertise::check(layers);
    peers::check(layers);
    if text(layers, "cluster.join").is_some()
        && number::<u64>(layers, "cluster.founders") > 1
        && peers::peers(layers).is_empty()
    {
        let text = "is set, and so is cluster.join; a node either starts a cluster or joins one";
        layers.complain_about("cluster.founders", text.into());
    }
}

fn default_type(layers: &Layers) -> PropsChange {
    let mut change = PropsChange::default();
    for key in KEYS {
        if let (Kind::Property(name), Some(value)) = (key.kind, text(layers, key.name)) {
            change.set_text(name, &value).expect("the value was checked when it was read");
        }
    }
    change
}

/// The keys that apply only when a node joins or bootstraps a cluster. The cluster state may later override them, like
/// the default bucket properties.
const OF_CLUSTER: [&str; 6] =
    ["node.name", "node.zone", "node.capacity", "cluster.name", "cluster.partitions", "cluster.replicas"];

fn said_of_cluster(layers: &Layers) -> Vec<(&'static str, serde_json::Value)> {
    let said = |key: &Key| {
        let (value, _) = layers.get(key.name).filter(|_| is_said(layers, key.name))?;
        let value = match (value, key.kind) {
            (Value::Text(text), Kind::Property(name)) => {
                let mut change = PropsChange::default();
                change.set_text(name, text).ok()?;
                change.to_json().get(name)?.clone()
            }
            _ if !OF_CLUSTER.contains(&key.name) => return None,
            (Value::Number(number), _) => (*number).into(),
            (value, _) => value.to_string().into(),
        };
        Some((key.name, value))
    };
    KEYS.iter().filter_map(said).collect()
}

fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| Kind::Name.parse(name).is_ok()).unwrap_or_else(|| "rondel".into())
}

fn text(layers: &Layers, name: &str) -> Option<String> {
    match layers.get(name) {
        Some((Value::Text(text), _)) => Some(text.clone()),
        _ => None,
    }
}

fn path(layers: &Layers, name: &str) -> PathBuf {
    maybe_path(layers, name).unwrap_or_else(|| unreachable!("{name} is a path with a default"))
}

fn maybe_path(layers: &Layers, name: &str) -> Option<PathBuf> {
    match layers.get(name) {
        Some((Value::Path(path), _)) => Some(path.clone()),
        _ => None,
    }
}

fn address(layers: &Layers, name: &str) -> SocketAddr {
    maybe_address(layers, name).unwrap_or_else(|| unreachable!("{name} is an address with a default"))
}

fn maybe_address(layers: &Layers, name: &str) -> Option<SocketAddr> {
    match layers.get(name) {
        Some((Value::Address(address), _)) => Some(*address),
        _ => None,
    }
}

/// Whether a key was set explicitly.
fn is_said(layers: &Layers, name: &str) -> bool {
    layers.get(name).is_some_and(|(_, place)| *place != ConfigPlace::Default)
}

/// A number, whose bounds in [`KEYS`] fit the type.
fn number<N: TryFrom<u64>>(layers: &Layers, name: &str) -> N {
    maybe_number(layers, name).unwrap_or_else(|| unreachable!("{name} is a number with a default"))
}

fn maybe_number<N: TryFrom<u64>>(layers: &Layers, name: &str) -> Option<N> {
    match layers.get(name) {
        Some((Value::Number(number), _)) => N::try_from(*number).ok(),
        _ => None,
    }
}

/// Returns the default number of lanes and workers on this machine.
pub fn cores() -> usize {
    Resources::detect().threads()
}

fn retired_settings(layers: &Layers) -> Vec<String> {
    let retired = KEYS.iter().filter(|key| key.about == keys::RETIRED_FORMAT);
    let set = retired.filter(|key| text(layers, key.name).is_some_and(|value| value != key.default));
    set.map(|key| {
        format!(
            "{} has no effect, since every data directory converts itself to sorted runs: remove it",
            key.name
        )
    })
    .collect()
}

fn store_options(layers: &Layers) -> StoreOptions {
    let mut options = StoreOptions::default();
    options.pointer_cache_bytes = Some(number(layers, "store.pointer_cache_bytes"));
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn config(text: &str) -> Result<Config, ConfigError> {
        let mut layers = Layers::defaults();
        layers.file(Path::new("r.toml"), text);
        Config::from_layers(layers)
    }

    fn refusal(text: &str) -> String {
        config(text).unwrap_err().to_string()
    }

    #[test]
    fn the_defaults_fit_together() {
        let config = config("").unwrap();
        assert_eq!(config.advertise, Host::Ip(config.cluster.ip()));
        assert_eq!((config.founders, config.partitions, config.replicas), (1, 64, 3));
        assert!(!config.name.is_empty());
    }

    #[test]
    fn what_is_to_be_on_disk_is_a_property_of_buckets_with_riaks_words() {
        let of = |word: &str| config(&format!("[buckets.default]\nsync_on_write = \"{word}\"\n"));
        assert_eq!(config("").unwrap().sync_on_write, SyncOnWrite::Backend);
        assert_eq!(of("backend").unwrap().sync_on_write, SyncOnWrite::Backend);
        assert_eq!(of("all").unwrap().sync_on_write, SyncOnWrite::All);
        assert_eq!(of("one").unwrap().sync_on_write, SyncOnWrite::One);
        let told = of("two").unwrap_err().to_string();
        assert!(told.contains("r.toml:2: buckets.default.sync_on_write"), "{told}");
    }

    #[test]
    fn two_listeners_on_one_port_are_refused_unless_their_transports_differ() {
        let told = refusal("[listen]\npb = \"127.0.0.1:1\"\nadmin = \"127.0.0.1:1\"\n");
        assert!(
            told.contains("r.toml:3: listen.admin is 127.0.0.1:1, which listen.pb already uses"),
            "{told}"
        );
        assert!(config("[listen]\npb = \"127.0.0.1:1\"\ncluster = \"127.0.0.1:1\"\n").is_ok());
        assert!(config("[listen]\npb = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\n").is_ok());
        let http = config("[listen]\npb = \"127.0.0.1:8098\"\n").unwrap();
        let at = |key| http.clients.iter().find(|listener| listener.key == key).unwrap();
        assert!(
            !at("listen.http").is_meant && at("listen.pb").is_meant,
            "a configuration from before there was HTTP is as good as ever"
        );
        let told = refusal("[listen]\npb = \"127.0.0.1:1\"\nhttp = \"127.0.0.1:1\"\n");
        assert!(told.contains("listen.http is 127.0.0.1:1, which listen.pb already uses"), "{told}");
        let without = config("[listen]\nhttp = \"none\"\n").unwrap().clients;
        assert!(without.iter().all(|listener| listener.key != "listen.http"), "{without:?}");
    }

    #[test]
    fn s3_has_no_listener_by_default_and_cannot_share_a_port() {
        let has_s3 = |text| config(text).unwrap().clients.iter().any(|listener| listener.key == S3_LISTENER);
        assert!(!has_s3("") && has_s3("[listen]\ns3 = \"127.0.0.1:8080\"\n"));
        let message = refusal("[listen]\ns3 = \"127.0.0.1:8087\"\n");
        assert!(message.contains("listen.s3 is 127.0.0.1:8087, which listen.pb already uses"), "{message}");
    }

    #[test]
    fn an_address_that_others_cannot_reach_is_refused() {
        assert!(refusal("[listen]\ncluster = \"0.0.0.0:1\"\n").contains("set advertise.host"));
        let both = "[listen]\ncluster = \"0.0.0.0:1\"\n[advertise]\nhost = \"192.0.2.7\"\n";
        assert_eq!(config(both).unwrap().advertise.to_string(), "192.0.2.7");
    }

    #[test]
    fn a_node_cannot_both_start_a_cluster_and_join_one() {
        assert!(
            refusal("[cluster]\njoin = \"t\"\nfounders = 3\n")
                .contains("either starts a cluster or joins one")
        );
    }

    #[test]
    fn a_token_may_be_in_a_file_and_is_never_shown() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        fs::write(&path, "secret\n").unwrap();
        let join = config(&format!("[cluster]\njoin = \"@{}\"\n", path.display())).unwrap().join.unwrap();
        assert_eq!(join.token(|path| fs::read_to_string(path)).unwrap(), "secret");
        let shown = format!("{:?}", config("[cluster]\njoin = \"secret\"\n").unwrap());
        assert!(!shown.contains("secret"), "{shown}");
    }

    #[test]
    fn the_longest_deadline_is_from_one_second_to_a_minute() {
        assert_eq!(config("[cluster]\ndeadline_max_s = 1\n").unwrap().deadline_max_s, 1);
        for wrong in [0, 61] {
            let message = refusal(&format!("[cluster]\ndeadline_max_s = {wrong}\n"));
            assert!(message.contains("cluster.deadline_max_s") && message.contains("1 to 60"), "{message}");
        }
    }

    #[test]
    fn the_lag_threshold_is_a_minute_unless_it_is_set() {
        assert_eq!(config("").unwrap().link_lag_max_s, 60);
        assert_eq!(config("[doctor]\nlink_lag_s = 5\n").unwrap().link_lag_max_s, 5);
        assert!(refusal("[doctor]\nlink_lag_s = 0\n").contains("doctor.link_lag_s"));
    }
}
