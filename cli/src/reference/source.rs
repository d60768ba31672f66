//! Reads declarations from the product's Rust files.
//!
//! Metrics, routes, rules and limits are declared where they are used, and mostly in private items. Reading the source
//! spares the product a registry of them that only the manual would need.

use super::{read, root};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::{collections::BTreeMap, fs};
use syn::{Attribute, Expr, ExprLit, Lit, LitStr, Meta};

/// Folders without code of the product.
const SKIPPED: [&str; 7] = ["benches", "examples", "node_modules", "reference", "target", "tests", "xtask"];

/// A Rust file, without its module of tests.
pub(super) struct Source {
    /// Relative to the checkout.
    pub(super) path: String,
    pub(super) syntax: syn::File,
    tokens: Vec<TokenTree>,
    /// The constants and variables that are set to a string literal, by name.
    pub(super) strings_by_name: BTreeMap<String, String>,
}

/// A list in parentheses: the arguments of a function or macro, or a tuple.
pub(super) struct Call {
    /// The function or macro. It is empty for a tuple.
    pub(super) name: String,
    pub(super) arguments: Vec<Vec<TokenTree>>,
}

impl Source {
    pub(super) fn read(path: &str) -> Self {
        let text = read(path);
        let (code, _tests) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        let tokens = Vec::from_iter(code.parse::<TokenStream>().unwrap());

        let strings_by_name = string_bindings(&flatten(&tokens));
        Self { path: path.to_owned(), syntax: syn::parse_file(code).unwrap(), tokens, strings_by_name }
    }

    /// Reads the files below a folder that contain `needle`, in the order of their paths.
    pub(super) fn find(folder: &str, needle: &str) -> Vec<Self> {
        let paths = rust_files(folder).into_iter().filter(|path| read(path).contains(needle));
        paths.map(|path| Self::read(&path)).collect()
    }

    /// Returns the name of the file's module.
    pub(super) fn module(&self) -> &str {
        self.path.trim_end_matches(".rs").trim_end_matches("/mod").rsplit('/').next().unwrap()
    }

    pub(super) fn calls(&self) -> Vec<Call> {
        calls(&self.tokens)
    }

    /// Returns all string literals, including those of doc comments.
    pub(super) fn strings(&self) -> impl Iterator<Item = String> {
        flatten(&self.tokens).into_iter().filter_map(|token| string(&token))
    }

    /// Returns the value of an argument that is a string literal, or the name of one in this file.
    pub(super) fn resolve(&self, argument: &[TokenTree]) -> Option<String> {
        let [token] = argument else { return None };
        string(token).or_else(|| self.strings_by_name.get(&token.to_string()).cloned())
    }
}

/// Returns the calls among these tokens, at any depth.
pub(super) fn calls(tokens: &[TokenTree]) -> Vec<Call> {
    let mut found = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        let inner = Vec::from_iter(group.stream());

        if group.delimiter() == Delimiter::Parenthesis {
            let name = match tokens[..at].iter().rfind(|token| !is_mark(token, '!')) {
                Some(TokenTree::Ident(name)) => name.to_string(),
                _ => String::new(),
            };
            let arguments = inner.split(|token| is_mark(token, ',')).filter(|tokens| !tokens.is_empty());
            found.push(Call { name, arguments: arguments.map(<[_]>::to_vec).collect() });
        }
        found.extend(calls(&inner));
    }
    found
}

/// Returns the identifiers among these tokens, at any depth.
pub(super) fn identifiers(tokens: &[TokenTree]) -> Vec<String> {
    let names = flatten(tokens).into_iter().filter(|token| matches!(token, TokenTree::Ident(_)));
    names.map(|name| name.to_string()).collect()
}

/// Returns the value of a string literal.
pub(super) fn string(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(_) = token else { return None };
    syn::parse2::<LitStr>(token.clone().into()).ok().map(|literal| literal.value())
}

/// Returns an item's doc comment as one line.
pub(super) fn documentation(attributes: &[Attribute]) -> String {
    let docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let lines = docs.filter_map(|attribute| {
        let Meta::NameValue(doc) = &attribute.meta else { return None };
        let Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) = &doc.value else { return None };
        Some(line.value())
    });
    lines.collect::<String>().trim().to_owned()
}

fn rust_files(folder: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
        if name.starts_with('.') || name.ends_with("tests.rs") || SKIPPED.contains(&&*name) {
            continue;
        }

        if entry.file_type().unwrap().is_dir() {
            paths.extend(rust_files(&path));
        } else if name.ends_with(".rs") && path.contains("/src/") {
            paths.push(path);
        }
    }
    paths.sort();
    paths
}

/// Finds each `let name = "text";` and `const NAME: &str = "text";`.
fn string_bindings(tokens: &[TokenTree]) -> BTreeMap<String, String> {
    let statements = tokens.split(|token| is_mark(token, ';'));
    let bindings = statements.filter_map(|statement| {
        let [start @ .., equals, value] = statement else { return None };
        let value = string(value).filter(|_| is_mark(equals, '='))?;
        let keyword = start.iter().rposition(|token| matches!(&*token.to_string(), "let" | "const"))?;
        Some((start.get(keyword + 1)?.to_string(), value))
    });
    bindings.collect()
}

/// Replaces each group by its tokens.
fn flatten(tokens: &[TokenTree]) -> Vec<TokenTree> {
    let flat = tokens.iter().flat_map(|token| match token {
        TokenTree::Group(group) => flatten(&Vec::from_iter(group.stream())),
        _ => vec![token.clone()],
    });
    flat.collect()
}

fn is_mark(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(found) if found.as_char() == mark)
}
