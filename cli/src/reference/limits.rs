//! Generates `limits.md` from the constants that hold the limits, from [`ErrorCode`], and from the bucket properties.

use super::{
    compare,
    source::{Source, documentation},
    table,
};
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use rondel_kv::Props;
use rondel_proto::riak::ErrorCode;
use rondel_server::http::HttpLimits;
use serde_json::Value;
use syn::{BinOp, Expr, ExprLit, ImplItem, Item, Lit};

/// What is limited, and the limit.
type Limit = (&'static str, String);

#[test]
fn the_page_has_the_limits_and_every_error_code_and_property() {
    let sections = [
        ("Data", data()),
        ("Requests", requests()),
        ("Batches and transactions", batches()),
        ("Change feeds", feeds()),
        ("Search", search()),
        ("What a search index keeps of a value", documents()),
        ("Hooks and MapReduce", scripts()),
        ("Clusters", clusters()),
    ];

    let mut blocks = vec!["## Limits".to_owned()];
    for (heading, limits) in sections {
        blocks.push(format!("### {heading}"));
        blocks.push(table(["what", "at most"], limits.into_iter().map(|(what, max)| [what.to_owned(), max])));
    }
    blocks.extend(["## Error codes".into(), error_codes(), "## Bucket properties".into(), properties()]);

    compare("limits.md", &blocks);
}

fn data() -> Vec<Limit> {
    let object = rondel_kv::Limits::default();
    let merged = constant("core/replica/src/limits.rs", "MERGED_ITEM_BYTES_MAX");
    let entries = constant("kv/src/index.rs", "ENTRIES_BYTES_MAX");

    vec![
        ("bucket type, bucket and key together", size(rondel_kv::NAME_BYTES_MAX as u64)),
        ("a bucket type's name", constant("core/buckets/src/bucket.rs", "TYPE_BYTES_MAX")),
        ("an object with its siblings, or a CRDT", HumanBytes(object.object_bytes_max).to_string()),
        ("the same, once concurrent writes have merged", merged),
        ("siblings", object.siblings_max.to_string()),
        ("levels of nested maps", constant("dt/src/limits.rs", "MAP_DEPTH_MAX")),
        ("an index field or term", constant("kv/src/index.rs", "TERM_BYTES_MAX")),
        ("an object's index entries, each with its field, term, type, bucket and key", entries),
        ("a causal context", constant("server/src/limits.rs", "CONTEXT_BYTES_MAX")),
        ("entries of a version vector", constant("kv/src/vnode.rs", "ACTORS_MAX")),
    ]
}

fn requests() -> Vec<Limit> {
    let http = HttpLimits::default();
    let content = |name| constant("server/src/http/content.rs", name);
    let pattern = |name| constant("kv/src/pattern.rs", name);
    let walk = |name| constant("server/src/http/walk.rs", name);
    let waiters = constant("core/replica/src/request/register/lock_queue.rs", "WAITERS_MAX");

    vec![
        ("a message or body", size(http.body_bytes_max as u64)),
        ("fields of a message, or values of a JSON body", constant("server/src/limits.rs", "ITEMS_MAX")),
        ("levels of nested messages", constant("server/src/pbc/bounds.rs", "DEPTH_MAX")),
        ("a client id", constant("server/src/pbc/connection.rs", "CLIENT_ID_BYTES_MAX")),
        ("HTTP request headers", size(http.header_bytes_max as u64)),
        ("lines of request headers", HumanCount(http.header_lines_max as u64).to_string()),
        ("index headers, counting the field once per term", content("INDEX_BYTES_MAX")),
        ("lines of response headers; for more, use Protocol Buffers", content("ANSWER_LINES_MAX")),
        ("an idle HTTP connection", HumanDuration(http.idle).to_string()),
        ("a pause in reading an HTTP response", HumanDuration(http.transfer).to_string()),
        ("a node's temporary files for slow clients", constant("core/spool/src/spool.rs", "BYTES_MAX")),
        ("a `term_regex`", pattern("PATTERN_BYTES_MAX")),
        ("its compiled form, for which `\\w{1,255}` is too large", pattern("AUTOMATON_BYTES_MAX")),
        ("steps of a link walk", walk("STEPS_MAX")),
        ("objects in one step", walk("OBJECTS_MAX")),
        ("requests that wait for one consistent key", waiters),
    ]
}

fn batches() -> Vec<Limit> {
    let batch = |name| constant("proto/src/riak/batch.rs", name);
    let transaction = |name| constant("core/src/transaction/mod.rs", name);
    let response = constant("server/src/batch.rs", "RESPONSE_BYTES_MAX");
    let stored = constant("core/ring/src/caspaxos/locking.rs", "READ_BYTES_MAX");

    vec![
        ("items of a batch", batch("ITEMS_MAX")),
        ("a batch", batch("REQUEST_BYTES_MAX")),
        ("objects in its response; further keys get `ask_again`", response),
        ("keys of a transaction, with those that it reads", transaction("KEYS_MAX")),
        ("what a transaction writes", transaction("BYTES_MAX")),
        ("the stored values of all its keys", stored),
        ("an idempotency key", constant("proto/src/riak/transaction.rs", "IDEMPOTENCY_KEY_BYTES_MAX")),
    ]
}

fn feeds() -> Vec<Limit> {
    let operations = |name| constant("server/src/operations/feeds.rs", name);
    let feed = |name| constant("core/src/feed/definition.rs", name);
    let request = |name| constant("core/src/feed/request/mod.rs", name);

    vec![
        ("feeds in a cluster", constant("core/src/feed/mod.rs", "FEEDS_MAX")),
        ("feeds on one key", constant("core/src/feed/mod.rs", "FEEDS_PER_KEY_MAX")),
        ("feeds of one user", operations("FEEDS_PER_OWNER_MAX")),
        ("a feed's name", feed("NAME_BYTES_MAX")),
        ("its definition, with bucket, prefix, owner and target", feed("DEFINITION_BYTES_MAX")),
        ("changes in a page", request("CHANGES_MAX")),
        ("a page of several changes", request("PAGE_BYTES_MAX")),
        ("receipts in a poll", request("RECEIPTS_MAX")),
        ("the wait of a poll", request("WAIT_MAX")),
        ("concurrent polls of a feed, per node and protocol", operations("POLLS_MAX")),
        ("a deferral", constant("core/src/feed/request/deferral.rs", "DEFERRAL_MAX")),
    ]
}

fn search() -> Vec<Limit> {
    let definitions = |name| constant("kv/search/src/definitions.rs", name);
    let query = |file, name| constant(&format!("kv/search/fulltext/src/query/{file}"), name);

    vec![
        ("indexes", definitions("INDEXES_MAX")),
        ("a schema", definitions("SCHEMA_BYTES_MAX")),
        ("a query with its filters", query("mod.rs", "QUERY_BYTES_MAX")),
        ("its clauses", query("syntax.rs", "CLAUSES_MAX")),
        ("its patterns and fuzzy terms", query("plan.rs", "PATTERNS_MAX")),
        ("facets and statistics", query("aggregate/request.rs", "LEN_MAX")),
        ("ranges in a facet", query("aggregate/ranges.rs", "RANGES_MAX")),
        ("the time of a search", constant("kv/search/src/coordinator/admission.rs", "TIMEOUT")),
        ("`start` plus `rows`", constant("kv/search/src/lib.rs", "WINDOW_MAX")),
        ("the fields of a response", constant("kv/search/src/coordinator.rs", "RESPONSE_BYTES_MAX")),
    ]
}

fn documents() -> Vec<Limit> {
    let extract = |name| constant("kv/search/fulltext/src/extract.rs", name);
    let collector = |name| constant("kv/search/fulltext/src/extract/collector.rs", name);

    vec![
        ("a value that is indexed at all", extract("VALUE_BYTES_MAX")),
        ("levels of nested fields", extract("DEPTH_MAX")),
        ("fields", collector("NAMES_MAX")),
        ("values of all fields", collector("VALUES_MAX")),
        ("text, with its copies", collector("TEXT_BYTES_MAX")),
        ("a word", constant("kv/search/fulltext/src/analysis.rs", "WORD_BYTES_MAX")),
    ]
}

fn scripts() -> Vec<Limit> {
    let script = |name| constant("kv/script/src/lib.rs", name);
    let map_reduce = |file, name| constant(&format!("kv/mapreduce/src/{file}"), name);

    vec![
        ("a script's code", script("CODE_BYTES_MAX")),
        ("its memory", script("MEMORY_BYTES_MAX")),
        ("CPU time of a hook's call", map_reduce("workers.rs", "HOOK_BUDGET")),
        ("a value that a hook gets", map_reduce("hooks.rs", "VALUE_BYTES_MAX")),
        ("writes from a post-commit call", map_reduce("hooks/writes.rs", "WRITES_MAX")),
        ("a job", map_reduce("job.rs", "JOB_BYTES_MAX")),
        ("its phases", map_reduce("job.rs", "PHASES_MAX")),
        ("its default `timeout`", map_reduce("job.rs", "TIMEOUT_DEFAULT")),
        ("its `timeout`", map_reduce("job.rs", "TIMEOUT_MAX")),
        ("the values in a reduce phase", map_reduce("reduce.rs", "HELD_BYTES_MAX")),
    ]
}

fn clusters() -> Vec<Limit> {
    let properties = |name| constant("core/membership/src/consensus/properties.rs", name);

    vec![
        ("members", constant("core/membership/src/membership/gossip.rs", "MEMBERS_MAX")),
        ("partitions", constant("server/admin/src/rules/cluster.rs", "PARTITIONS_MAX")),
        ("replicas of a key", constant("core/ring/src/ring/placement.rs", "REPLICAS_MAX")),
        ("a bound on fallbacks", constant("core/membership/src/consensus/fallbacks.rs", "FALLBACKS_MAX")),
        ("types and buckets that a link selects", constant("core/src/node/links/mod.rs", "PARTS_MAX")),
        ("nodes of linked clusters", constant("core/transport/src/transport/shared.rs", "STRANGERS_MAX")),
        ("the definition of one bucket, type, user or schema", properties("PROPERTY_SET_BYTES_MAX")),
        ("all definitions together", properties("CATALOG_BYTES_MAX")),
    ]
}

fn error_codes() -> String {
    let source = Source::read("proto/src/riak/error_code.rs");
    let variants = source.syntax.items.iter().find_map(|item| match item {
        Item::Enum(item) if item.ident == "ErrorCode" => Some(&item.variants),
        _ => None,
    });

    let yes_or_no = |flag| if flag { "yes" } else { "no" }.to_owned();
    let rows = variants.unwrap().iter().map(|variant| {
        let code = ErrorCode::ALL.iter().find(|code| variant.ident == format!("{code:?}")).unwrap();
        let cause = documentation(&variant.attrs);
        [format!("`{code}`"), yes_or_no(code.is_outcome_unknown()), yes_or_no(code.is_retryable()), cause]
    });
    table(["code", "outcome unknown", "retryable", "cause"], rows)
}

fn properties() -> String {
    let defaults = Props::default().to_json();
    let rows = Props::names().filter(|name| !name.ends_with("_vclock")).map(|name| {
        // A bucket type does not report these while they have their default.
        let default = match (name, defaults.get(name)) {
            ("hll_precision", _) => format!("`{}`", Props::default().hll_precision),
            ("placement", _) => "`key`".into(),
            ("repl", _) => "`true`".into(),
            (_, None | Some(Value::Array(_))) => "none".into(),
            (_, Some(Value::String(word))) => format!("`{word}`"),
            (_, Some(value)) => format!("`{value}`"),
        };
        [format!("`{name}`"), default, meaning(name).to_owned()]
    });
    table(["property", "default", "meaning"], rows)
}

fn meaning(property: &str) -> &'static str {
    match property {
        "n_val" => "The number of replicas. It is fixed in a consistent type.",
        "allow_mult" => "Keep concurrent writes as [siblings](../using/quorums.md).",
        "last_write_wins" => "Keep only the newest write, regardless of `allow_mult`.",
        "r" => "The replicas that must answer a read: a number, `one`, `quorum` or `all`.",
        "w" => "The replicas that must acknowledge a write.",
        "pr" => "The owners, not fallbacks, that must answer a read.",
        "pw" => "The owners that must have a write.",
        "dw" => "The replicas that must have a write on disk.",
        "rw" => "R and W of a delete.",
        "node_confirms" => "The distinct nodes that must answer.",
        "basic_quorum" => "End a read once a majority has failed or found nothing.",
        "notfound_ok" => "Count \"not found\" towards R.",
        "sync_on_write" => {
            "The replicas that sync a write first: `backend` (as W and DW say), `all` or `one`."
        }
        "write_once" => "For keys that are written once. If one is rewritten, the newest write wins. Fixed.",
        "consistent" => "Make each key [linearizable](../using/consistency.md). Fixed.",
        "placement" => {
            "What [shares replicas](../operating/tuning.md): a `key`, `bucket` or `prefix`. Fixed."
        }
        "datatype" => "The [CRDT](../using/data-types.md): `counter`, `set`, `gset`, `map` or `hll`. Fixed.",
        "hll_precision" => "The precision of a HyperLogLog, from 4 to 16. It can only be lowered.",
        "precommit" => "The [hooks](../using/hooks.md) that run before a write.",
        "postcommit" => "The hooks that run after a write.",
        "ttl" => "The lifetime of later writes: seconds, or a duration such as `12h` or `30d`.",
        "repl" => {
            "Replicate over [cluster links](../operating/links.md): `true`, `false`, `realtime` or `fullsync`."
        }
        "search_index" => "The [search index](../using/search.md), or `_dont_index_` to detach it.",
        _ => panic!("describe the property `{property}` here"),
    }
}

/// Formats the value of a constant: a duration, a size if its name says so, or else a count.
fn constant(path: &str, name: &str) -> String {
    let Some(value) = definition(path, name) else { panic!("{path} has no constant {name}") };
    match &value {
        Expr::Call(call) => {
            let Expr::Path(function) = &*call.func else { panic!("{name} is not a duration") };
            let constructor = function.path.segments.last().unwrap().ident.to_string();
            let unit = constructor.trim_start_matches("from_").replace("secs", "s").replace("millis", "ms");
            format!("{} {unit}", evaluate(&call.args[0], path))
        }
        _ if name.contains("BYTES") => size(evaluate(&value, path)),
        _ => HumanCount(evaluate(&value, path)).to_string(),
    }
}

/// Finds a constant at the top level of a file, or in one of its `impl` blocks.
fn definition(path: &str, name: &str) -> Option<Expr> {
    Source::read(path).syntax.items.into_iter().find_map(|item| match item {
        Item::Const(item) if item.ident == name => Some(*item.expr),
        Item::Impl(block) => block.items.into_iter().find_map(|item| match item {
            ImplItem::Const(item) if item.ident == name => Some(item.expr),
            _ => None,
        }),
        _ => None,
    })
}

/// Evaluates an expression of the file at `path`. A name in it must be a constant of the parent module.
fn evaluate(expression: &Expr, path: &str) -> u64 {
    let operand = |expression: &Expr| evaluate(expression, path);
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().unwrap(),
        Expr::Binary(it) if matches!(it.op, BinOp::Mul(_)) => operand(&it.left) * operand(&it.right),
        Expr::Binary(it) if matches!(it.op, BinOp::Shl(_)) => operand(&it.left) << operand(&it.right),
        Expr::Path(name) => {
            let parent = format!("{}.rs", path.rsplit_once('/').unwrap().0);
            let name = name.path.get_ident().unwrap().to_string();
            evaluate(&definition(&parent, &name).unwrap(), &parent)
        }
        _ => panic!("a limit in {path} is not a number, a product or a shift"),
    }
}

/// Formats a size exactly, in the largest unit that divides it.
fn size(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("bytes", 1)];
    let (name, unit) = units.into_iter().find(|(_, unit)| bytes.is_multiple_of(*unit)).unwrap();
    format!("{} {name}", HumanCount(bytes / unit))
}
