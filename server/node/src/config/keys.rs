//! Configuration keys, each with its kind, default and help text. The parser, the validation, `rondel config describe`
//! and the documentation all use this list.

use super::value::Kind;
use rondel_admin::api::cluster::CAPACITY_MAX;

/// A configuration key.
#[derive(Debug)]
#[non_exhaustive]
pub struct Key {
    /// The dotted name: section and key in the file.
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
}

/// All keys, in the order of the documentation.
pub const KEYS: &[Key] = &[
    Key {
        name: "node.name",
        kind: Kind::Name,
        default: "",
        about: "What people call this node, in `rondel status` and in logs. The machine's host name if empty. The node's \
                identity is in its data directory, so a name may change.",
    },
    Key {
        name: "node.dir",
        kind: Kind::Path,
        default: "rondel-data",
        about: "The data directory. It is made if it is missing, and belongs to one node for ever.",
    },
    Key {
        name: "node.zone",
        kind: Kind::Name,
        default: "default",
        about: "What this node shares its fate with: a rack, a data centre. Copies are spread over zones.",
    },
    Key {
        name: "node.capacity",
        kind: Kind::Count { min: 1, max: CAPACITY_MAX as u64 },
        default: "100",
        about: "How much of the data this node takes, in relation to the capacities of the others.",
    },
    Key {
        name: "node.lanes",
        kind: Kind::Count { min: 1, max: 256 },
        default: "",
        about: "How many threads run the partitions of this node. One for each core of the machine, at most 8, if empty.",
    },
    Key {
        name: "node.workers",
        kind: Kind::Count { min: 1, max: 256 },
        default: "",
        about: "How many threads serve the network: clients' connections and those of other nodes. One for each core of the \
                machine, at most 8, if empty.",
    },
    Key {
        name: "listen.pb",
        kind: Kind::Address,
        default: "127.0.0.1:8087",
        about: "Where Protocol Buffers clients connect (TCP).",
    },
    Key {
        name: "listen.http",
        kind: Kind::AddressOrNone,
        default: "127.0.0.1:8098",
        about: "Where HTTP clients of Riak connect (TCP); `none` for nowhere. If nothing sets it and the port is taken, the \
                node starts without it.",
    },
    Key {
        name: "listen.admin",
        kind: Kind::Address,
        default: "127.0.0.1:8093",
        about: "Where `rondel status`, health checks and Prometheus connect (HTTP over TCP).",
    },
    Key {
        name: "listen.cluster",
        kind: Kind::Address,
        default: "127.0.0.1:8099",
        about: "Where other nodes connect for requests and gossip (QUIC over UDP).",
    },
    Key {
        name: "listen.bulk",
        kind: Kind::Address,
        default: "127.0.0.1:8100",
        about: "Where other nodes connect for handoff and repair (QUIC over UDP).",
    },
    Key {
        name: "advertise.host",
        kind: Kind::Host,
        default: "",
        about: "The IP address under which the other nodes reach this one. The listening address if empty; required if \
                that is 0.0.0.0 or [::].",
    },
    Key {
        name: "advertise.links",
        kind: Kind::Host,
        default: "",
        about: "The IP address under which the nodes of linked clusters reach this one, at the port of listen.bulk. The one \
                for the nodes of its own cluster if empty.",
    },
    Key {
        name: "cluster.name",
        kind: Kind::Name,
        default: "rondel",
        about: "What people call a new cluster. Only used by the node that starts it.",
    },
    Key {
        name: "cluster.join",
        kind: Kind::Secret,
        default: "",
        about: "The token of a cluster to join, or `@FILE` to read it from a file. Only used by a node that is in no \
                cluster yet.",
    },
    Key {
        name: "cluster.founders",
        kind: Kind::Count { min: 1, max: 64 },
        default: "1",
        about: "How many members a new cluster is formed of. Until so many have joined, it stores nothing. Only used by \
                the node that starts the cluster. A node with another address than a loopback one starts a cluster only if \
                this is set.",
    },
    Key {
        name: "cluster.partitions",
        kind: Kind::PowerOfTwo { min: 8, max: 32_768 },
        default: "64",
        about: "Into how many partitions the ring of a new cluster is divided. Only used by the node that starts it.",
    },
    Key {
        name: "cluster.replicas",
        kind: Kind::Count { min: 1, max: 7 },
        default: "3",
        about: "How many copies a new cluster keeps of each partition. Only used by the node that starts it.",
    },
    Key {
        name: "cluster.deadline_max_s",
        kind: Kind::Count { min: 1, max: 60 },
        default: "60",
        about: "The longest deadline of a request, in seconds; longer timeouts of clients are cut to it. Lower it only in test \
                clusters, and on all nodes at once: tombstone garbage collection waits twice this long, and at least 20 s, for \
                the requests of other nodes.",
    },
    Key {
        name: "store.backend",
        kind: Kind::Choice(&["log", "redb"]),
        default: "log",
        about: "What keeps the rows: a commit log with tables behind it, or one plain redb file, which is slower. A data \
                directory stays with the one that it was made with.",
    },
    Key {
        name: "store.files",
        kind: Kind::Count { min: 1, max: 256 },
        default: "16",
        about: "In how many files a new data directory keeps its rows, rounded up to a power of two. One that is damaged \
                is replaced, and filled by the other nodes; a directory with a single file needs all of it.",
    },
    Key {
        name: "store.refill_bytes_per_s",
        kind: Kind::Bytes { min: 1 << 10 },
        default: "16MiB",
        about: "How much is fetched from other nodes in a second, in place of rows that were lost with a damaged file.",
    },
    Key {
        name: "store.reap_after_s",
        kind: Kind::Count { min: 1, max: 366 * 24 * 3600 },
        default: "86400",
        about: "For how many seconds all replicas must have held a tombstone or an expired value before it is removed for \
                good. Below 600 only for tests: a copy that is on its way for longer could bring back what was deleted.",
    },
    Key {
        name: "store.cache_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "64MiB",
        about: "Memory for rows that are read often.",
    },
    Key {
        name: "store.page_cache_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "64MiB",
        about: "Memory for pages of the store's files.",
    },
    Key {
        name: "store.filter_bytes",
        kind: Kind::Bytes { min: 0 },
        default: "16MiB",
        about: "Memory that knows which rows the disk does not have, so that the first write of a key reads nothing. \
                1.25 bytes for each row make it right 99 times in 100.",
    },
    Key {
        name: "store.scrub_bytes_per_s",
        kind: Kind::Bytes { min: 0 },
        default: "4MiB",
        about: "How much of the rows on disk is read in a second, only to see whether it is still as it was written. A \
                round begins an hour after the one before; 0 for none.",
    },
    Key {
        name: "store.backlog_bytes_max",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "160MiB",
        about: "Memory for what the log has and the files of rows do not have yet. The more it is, the less has to be \
                written for each row. From four fifths of it on clients' writes are slowed down, and refused at all of it.",
    },
    Key {
        name: "store.disk_reserve_bytes",
        kind: Kind::Bytes { min: 1 << 20 },
        default: "256MiB",
        about: "Room on the disk that clients' writes leave alone: when less is free, they are refused.",
    },
    Key {
        name: "buckets.default.sync_on_write",
        kind: Kind::Choice(&["backend", "all", "one"]),
        default: "backend",
        about: "Which copies of a write must be on disk when it is acknowledged, as in Riak. `backend`: as many as W and DW \
                ask for, fewer only where a request's own DW says so; `all`: all that count for W, whatever its DW; `one`: \
                one, and the others soon after, unless a request's own DW asks for more. To be the same on all nodes.",
    },
    Key {
        name: "buckets.default.allow_mult",
        kind: Kind::Property("allow_mult"),
        default: "",
        about: "Whether the default bucket type keeps siblings: values that were written without having read each \
                other. Riak's does not: set `false` for programs that write without a vector clock. Of concurrent \
                writes all but one are lost then. Without a value they are kept. Only used by the node that starts \
                the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.last_write_wins",
        kind: Kind::Property("last_write_wins"),
        default: "",
        about: "Whether the newest write wins in the default bucket type, whatever `allow_mult` says. Only used by \
                the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.n_val",
        kind: Kind::Property("n_val"),
        default: "",
        about: "How many copies the default bucket type keeps of a key; more than `cluster.replicas` raise that. Only \
                used by the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.r",
        kind: Kind::Property("r"),
        default: "",
        about: "How many copies answer a read, in the default bucket type: a number, one, quorum or all. Only used \
                by the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.w",
        kind: Kind::Property("w"),
        default: "",
        about: "How many copies have a write before it is acknowledged, in the default bucket type: a number, one, \
                quorum or all. Only used by the node that starts the cluster; later: `rondel bucket-type update \
                default`.",
    },
    Key {
        name: "buckets.default.pr",
        kind: Kind::Property("pr"),
        default: "",
        about: "How many of those that answer a read are owners of the key, in the default bucket type. Only used by \
                the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.pw",
        kind: Kind::Property("pw"),
        default: "",
        about: "How many of those that have a write are owners of the key, in the default bucket type. Only used by \
                the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "buckets.default.ttl",
        kind: Kind::Property("ttl"),
        default: "",
        about: "After which time values of the default bucket type read as deleted: seconds, or a time such as 12h \
                or 30d. Only used by the node that starts the cluster; later: `rondel bucket-type update default`.",
    },
    Key {
        name: "tls.cert",
        kind: Kind::Path,
        default: "",
        about: "The certificate that clients see (PEM), with those between it and its authority. It is looked at every few \
                seconds, and a new one holds for new connections. Without one, the node has a certificate of the cluster's \
                own authority: `rondel security ca`.",
    },
    Key { name: "tls.key", kind: Kind::Path, default: "", about: "The private key of `tls.cert` (PEM)." },
    Key {
        name: "tls.names",
        kind: Kind::Hosts,
        default: "",
        about: "More names by which clients reach this node, such as that of a load balancer, with commas between them. The \
                certificate that it has of the cluster's own authority is for them, too.",
    },
    Key {
        name: "tls.client_ca",
        kind: Kind::Path,
        default: "",
        about: "The authorities whose certificates users may log in with (PEM). The cluster's own if empty.",
    },
    Key {
        name: "tls.client_crl",
        kind: Kind::Path,
        default: "",
        about: "Certificates of users that have been revoked (lists in PEM).",
    },
    Key {
        name: "tls.plain_from",
        kind: Kind::Networks,
        default: "127.0.0.0/8,::1/128",
        about: "Networks from which users may log in without TLS: there stand proxies that end it. `none` for nowhere.",
    },
    Key {
        name: "security.required",
        kind: Kind::Choice(&["false", "true"]),
        default: "false",
        about: "Whether this node refuses what has not been granted, even if it has not heard that security is on.",
    },
    Key {
        name: "audit.file",
        kind: Kind::Path,
        default: "",
        about: "Where the audit log goes: logins, refusals and changes, a line of JSON each, once security is on. To the \
                node's log if empty.",
    },
    Key {
        name: "doctor.link_lag_s",
        kind: Kind::Count { min: 1, max: 366 * 24 * 3600 },
        default: "60",
        about: "The replication lag of this node behind a linked cluster, in seconds, above which `rondel doctor`, `rondel \
                status` and the admin page warn (`link-lags`).",
    },
    Key {
        name: "log.level",
        kind: Kind::Filter,
        default: "info",
        about: "What to log: error, warn, info, debug, trace, or a list such as `info,rondel_core=debug`.",
    },
    Key {
        name: "log.format",
        kind: Kind::Choice(&["text", "json"]),
        default: "text",
        about: "How to log, on standard error.",
    },
];

/// Returns the key with this name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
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
