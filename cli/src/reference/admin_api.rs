//! Generates `admin-api.md` from the admin listener's routers, and from the signatures of their handlers.

use super::{
    code_list, compare, link,
    source::{Call, Source, calls, identifiers},
    table, wrap,
};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::Item;

const CRATE: &str = "server/admin/src";
/// These routes are the protocol of `rondel backup`, so the page only names them.
const BACKUP: &str = "/v1/backup/";

/// The generic types whose parameter is a query or a body.
const WRAPPERS: [&str; 5] = ["Query", "Json", "JsonBody", "Answer", "ConfirmedAnswer"];

#[test]
fn the_page_has_every_route() {
    let sources = Source::find(CRATE, "");
    let routers = || sources.iter().filter(|source| source.path.contains("/serve/"));

    let mut rows = BTreeMap::new();
    for router in routers() {
        for call in router.calls() {
            rows.extend(routes(&call, router, &sources));
        }
    }

    let mut other_paths = BTreeSet::from_iter(routers().flat_map(Source::strings));
    other_paths.retain(|text| text.starts_with("/v1/") && !text.ends_with('/'));
    other_paths.retain(|text| rows.keys().all(|(path, _)| path != text));
    assert!(
        other_paths.iter().all(|path| path.starts_with(BACKUP)),
        "no route was found for {other_paths:?}"
    );

    let blocks = [
        "## Routes".into(),
        table(["route", "permission", "request", "response"], rows.into_values()),
        "## Routes of `rondel backup`".into(),
        wrap(&code_list(other_paths), ""),
    ];
    compare("admin-api.md", &blocks);
}

/// Returns the rows, by path and method, for a call such as `route(View, "/v1/ring", get(ring))`.
fn routes(call: &Call, router: &Source, sources: &[Source]) -> Vec<((String, String), [String; 4])> {
    let (permission, path, methods) = match (&*call.name, &call.arguments[..]) {
        ("route", [needs, path, methods]) => (identifiers(needs).concat().to_lowercase(), path, methods),
        ("route_for_users", [path, methods]) => ("user".into(), path, methods),
        ("route_for_data", [path, methods]) => ("data".into(), path, methods),
        ("route_for_everybody", [path, methods]) => ("none".into(), path, methods),
        _ => return Vec::new(),
    };
    let Some(path) = router.resolve(path).filter(|path| !path.starts_with(BACKUP)) else { return Vec::new() };

    let methods = calls(methods).into_iter().filter(|method| matches!(&*method.name, "get" | "post"));
    let rows = methods.map(|method| {
        let (source, handler) = handler(&identifiers(&method.arguments[0]), router, sources);
        let method = method.name.to_uppercase();

        let route = link(&format!("`{method} {path}`"), &source.path);
        let request = bodies(&handler.inputs, source, sources);
        let response = bodies(&handler.output, source, sources);
        ((path.clone(), method), [route, permission.clone(), request, response])
    });
    rows.collect()
}

/// Finds the function that a router names by these segments of a path.
fn handler<'a>(
    segments: &[String],
    router: &'a Source,
    sources: &'a [Source],
) -> (&'a Source, &'a syn::Signature) {
    // Generic arguments begin with a capital.
    let mut segments = segments.iter().rev().filter(|segment| segment.starts_with(char::is_lowercase));
    let name = segments.next().unwrap();
    let module = segments.next();

    let is_named =
        |source: &&Source| module.map_or(source.path == router.path, |module| source.module() == module);
    let functions = sources.iter().filter(is_named).flat_map(|source| {
        source.syntax.items.iter().filter_map(move |item| match item {
            Item::Fn(function) if function.sig.ident == name => Some((source, &function.sig)),
            _ => None,
        })
    });
    let nearest = functions.max_by_key(|(source, _)| common_prefix(&source.path, &router.path));
    nearest.unwrap_or_else(|| panic!("{} names the unknown handler `{name}`", router.path))
}

/// Returns links to the types of the queries and bodies in a part of a handler's signature.
fn bodies(part: &impl ToTokens, handler: &Source, sources: &[Source]) -> String {
    let names = identifiers(&Vec::from_iter(part.to_token_stream()));
    let mut types =
        Vec::from_iter(names.windows(2).filter(|pair| WRAPPERS.contains(&&*pair[0])).map(|pair| &pair[1]));
    types.dedup();

    let links = types.into_iter().filter_map(|name| {
        let declaring = sources.iter().filter(|source| declares(source, name));
        let likeliest = declaring.max_by_key(|source| {
            (source.path == handler.path, source.module() == handler.module(), source.path.contains("/api/"))
        });
        Some(link(&format!("`{name}`"), &likeliest?.path))
    });
    Vec::from_iter(links).join(", ")
}

fn declares(source: &Source, name: &str) -> bool {
    source.syntax.items.iter().any(|item| match item {
        Item::Struct(item) => item.ident == name,
        Item::Enum(item) => item.ident == name,
        _ => false,
    })
}

fn common_prefix(one: &str, other: &str) -> usize {
    one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count()
}
