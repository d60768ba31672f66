//! Tests that `openapi.json` describes exactly the routes, methods, query parameters and error codes of the server.
//! `xtask/openapi-check` tests the responses.

use super::{
    HttpLimits,
    batch::{BatchResource, BatchVerb},
    discovery::{DiscoveryResource, OPENAPI},
    feeds::FeedResource,
    route::Route,
    search::SearchResource,
    tests::{told, with_listener},
};
use rondel_proto::riak::{
    ErrorCode,
    http::{BucketPath, Form, Resource},
};
use serde_json::{Map, Value};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::LazyLock,
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(OPENAPI).unwrap());

/// Parameters that a module reads only in order to refuse them.
const REFUSED: [(&str, &str); 2] = [("object", "asis"), ("data_types", "ttl")];
/// The calls by which `solr` reads a parameter.
const SOLR_READERS: [&str; 12] = [
    ".all(",
    ".check_choice(",
    ".first(",
    ".flag(",
    ".is_on(",
    ".number(",
    ".parsed(",
    ".targets(",
    "&name(",
    "joined(",
    "owned(",
    "required(",
];

/// Defines `ROUTES` and `classify` from one exhaustive list, so that a new route needs a line here, and then a description.
macro_rules! routes {
    ($($pattern:pat => $module:literal,)*) => {
        const ROUTES: &[&str] = &[$(stringify!($pattern)),*];

        /// Returns the entry of `ROUTES` for a request, and the module that reads its query.
        fn classify(route: Route, method: &str) -> (&'static str, &'static str) {
            match (route, method) {
                $($pattern => (stringify!($pattern), $module),)*
            }
        }
    };
}

routes! {
    (Route::Riak(Resource::Root), _) => "root",
    (Route::Riak(Resource::Ping), _) => "root",
    (Route::Riak(Resource::Stats), _) => "stats",
    (Route::Riak(Resource::MapReduce), _) => "map_reduce",
    (Route::Riak(Resource::Buckets(_)), _) => "lists",
    (Route::Riak(Resource::TypeProps(_)), _) => "props",
    (Route::Riak(Resource::Bucket(_)), "POST") => "object",
    (Route::Riak(Resource::Bucket(_)), "PUT") => "props",
    (Route::Riak(Resource::Bucket(_)), _) => "lists",
    (Route::Riak(Resource::Props(_)), _) => "props",
    (Route::Riak(Resource::Keys(_)), "POST") => "object",
    (Route::Riak(Resource::Keys(_)), _) => "lists",
    (Route::Riak(Resource::Object(BucketPath { form: Form::Old, .. }, _)), _) => "object",
    (Route::Riak(Resource::Object(..)), _) => "object",
    (Route::Riak(Resource::Preflist(..)), _) => "preflist",
    (Route::Riak(Resource::Walk(BucketPath { form: Form::Old, .. }, ..)), _) => "walk",
    (Route::Riak(Resource::Walk(..)), _) => "walk",
    (Route::Riak(Resource::Index(..)), _) => "index",
    (Route::Riak(Resource::DataType(_, None)), _) => "data_types",
    (Route::Riak(Resource::DataType(_, Some(_))), _) => "data_types",
    (Route::Riak(Resource::Counter(..)), _) => "data_types",
    (Route::Search(SearchResource::Query(_)), _) => "solr",
    (Route::Search(SearchResource::Indexes), _) => "search",
    (Route::Search(SearchResource::Index(_)), _) => "search",
    (Route::Search(SearchResource::Schema(_)), _) => "search",
    (Route::Batch(BatchResource { verb: BatchVerb::Get, .. }), _) => "batch",
    (Route::Batch(BatchResource { verb: BatchVerb::Put, .. }), _) => "batch",
    (Route::Batch(BatchResource { verb: BatchVerb::Delete, .. }), _) => "batch",
    (Route::Batch(BatchResource { verb: BatchVerb::Touch, .. }), _) => "batch",
    (Route::Range(_), _) => "range",
    (Route::Discovery(DiscoveryResource::Members), _) => "discovery",
    (Route::Transaction, _) => "transaction",
    (Route::Feed(FeedResource::List), _) => "feeds",
    (Route::Feed(FeedResource::Feed(_)), _) => "feeds",
    (Route::Feed(FeedResource::Next(_)), _) => "feeds",
    (Route::Feed(FeedResource::Skip(_)), _) => "feeds",
    (Route::Feed(FeedResource::Retry(_)), _) => "feeds",
    (Route::Feed(FeedResource::Update(_)), _) => "feeds",
    (Route::Discovery(DiscoveryResource::Listeners), _) => "discovery",
    (Route::Discovery(DiscoveryResource::OpenApi), _) => "discovery",
}

#[test]
fn every_described_path_allows_exactly_its_described_methods() {
    with_listener(HttpLimits::default(), async |address, _| {
        for (path, item) in paths() {
            let target = path.replace(['{', '}'], "");
            let request = format!("OPTIONS /v1{target} HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n");
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(request.as_bytes()).await.unwrap();
            let response = told(client).await;

            let allow = response.lines().find_map(|line| line.strip_prefix("Allow: "));
            let allow = allow.unwrap_or_else(|| panic!("{path}: {response}"));
            let allowed: BTreeSet<String> = allow.split(", ").map(str::to_owned).collect();
            let described: BTreeSet<String> = operations(item).map(|(method, _)| method).collect();
            assert_eq!(described, allowed, "{path}");
        }
    });
}

#[test]
fn every_route_is_described() {
    let mut described = BTreeSet::new();
    for (path, item) in paths() {
        described.extend(operations(item).map(|(method, _)| classify(route(path).unwrap(), &method).0));
    }

    assert_eq!(described, ROUTES.iter().copied().collect::<BTreeSet<_>>());
}

#[test]
fn every_route_is_described_with_and_without_a_bucket_type() {
    for path in paths().keys() {
        let twin = path
            .strip_prefix("/types/{type}")
            .map_or_else(|| format!("/types/{{type}}{path}"), str::to_owned);

        // A link walk in a bucket type is routed only to be refused.
        let is_served = !matches!(route(&twin), None | Some(Route::Riak(Resource::Walk(..))));
        assert_eq!(paths().contains_key(&twin), is_served, "{twin}");
    }
}

#[test]
fn each_module_reads_exactly_the_query_parameters_of_its_operations() {
    let mut described = BTreeMap::<String, BTreeSet<String>>::new();
    for (path, item) in paths() {
        for (method, operation) in operations(item) {
            let (_, module) = classify(route(path).unwrap(), &method);
            described.entry(module.to_owned()).or_default().extend(query_parameters(operation));
        }
        described.entry("route".to_owned()).or_default().extend(query_parameters(item));
    }
    for (module, name) in REFUSED {
        described.get_mut(module).unwrap().insert(name.to_owned());
    }

    let sources = sources();
    for (module, source) in sources.iter().filter(|(module, _)| *module != "query") {
        let mut read = read_parameters(source, "query.", &sources["query"]);
        match module.as_str() {
            "solr" => read.extend(SOLR_READERS.iter().flat_map(|reader| literals_after(source, reader))),
            "lists" => read.extend(literals_after(source, "Mode::of(asked,")),
            "route" => read.extend(
                literals_after(source, "pair==").map(|pair| pair.split('=').next().unwrap().to_owned()),
            ),
            _ => {}
        }
        assert_eq!(described.remove(module).unwrap_or_default(), read, "{module}");
    }
    assert!(described.is_empty(), "these modules do not exist: {described:?}");
}

#[test]
fn a_search_form_has_the_query_parameters_of_a_search() {
    let form = DESCRIPTION["components"]["schemas"]["SearchForm"]["properties"].as_object().unwrap();
    let fields: BTreeSet<String> = form.keys().cloned().collect();

    assert_eq!(fields, query_parameters(&paths()["/search/query/{index}"]["get"]));
}

/// `xtask/openapi/check-go` tries the generator itself.
#[test]
fn the_description_avoids_the_pitfalls_of_the_go_generator() {
    let components = &DESCRIPTION["components"];
    let form = &components["requestBodies"]["SearchForm"]["content"]["application/x-www-form-urlencoded"];
    for (name, field) in components["schemas"]["SearchForm"]["properties"].as_object().unwrap() {
        let is_joined = field["type"] == "array" && form["encoding"][name]["explode"] != true;
        assert!(!is_joined, "the values of `{name}` would be joined with commas");
    }

    assert!(!OPENAPI.contains("\"oneOf\""), "unlike anyOf, oneOf needs a third-party module");
    assert!(components["schemas"]["DataTypeValue"].is_object(), "the manual's command maps this name");
}

#[test]
fn every_kind_of_facet_is_described() {
    let facets = &DESCRIPTION["components"]["schemas"]["SearchResults"]["properties"]["facet_counts"];
    let described: BTreeSet<String> = facets["properties"].as_object().unwrap().keys().cloned().collect();

    let mut sent: BTreeSet<String> = literals_after(&sources()["solr"], "(").collect();
    sent.retain(|name| name.starts_with("facet_") && name != "facet_counts");
    assert_eq!(described, sent);
}

#[test]
fn the_described_error_codes_are_those_of_the_server() {
    let names: Value = ErrorCode::ALL.iter().map(|code| code.name()).collect();

    assert_eq!(DESCRIPTION["components"]["schemas"]["ErrorCode"]["enum"], names);
}

#[test]
fn operation_ids_are_unique() {
    let mut ids = BTreeSet::new();
    for (_, operation) in paths().values().flat_map(operations) {
        let id = operation["operationId"].as_str().unwrap();
        assert!(ids.insert(id), "{id}");
    }
}

/// Returns the paths without `/v1`. Each must have it: in `servers`, the user's own URL would replace it.
fn paths() -> &'static Map<String, Value> {
    static PATHS: LazyLock<Map<String, Value>> = LazyLock::new(|| {
        let described = DESCRIPTION["paths"].as_object().unwrap().iter();
        described.map(|(path, item)| (path.strip_prefix("/v1").expect(path).into(), item.clone())).collect()
    });
    &PATHS
}

/// Iterates over the methods of a path, in upper case, with their operations.
fn operations(item: &Value) -> impl Iterator<Item = (String, &Value)> {
    let fields = item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters");
    fields.map(|(method, operation)| (method.to_uppercase(), operation))
}

fn route(path: &str) -> Option<Route> {
    Route::of(Resource::of(path), path)
}

/// Returns the query parameters of an operation or a path.
fn query_parameters(owner: &Value) -> BTreeSet<String> {
    let references = owner["parameters"].as_array().into_iter().flatten();
    references
        .map(|reference| DESCRIPTION.pointer(&reference["$ref"].as_str().unwrap()[1..]).unwrap())
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| parameter["name"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the code of each HTTP module with its submodules, without tests and white space.
fn sources() -> BTreeMap<String, String> {
    let mut sources = BTreeMap::<String, String>::new();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/http")).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if !module.ends_with("tests") {
            sources.entry(module.to_owned()).or_default().push_str(&code(&path));
        }
    }
    sources
}

fn code(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return String::new();
    }

    let text = fs::read_to_string(path).unwrap();
    text.split("#[cfg(test)]\nmod tests {").next().unwrap().split_whitespace().collect()
}

/// Returns the parameters that `source` reads through `receiver`: by name, as `query.get("a")` does, or through a method
/// of `Query` that knows the names, as `query.reads()` does.
fn read_parameters(source: &str, receiver: &str, query_source: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (method, arguments) in source.split(receiver).skip(1).filter_map(|call| call.split_once('(')) {
        let Some((_, rest)) = query_source.split_once(&format!("fn{method}(&self")) else { continue };
        if let Some(name) = leading_literal(arguments) {
            names.insert(name);
        } else if arguments.starts_with(')') {
            let body = rest.split("}///").next().unwrap();
            names.extend(read_parameters(body, "self.", query_source));
        }
    }
    names
}

/// Iterates over the string literals that directly follow `prefix`.
fn literals_after(source: &str, prefix: &str) -> impl Iterator<Item = String> {
    source.split(prefix).skip(1).filter_map(leading_literal)
}

fn leading_literal(code: &str) -> Option<String> {
    let (literal, _) = code.strip_prefix('"')?.split_once('"')?;
    Some(literal.to_owned())
}
