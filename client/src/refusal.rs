//! Error classification: whether a server's error response is permanent or transient. As in Riak, the error is only a
//! text.

/// The classification of an error response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// Whether every server would refuse a retry.
    pub(crate) is_final: bool,
    /// Whether a rate limit rejected the request before any of it ran.
    pub(crate) is_throttled: bool,
    /// A suggested remedy.
    pub(crate) advice: &'static str,
}

/// Prefixes of permanent errors, each with its remedy.
const FINAL: &[(&str, &str)] = &[
    (
        "too_many_siblings",
        "read the object and write the resolved value: `rondel kv set` replaces all of its siblings",
    ),
    ("too_large", "spread the value over several keys, or see whether it has siblings to resolve"),
    ("match_found", "read the object first"),
    ("modified", "read the object again"),
    ("notfound", "check bucket, key and type"),
    ("no_type", NO_TYPE),
    ("No bucket-type named", NO_TYPE),
    (
        "Error no bucket type",
        "`rondel bucket-type list` shows the types that are active; `rondel bucket-type create counters datatype=counter \
         --activate` creates one for counters",
    ),
    (
        "`undefined` is not",
        "choose a type that holds data types: `rondel bucket-type list` shows what each holds",
    ),
    ("Operation type is", "choose another type with --type: `rondel bucket-type list` shows what each holds"),
    ("non-counter operation", "name a bucket type with --type: without one there are only counters"),
    ("Counters require", "choose a bucket that keeps siblings"),
    ("{precondition,{not_present,", "read the value: it does not contain what you are removing"),
    ("Invalid bucket properties", "correct the properties that are named"),
    ("Invalid bucket", NO_TYPE),
    ("this bucket holds", "use `rondel dt`, or choose another type with --type"),
    (
        "{n_val_violation,",
        "request no more replicas than the bucket's n_val, which is the number in the error",
    ),
    ("Bucket cannot be zero-length", NAME),
    ("Key cannot be zero-length", NAME),
    ("Type cannot be zero-length", NAME),
    ("bucket type, bucket and key have", "choose a shorter key"),
    ("a key of ", "choose a shorter key"),
    ("a message of ", "split the value"),
    ("n_val ", "lower the n_val of the bucket, or add replicas: `rondel cluster replicas`"),
    ("the index ", INDEX),
    ("the regular expression can't be used", "correct the regular expression"),
    ("the continuation is none", "give the continuation exactly as the previous page returned it"),
    (
        "the pre-commit hook ",
        "write a value that the hook accepts, or remove the hook from the bucket's properties",
    ),
    ("this node does not have the pre-commit hook", "remove the hook from the bucket's properties"),
    ("Bucket must be allow_mult=true", "choose a bucket that keeps siblings"),
    ("an update has exactly one operation", OTHER_CLIENT),
    ("no field of a map has the type", OTHER_CLIENT),
    ("the update of `", OTHER_CLIENT),
    ("invalid batch: ", OTHER_CLIENT),
    ("request_id is not 16 bytes", OTHER_CLIENT),
    ("not a causal context", "give the context exactly as `get` shows it, with --format json or --context"),
    ("Security is enabled, please", LOGIN),
    (
        "Authentication failed",
        "check the user and password; `rondel security sources` shows from where the user may authenticate",
    ),
    ("Permission denied: ", "an administrator can allow it with `rondel security grant`"),
    (
        "Security not enabled;",
        "leave out user and password, or turn security on with `rondel security enable`",
    ),
    (
        "the quota of ",
        "`rondel quota list` shows what is used; delete objects, or raise the quota with `rondel quota set`",
    ),
    ("the job is invalid: ", "correct the job"),
    ("the job has failed: ", "correct the function, or the value that is named"),
    ("the job was stopped ", "run the job again if it is still needed"),
    ("timeout: the job ", "give the job a longer timeout, or fewer inputs"),
    ("search_refused: ", "correct the query, the schema or the name, as the error says"),
    ("No index <<", "`rondel search status` lists the indexes; `rondel search create` makes one"),
    ("Unknown message code", OTHER_SERVER),
    (
        "Error processing incoming message: no ",
        "send a smaller object: this one exceeds the servers' size limit",
    ),
];
const NO_TYPE: &str =
    "`rondel bucket-type list` shows the types that are active; for the default type leave out --type";
const LOGIN: &str = "authenticate: set RONDEL_USER, RONDEL_PASSWORD and RONDEL_CA for `rondel`, or give the client library a login";
const NAME: &str = "give it a name";
const INDEX: &str = "fields are called NAME_bin, or NAME_int with integers; correct the name or the term";
const LIMIT: &str = "keep the request within the limit that is named";
const OTHER_CLIENT: &str = "correct the request";
const OTHER_SERVER: &str = "check that the address is that of a node's `listen.pb`";

/// Substrings of permanent errors, each with its remedy.
const FINAL_PARTS: &[(&str, &str)] = &[
    ("is not supported by this server", OTHER_SERVER),
    ("is not enabled", OTHER_SERVER),
    ("is no integer", INDEX),
    (" of the query has ", "shorten the part of the query that is named"),
    ("a request has at most ", LIMIT),
    ("maps are nested at most ", LIMIT),
    ("an index field or term has at most ", LIMIT),
    ("the index entries of the object ", LIMIT),
    ("; at most ", LIMIT),
    ("the context would give the ", "give the context exactly as a read has returned it"),
    // Riak nests these in other Erlang terms.
    ("{field_parsing_failed,", INDEX),
    ("{unknown_field_type,", INDEX),
    ("{indexes_not_supported,", "ask a server whose store has indexes"),
];

/// Whether a consistent bucket has refused a write because its condition does not hold.
pub(crate) fn is_conflict(text: &str) -> bool {
    text == "failed"
}

/// Whether the key is in a consistent bucket, and most of its replicas are permanently lost.
pub(crate) fn is_lost_majority(text: &str) -> bool {
    text.starts_with("lost_majority")
}

/// Whether the refusal depends on the stored data, so that an earlier attempt of the same write may have been accepted.
pub(crate) fn depends_on_data(text: &str) -> bool {
    is_conflict(text) || is_lost_majority(text) || text.starts_with("the quota of ")
}

/// Classifies a server's error text.
pub(crate) fn meaning(text: &str) -> Refusal {
    if let Some(advice) = throttling_advice(text) {
        return Refusal { is_final: false, is_throttled: true, advice };
    }
    if let Some(advice) = consistency_advice(text) {
        return Refusal { is_final: true, is_throttled: false, advice };
    }
    // The rest of the text may quote the query, and so resemble a permanent error.
    if text.starts_with("search_unavailable: ") {
        let advice = "try again; `rondel search status` shows indexes that are being built";
        return Refusal { is_final: false, is_throttled: false, advice };
    }
    let begins = FINAL.iter().find(|(beginning, _)| text.starts_with(beginning));
    let known = begins.or_else(|| FINAL_PARTS.iter().find(|(part, _)| text.contains(part)));
    match known {
        Some((_, advice)) => Refusal { is_final: true, is_throttled: false, advice },
        None => Refusal {
            is_final: false,
            is_throttled: false,
            advice: "the server refused; check the request, and `rondel status` for the nodes that are down",
        },
    }
}

/// Returns advice if the text is a refusal that only consistent buckets give.
fn consistency_advice(text: &str) -> Option<&'static str> {
    if is_conflict(text) {
        return Some("read the object again, and write with the context of that read");
    }
    is_lost_majority(text)
        .then_some("bring back the lost nodes, or accept the loss; `rondel doctor` names the commands")
}

/// Returns advice if the text is that of a rate limit. Plain `overload` comes from a busy replica instead.
fn throttling_advice(text: &str) -> Option<&'static str> {
    if text.starts_with("overload: ") && text.contains(" may send ") {
        return Some("slow down, or raise the user's quota with `rondel quota set --user`");
    }
    text.starts_with("Authentication failed: too many").then_some("wait a moment, and try again")
}
