//! Configuration keys, each with its kind, default and help text. The parser, the validation, `rondel config describe`
//! and the documentation all use this list.

use super::value::Kind;
use rondel_admin::api::cluster::CAPACITY_MAX;

/// A configuration key.
#[derive(Debug)]
#[non_exhaustive]
pub struct Key {
    /// The dotted name: section and key in the file. `NAME` in it stands for a name that the operator chooses.
    pub name: &'static str,
    /// The values that the key accepts.
    pub kind: Kind,
    /// The default, as it would be given on the command line; empty for none.
    pub default: &'static str,
    /// The help text.
    pub about: &'static str,
}

impl Key {
    /// Returns the name of the environment variable that sets the key.
    pub fn variable(&self) -> String {
        format!("RONDEL_{}", self.name.replace('.', "_").to_uppercase())
    }

    /// Returns what `name` has in place of this key's `NAME`, if the rest matches.
    pub(super) fn section_in<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (before, after) = self.name.split_once(PLACEHOLDER)?;
        name.strip_prefix(before)?.strip_suffix(after)
    }

    /// Returns the name that an environment variable sets, if this key has a `NAME` and the rest matches.
    pub(super) fn name_for_variable(&self, variable: &str) -> Option<String> {
        let (before, after) = self.name.split_once(PLACEHOLDER)?;
        let words = variable.strip_prefix("RONDEL_")?.to_lowercase();
        let section =
            words.strip_prefix(&before.replace('.', "_"))?.strip_suffix(&after.replace('.', "_"))?;
        Some(format!("{before}{section}{after}"))
    }
}

/// The part of a key's name that the operator chooses.
pub(super) const PLACEHOLDER: &str = "NAME";

/// The help text of the keys that chose the format of the data files.
pub(super) const RETIRED_FORMAT: &str =
    "Has no effect. Every data directory converts itself to compressed sorted runs.";

/// All keys, in the order of the documentation.
pub const KEYS: &[Key] = &[
    Key {
        name: "node.name",
        kind: Kind::Name,
        default: "",
        about: "The name of this node in `rondel status` and in logs. Defaults to the host name. The node's \
            identity is in its data directory, so the name may change.",
    },
    Key {
        name: "node.dir",
        kind: Kind::Path,
        default: "rondel-data",
        about: "The data directory. It is created if it is missing, and belongs to one node permanently.",
    },
    Key {
        name: "node.check_mounts",
        kind: Kind::Choice(&["false", "true"]),
        default: "true",
        about: "Whether the node refuses to create its data directory below a file system that `/etc/fstab` lists and \
            that is not mounted.",
    },
    Key {
        name: "node.zone",
        kind: Kind::Name,
        default: "default",
        about: "The failure domain of this node, such as a rack or a data center. Replicas are spread over zones.",
    },
    Key {
        name: "node.capacity",
        kind: Kind::Count { min: 1, max: CAPACITY_MAX as u64 },
        default: "100",
        about: "This node's share of the data, as a weight relative to the capacities of the other nodes.",
    },
    Key {
        name: "node.memory_bytes",
        kind: Kind::Bytes { min: 128 << 20 },
        default: "",
        about: "The memory within which the node sizes its caches, buffers and connections. Defaults to \
            that of the machine or container. Set it if the node shares its machine.",
    },
    Key {
        name: "node.lanes",
        kind: Kind::Count { min: 1, max: 256 },
        default: "",
        about: "Number of lanes, the threads or tasks that run the vnodes of a service. Defaults to one per CPU core and 128 MiB of memory, at most 64.",
    },
    Key {
        name: "node.workers",
        kind: Kind::Count { min: 1, max: 256 },
        default: "",
        about: "Number of network threads, for connections of clients and other nodes. As many again serve bulk \
            transfers. Defaults to one per CPU core and 128 MiB of memory, at most 64.",
    },
    Key {
        name: "listen.pb",
        kind: Kind::Address,
        default: "127.0.0.1:8087",
        about: "Listen address for Protocol Buffers clients (TCP).",
    },
    Key {
        name: "listen.http",
        kind: Kind::AddressOrNone,
        default: "127.0.0.1:8098",
        about: "Listen address for Riak's HTTP API (TCP); `none` disables it. If it is not set and the default \
            port is in use, the node starts without it.",
    },
    Key {
        name: "listen.s3",
        kind: Kind::AddressOrNone,
        default: "none",
        about: "Listen address for the S3 API (HTTP and HTTPS over TCP), such as 0.0.0.0:8080. It answers with 503 \
            until `rondel s3 enable` has been run.",
    },
    Key {
        name: "listen.dynamodb",
        kind: Kind::AddressOrNone,
        default: "none",
        about: "Listen address for the DynamoDB API (HTTP and HTTPS over TCP), such as 0.0.0.0:8000. It needs \
            `rondel dynamodb enable`. If it is set, the S3 listener serves this API too.",
    },
    Key {
        name: "listen.admin",
        kind: Kind::Address,
        default: "127.0.0.1:8093",
        about: "Listen address for the admin API, the console, health checks and Prometheus (HTTP over TCP).",
    },
    Key {
        name: "listen.cluster",
        kind: Kind::Address,
        default: "127.0.0.1:8099",
        about: "Listen address for internode requests and gossip (QUIC over UDP).",
    },
    Key {
        name: "listen.bulk",
        kind: Kind::Address,
        default: "127.0.0.1:8100",
        about: "Listen address for internode handoff, repair and large values (QUIC over UDP).",
    },
    Key {
        name: "advertise.host",
        kind: Kind::HostOrName,
        default: "",
        about: "The IP address or host name at which other nodes reach this one. A name is resolved at startup. \
            Defaults to the address of listen.cluster; required if that is 0.0.0.0 or [::].",
    },
    Key {
        name: "advertise.bulk",
        kind: Kind::HostOrName,
        default: "",
        about: "The IP address or host name at which other nodes reach listen.bulk. Defaults to advertise.host if \
            that is set, otherwise to the address of listen.bulk, or of listen.cluster in place of a wildcard \
            or loopback address.",
    },
    Key {
        name: "advertise.links",
        kind: Kind::Host,
        default: "",
        about: "The IP address at which nodes of linked clusters reach this one, on the port of listen.bulk. \
            Defaults to the address advertised within the cluster.",
    },
    Key {
        name: "advertise.pb",
        kind: Kind::EndpointOrNone,
        default: "",
        about: "The host and port at which ring-aware clients reach this node's Protocol Buffers listener; `none` \
            keeps them from connecting directly. Defaults to listen.pb, with the address advertised within the \
            cluster in place of 0.0.0.0 or [::].",
    },
    Key {
        name: "advertise.http",
        kind: Kind::EndpointOrNone,
        default: "",
        about: "The host and port at which clients that discover members reach this node's HTTP listener; `none` \
            hides it from them. Defaults to listen.http, with the address advertised within the cluster in place of \
            0.0.0.0 or [::].",
    },
    Key {
        name: "cluster.name",
        kind: Kind::Name,
        default: "rondel",
        about: "The name of a new cluster. Only used by the node that starts it.",
    },
    Key {
        name: "cluster.join",
        kind: Kind::Secret,
        default: "",
        about: "The token of a cluster to join, or `@FILE` to read it from a file. Only used by a node that is in no \
                cluster yet.",
    },
    Key {
        name: "cluster.peers",
        kind: Kind::Seeds,
        default: "",
        about: "All nodes of the cluster, including this one, each with the port of its listen.admin. A name may have \
            several addresses. A node without data joins their cluster by itself. If all are empty and cluster.founders \
            is set, one of them founds the cluster.",
    },
    Key {
        name: "cluster.auto_rebalance",
        kind: Kind::Choice(&["false", "true"]),
        default: "false",
        about: "Whether new members get their share of the data without `rondel cluster commit`, and members without a \
            zone get their configured one. It takes effect once all members have it.",
    },
    Key {
        name: "cluster.seed",
        kind: Kind::Seeds,
        default: "",
        about: "Members through which this node finds the others after all have changed their addresses, each with \
            the port of its listen.cluster. A name may have several addresses, and is resolved again while any \
            member is unreachable.",
    },
    Key {
        name: "cluster.founders",
        kind: Kind::Count { min: 1, max: 1024 },
        default: "1",
        about: "Number of initial members of a new cluster, which stores nothing until all have joined. Only \
            used by the node that starts the cluster. A node on a non-loopback address bootstraps a cluster \
            only if this is set.",
    },
    Key {
        name: "cluster.partitions",
        kind: Kind::PowerOfTwo { min: 8, max: 32_768 },
        default: "64",
        about: "Number of partitions in the ring of a new cluster. Only used by the node that starts it. \
            `rondel cluster partitions` raises it later.",
    },
    Key {
        name: "cluster.replicas",
        kind: Kind::Count { min: 1, max: rondel_core::ring::REPLICAS_MAX as u64 },
        default: "3",
        about: "The replication factor of a new cluster: replicas per partition. Only used by the node that \
            starts it.",
    },
    Key {
        name: "cluster.deadline_max_s",
        kind: Kind::Count { min: 1, max: 60 },
        default: "60",
        about: "The longest deadline of a request, in seconds; longer client timeouts are capped to it. Lower it \
            only in test clusters, and on all nodes at once: tombstone garbage collection waits twice this \
            long, and at least 20 s, for the requests of other nodes.",
    },
    Key {
        name: "store.backend",
        kind: Kind::Choice(&["log", "redb"]),
        default: "log",
        about: "The storage engine: a write-ahead log with data files, or a single redb file, which is \
            slower. A data directory keeps the engine that it was created with.",
    },
    Key {
        name: "store.compression",
        kind: Kind::Choice(&["auto", "on", "off"]),
        default: "auto",
        about: RETIRED_FORMAT,
    },
    Key {
        name: "store.patches",
        kind: Kind::Choice(&["auto", "on", "off"]),
        default: "auto",
        about: RETIRED_FORMAT,
    },
    Key {
        name: "store.runs",
        kind: Kind::Choice(&["auto", "on", "off"]),
        default: "auto",
        about: RETIRED_FORMAT,
    },
    Key {
        name: "store.readers",
        kind: Kind::Count { min: 1, max: rondel_core::node::Resources::READERS_MAX as u64 },
        default: "",
        about: "Maximum number of concurrent disk reads. Defaults to 8 per CPU core, and at least 64.",
    },
    Key {
        name: "store.files",
        kind: Kind::Count { min: 1, max: 256 },
        default: "16",
        about: "Number of data files in a new data directory, rounded up to a power of two. A corrupt file is \
            replaced and rebuilt from other nodes; with a single file, that means all of the node's data.",
    },
    Key {
        name: "store.refill_bytes_per_s",
        kind: Kind::Bytes { min: 1 << 10 },
        default: "16MiB",
        about: "Rate limit, in bytes per second, for rebuilding a corrupt data file from other nodes. Beyond \
            2 TiB it grows with the node's data.",
    },
    Key {
        name: "store.reap_after_s",
        kind: Kind::Count { min: 1, max: 366 * 24 * 3600 },
        default: "86400",
        about: "Grace period of tombstone garbage collection: the seconds for which all replicas must have held \
            a tombstone or an expired value before it is removed. Use less than 600 only in tests: a replica \
            that is in transit for longer could resurrect deleted data.",
    },
    Key {
        name: "store.cache_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "",
        about: "Size of the row cache. \
            Defaults to 1/16 of the memory.",
    },
    Key {
        name: "store.pointer_cache_bytes",
        kind: Kind::Bytes { min: 0 },
        default: "",
        about: "Size of the cache of value pointers, at 12 bytes per row. It is allocated once the rows outgrow \
            the row cache. 0 disables it. \
            Defaults to 1/32 of the memory, at most 1 GiB.",
    },
    Key {
        name: "store.page_cache_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "",
        about: "Size of the page cache for the data files. \
            With sorted runs it holds block indexes and filters, which need about 3 bytes per object. \
            Defaults to 1/8 of the memory.",
    },
    Key {
        name: "store.filter_bytes",
        kind: Kind::Bytes { min: 0 },
        default: "",
        about: "Memory that is added to the page cache. Until a data directory of 0.1.4 or earlier is converted, its Bloom \
            filters use as much again. Defaults to 1/32 of the memory, at most 16 MiB.",
    },
    Key {
        name: "store.scrub_bytes_per_s",
        kind: Kind::Bytes { min: 0 },
        default: "4MiB",
        about: "Rate, in bytes per second, at which the scrubber reads stored rows to detect corruption. A pass \
            begins an hour after the previous one; 0 disables it. Beyond 2 TiB it grows with the node's data.",
    },
    Key {
        name: "store.backlog_bytes_max",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "",
        about: "Memory for writes that are in the write-ahead log but not yet in the data files. More memory \
            reduces write amplification. Client writes are throttled when it is 80% full, and refused when it \
            is full. \
            The log may hold four times as much, and at least 1 GiB. Defaults to 1/12 of the memory, at most 512 MiB.",
    },
    Key {
        name: "store.disk_reserve_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "256MiB",
        about: "Reserved disk space: client writes are refused when less is free.",
    },
    Key {
        name: "buckets.default.sync_on_write",
        kind: Kind::Choice(&["backend", "all", "one"]),
        default: "backend",
        about: "Which replicas must have a write on disk before it is acknowledged, as in Riak. `backend`: as \
            many as W and DW require, or fewer if the request's own DW is lower; `all`: all that count for W, \
            regardless of DW; `one`: one, with the others syncing soon after, unless the request's own DW is \
            higher. Set the same value on all nodes.",
    },
    Key {
        name: "buckets.default.allow_mult",
        kind: Kind::Property("allow_mult"),
        default: "",
        about: "Whether the default bucket type keeps siblings: concurrently written values. Riak's does not: \
            set `false` for clients that write without a vector clock. All but one of concurrent writes are \
            then lost. Siblings are kept by default. Only used by the node that starts the cluster; later: \
            `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.last_write_wins",
        kind: Kind::Property("last_write_wins"),
        default: "",
        about: "Whether the last write wins in the default bucket type, regardless of `allow_mult`. Only used by \
            the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.n_val",
        kind: Kind::Property("n_val"),
        default: "",
        about: "The replication factor (N) of the default bucket type; a value above `cluster.replicas` raises \
            that too. Only used by the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.r",
        kind: Kind::Property("r"),
        default: "",
        about: "The read quorum (R) of the default bucket type: a number, one, quorum or all. Only used by the \
            node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.w",
        kind: Kind::Property("w"),
        default: "",
        about: "The write quorum (W) of the default bucket type: a number, one, quorum or all. Only used by the \
            node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.pr",
        kind: Kind::Property("pr"),
        default: "",
        about: "How many primary replicas must answer a read (PR) in the default bucket type. Only used by the \
            node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.pw",
        kind: Kind::Property("pw"),
        default: "",
        about: "How many primary replicas must acknowledge a write (PW) in the default bucket type. Only used by \
            the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.ttl",
        kind: Kind::Property("ttl"),
        default: "",
        about: "The time to live of values in the default bucket type: seconds, or a duration such as 12h or \
            30d. Only used by the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "tls.cert",
        kind: Kind::Path,
        default: "",
        about: "The server certificate (PEM), with its intermediate chain. The file is checked every few \
            seconds, and a new certificate applies to new connections. By default the node uses a certificate \
            from the cluster's own CA: `rondel security ca`.",
    },
    Key { name: "tls.key", kind: Kind::Path, default: "", about: "The private key of `tls.cert` (PEM)." },
    Key {
        name: "tls.names",
        kind: Kind::Hosts,
        default: "",
        about: "Additional comma-separated host names for the certificate that the cluster's own CA issues to \
            this node, such as that of a load balancer.",
    },
    Key {
        name: "tls.client_ca",
        kind: Kind::Path,
        default: "",
        about: "The CA certificates that client certificates are verified against (PEM). Defaults to the \
            cluster's own CA.",
    },
    Key {
        name: "tls.client_crl",
        kind: Kind::Path,
        default: "",
        about: "Revocation lists for client certificates (PEM).",
    },
    Key {
        name: "tls.plain_from",
        kind: Kind::Networks,
        default: "127.0.0.0/8,::1/128",
        about: "Networks from which users may authenticate without TLS, such as those of TLS-terminating \
            proxies; `none` for no network.",
    },
    Key {
        name: "security.required",
        kind: Kind::Choice(&["false", "true"]),
        default: "false",
        about: "Whether this node enforces grants even if it has not learned that security is enabled.",
    },
    Key {
        name: "audit.file",
        kind: Kind::Path,
        default: "",
        about: "The audit log file: one JSON line for each authentication, refusal, change and read of secrets. \
            Defaults to the node's log, whatever its level.",
    },
    Key {
        name: "mapreduce.enabled",
        kind: Kind::Choice(&["true", "false"]),
        default: "true",
        about: "Whether this node accepts MapReduce jobs, and runs the map phases of other nodes' jobs.",
    },
    Key {
        name: "scripts.enabled",
        kind: Kind::Choice(&["true", "false"]),
        default: "true",
        about: "Whether this node runs JavaScript and WebAssembly, for MapReduce jobs and commit hooks. Without them, \
            jobs can use only built-in functions, and writes to buckets with a pre-commit script are refused. Set it \
            on all nodes alike.",
    },
    Key {
        name: "feeds.retention_max",
        kind: Kind::Duration,
        default: "7d",
        about: "The longest retention that a new change feed may ask for. A feed that nobody reads delays tombstone \
            garbage collection for that long. Set the same value on all nodes.",
    },
    Key {
        name: "webhooks.NAME.url",
        kind: Kind::Url,
        default: "",
        about: "The URL of the webhook target NAME, to which change feeds can post. It is never shown, so it may \
            contain a token. NAME has lower-case letters, digits, hyphens and underscores. Define the same \
            targets on all nodes.",
    },
    Key {
        name: "webhooks.NAME.secret_file",
        kind: Kind::Path,
        default: "",
        about: "The file with the secret that signs the target's requests, as `openssl rand -base64 32` prints it. \
            Required. Each further line adds a signature, for a rotation.",
    },
    Key {
        name: "webhooks.NAME.ca_file",
        kind: Kind::Path,
        default: "",
        about: "The CA certificates that an https target is verified against (PEM). Defaults to those of the system.",
    },
    Key {
        name: "webhooks.NAME.users",
        kind: Kind::Users,
        default: "",
        about: "The comma-separated users whose feeds may post to the target, or `*` for all. Administrators always \
            may, as does every client while security is off. For S3 events, the list applies even then.",
    },
    Key {
        name: "webhooks.NAME.timeout_s",
        kind: Kind::Count { min: 1, max: 300 },
        default: "",
        about: "How long the target has to answer a request, in seconds. Defaults to 15.",
    },
    Key {
        name: "webhooks.NAME.batch_max",
        kind: Kind::Count { min: 1, max: 100 },
        default: "",
        about: "The most changes of a feed in one request to the target. Defaults to 100.",
    },
    Key {
        name: "s3.domain",
        kind: Kind::Domain,
        default: "",
        about: "The domain of virtual-hosted requests: with s3.example.org, the host photos.s3.example.org names the \
            bucket photos. Without it, every request names its bucket in the path.",
    },
    Key {
        name: "s3.region",
        kind: Kind::Label,
        default: "us-east-1",
        about: "The region that this node reports for all S3 buckets. Set the same value on all nodes.",
    },
    Key {
        name: "s3.keep_replaced_s",
        kind: Kind::Count { min: 0, max: 366 * 24 * 3600 },
        default: "3600",
        about: "The seconds for which the data of replaced and deleted S3 objects is kept, so that running downloads \
            can finish. A full disk or quota ends the delay. Set the same value on all nodes.",
    },
    Key {
        name: "s3.memory_bytes",
        kind: Kind::Bytes { min: 16 << 20 },
        default: "",
        about: "Memory for the data of S3 uploads and downloads on this node. Further transfers use temporary files. \
            Defaults to 1/16 of the memory, at most 256 MiB.",
    },
    Key {
        name: "s3.key_file",
        kind: Kind::Path,
        default: "",
        about: "The file with the master keys of S3 encryption, from `rondel s3 key generate`. It must be outside the \
            data directory, and have the same keys on all nodes. The node reloads it when it changes.",
    },
    Key {
        name: "s3.signature_2",
        kind: Kind::Choice(&["false", "true"]),
        default: "false",
        about: "Whether S3 requests may have Signature Version 2 in their Authorization header, as those of old Riak \
            CS clients do. Presigned URLs and forms may always use it.",
    },
    Key {
        name: "s3_remotes.NAME.urls",
        kind: Kind::Urls,
        default: "",
        about: "The comma-separated S3 listeners of the cluster NAME, to which buckets can replicate. A node uses \
            one until it fails. Define the same remotes on all nodes.",
    },
    Key {
        name: "s3_remotes.NAME.credentials_file",
        kind: Kind::Path,
        default: "",
        about: "The file with an access key of the remote, as `rondel security add-key` prints it. Required.",
    },
    Key {
        name: "s3_remotes.NAME.ca_file",
        kind: Kind::Path,
        default: "",
        about: "The CA certificates that an https remote is verified against (PEM). Defaults to those of the system.",
    },
    Key {
        name: "s3_remotes.NAME.users",
        kind: Kind::Users,
        default: "",
        about: "The comma-separated users whose buckets may replicate to the remote, or `*` for all. While security \
            is on, administrators also may. While it is off, the default is all.",
    },
    Key {
        name: "doctor.link_lag_s",
        kind: Kind::Count { min: 1, max: 366 * 24 * 3600 },
        default: "60",
        about: "The replication lag of this node behind a linked cluster, in seconds, above which `rondel \
            doctor`, `rondel status` and the console warn (`link-lags`).",
    },
    Key {
        name: "log.level",
        kind: Kind::Filter,
        default: "info",
        about: "The log level: error, warn, info, debug, trace, or a list such as `info,rondel_core=debug`.",
    },
    Key {
        name: "log.format",
        kind: Kind::Choice(&["text", "json"]),
        default: "text",
        about: "The format of the log, which goes to standard error.",
    },
    Key {
        name: "log.slow_request_ms",
        kind: Kind::Count { min: 0, max: 3_600_000 },
        default: "500",
        about: "Client requests that fail, or take this many milliseconds, are explained in the log and in \
            `rondel log slow`. 0 disables both.",
    },
];

/// Returns the key with this name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name || key.section_in(name).is_some())
}

/// Returns the known key with the most similar name, if any is similar enough.
pub(crate) fn nearest(name: &str) -> Option<&'static Key> {
    const LIKENESS_MIN: f64 = 0.75;
    let likeness = |key: &&Key| strsim::jaro_winkler(&name.to_lowercase(), key.name);
    let best = KEYS.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)))?;
    (likeness(&best) >= LIKENESS_MIN).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_a_valid_value_of_its_key() {
        for key in KEYS.iter().filter(|key| !key.default.is_empty()) {
            assert!(key.kind.parse(key.default).is_ok(), "{}", key.name);
        }
    }

    #[test]
    fn names_and_variables_are_unique() {
        let mut variables = KEYS.iter().map(Key::variable).collect::<Vec<_>>();
        variables.sort();
        variables.dedup();
        assert_eq!(variables.len(), KEYS.len());
        assert_eq!(find("listen.pb").unwrap().variable(), "RONDEL_LISTEN_PB");
    }

    #[test]
    fn a_misspelt_key_leads_to_the_nearest_and_nonsense_to_none() {
        assert_eq!(nearest("listen.adminn").unwrap().name, "listen.admin");
        assert_eq!(nearest("cluster.replica").unwrap().name, "cluster.replicas");
        assert!(nearest("zzz").is_none());
    }
}
