//! API compatibility check. `interface.lock` lists the released public items of all crates. None may be removed, so
//! that programs written against a release keep building.
//!
//! The sources are parsed, not compiled, so the listing is the same with every toolchain. The `unreachable_pub` lint
//! ensures that every `pub` item is reachable from outside its crate.

mod crates;
mod internal;
mod renames;

use anyhow::{Context, ensure};
use clap::Args;
use internal::{InternalItems, Place};
use quote::ToTokens;
use renames::Renames;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};
use syn::{
    Attribute, Fields, FnArg, Generics, ImplItem, Item, Meta, ReturnType, Signature, TraitItem, Type,
    UseTree, Visibility,
};
use xtask::cargo::root;

pub(crate) const LOCK: &str = "xtask/interface.lock";
const HEADING: &str = "# The public items of all crates, as the releases have them. `cargo xtask tidy` compares: what stands here stays.";

/// A struct whose name has one of these endings holds options, and options get added.
const OPTION_SUFFIXES: [&str; 4] = ["Options", "Config", "Settings", "Limits"];

/// What to list.
#[derive(Args)]
pub(crate) struct Options {
    /// List another checkout, such as that of a release
    #[arg(long, value_name = "DIR")]
    of: Option<PathBuf>,
}

/// Prints the listing. At a release it becomes `interface.lock`.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let root = match &options.of {
        Some(other) => other.clone(),
        None => root()?,
    };
    let listing = listing(&root)?;
    // The first releases have no lock.
    let lock = fs::read_to_string(root.join(LOCK)).unwrap_or_default();
    let released = lock.lines().collect();

    println!("{HEADING}");
    listing.promised(&released).for_each(|line| println!("{line}"));
    Ok(())
}

/// Describes each released item that the sources lack, and each new type that could not grow after a release.
pub(crate) fn violations() -> anyhow::Result<Vec<String>> {
    let root = root()?;
    let lock = fs::read_to_string(root.join(LOCK)).with_context(|| format!("cannot read {LOCK}"))?;
    let released: BTreeSet<&str> =
        lock.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    ensure!(!released.is_empty(), "{LOCK} is empty: take it from the last commit");
    Ok(listing(&root)?.violations(&released))
}

/// The public items of the sources.
#[derive(Default)]
struct Listing {
    lines: BTreeSet<String>,
    /// The lines of enums and option structs to which a later release could add nothing.
    exhaustive: BTreeSet<String>,
    /// The crate and name of each struct and enum that other crates cannot name.
    private: BTreeSet<(String, String)>,
    renames: Renames,
    internal: InternalItems,
}

impl Listing {
    /// Returns the lines that the next release promises. What a release has promised stays so, even if it is hidden.
    fn promised(&self, released: &BTreeSet<&str>) -> impl Iterator<Item = &String> {
        let known: BTreeSet<String> = released.iter().flat_map(|line| self.renames.spellings(line)).collect();
        self.lines.iter().filter(move |line| known.contains(*line) || !self.internal.contains(line))
    }

    /// Whether `line` is a trait implementation of a private type that no release has exported.
    fn is_internal(&self, line: &str, released: &BTreeSet<&str>) -> bool {
        let Some((of, implementation)) = line.split_once(": impl ") else { return false };
        let Some((of_trait, name)) = implementation.rsplit_once(" for ") else { return false };
        let declares = |line: &&str| {
            let mut words = line.split([' ', '(']).skip(1);
            matches!(words.next(), Some("struct" | "enum" | "type")) && words.next() == Some(name)
        };
        if matches!(of_trait, "Default" | "Drop") {
            // Only the type's own crate can implement it, so this also covers a private type that has been renamed.
            return !released.iter().filter(|line| line.starts_with(&format!("{of}: "))).any(declares);
        }
        self.private.contains(&(of.to_owned(), name.to_owned())) && !released.iter().any(declares)
    }

    fn violations(&self, released: &BTreeSet<&str>) -> Vec<String> {
        let is_kept = |line: &str| self.renames.spellings(line).iter().any(|line| self.lines.contains(line));
        let known: BTreeSet<String> = released.iter().flat_map(|line| self.renames.spellings(line)).collect();

        let missing = released.iter().filter(|line| !is_kept(line) && !self.is_internal(line, released));
        let exhaustive = self.exhaustive.difference(&known).filter(|line| !self.internal.contains(line));
        let missing =
            missing.map(|line| format!("programs that were written against a release need `{line}`"));
        let exhaustive = exhaustive.map(|line| {
            let name = line.split(" {").next().unwrap_or(line);
            format!(
                "the new `{name}` could never grow: mark it `#[non_exhaustive]`, or give the reason in \
                 `#[expect(clippy::exhaustive_enums)]` or `#[expect(clippy::exhaustive_structs)]`"
            )
        });
        missing.chain(exhaustive).collect()
    }
}

fn listing(root: &Path) -> anyhow::Result<Listing> {
    let mut listing = Listing::default();
    for library in crates::published(root)? {
        let mut of_crate = Lines {
            of: &library.name,
            is_layer: library.is_layer,
            listing: &mut listing,
            place: Place::Shown,
        };
        read(&library.sources.join("lib.rs"), &library.sources, library.path, &mut of_crate)?;
    }
    ensure!(!listing.lines.is_empty(), "{} has no crates", root.display());
    Ok(listing)
}

struct Lines<'a> {
    of: &'a str,
    is_layer: bool,
    place: Place,
    listing: &'a mut Listing,
}

impl Lines<'_> {
    fn add(&mut self, what: &str) {
        self.add_at(self.place, what);
    }

    /// Adds a field or an associated item.
    fn add_member(&mut self, attributes: &[Attribute], what: &str) {
        self.add_at(self.place.of_item(attributes), what);
    }

    fn add_at(&mut self, place: Place, what: &str) {
        let line = format!("{}: {what}", self.of);
        self.listing.internal.record(&line, self.is_layer.then_some(place));
        self.listing.lines.insert(line);
    }

    fn mark_exhaustive(&mut self, what: &str) {
        self.listing.exhaustive.insert(format!("{}: {what}", self.of));
    }
}

/// `modules` is the directory of its submodules. `public` is its path for other crates, or `None` if it is private.
fn read(path: &Path, modules: &Path, public: Option<&str>, lines: &mut Lines<'_>) -> anyhow::Result<()> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let file = syn::parse_file(&text).with_context(|| format!("{} does not parse", path.display()))?;
    items(&file.items, modules, public, lines)
}

fn items(items: &[Item], modules: &Path, public: Option<&str>, lines: &mut Lines<'_>) -> anyhow::Result<()> {
    for item in items {
        lines.listing.renames.record(item);
        let outer = lines.place;
        lines.place = outer.within(item);
        match item {
            Item::Mod(module) if !is_of_tests(&module.attrs) => {
                let name = module.ident.to_string();
                let inner = public.filter(|_| is_public(&module.vis)).map(|outer| format!("{outer}{name}::"));
                if let Some(inner) = &inner {
                    lines.add(&format!("mod {}", inner.trim_end_matches("::")));
                }
                let within = modules.join(&name);
                match &module.content {
                    Some((_, content)) => self::items(content, &within, inner.as_deref(), lines)?,
                    None => {
                        let alone = modules.join(format!("{name}.rs"));
                        let file = if alone.is_file() { alone } else { within.join("mod.rs") };
                        read(&file, &within, inner.as_deref(), lines)?;
                    }
                }
            }
            Item::Use(reexport) if is_public(&reexport.vis) => {
                if let Some(public) = public {
                    names(&reexport.tree, &mut |name| lines.add(&format!("use {public}{name}")));
                }
            }
            other => of_item(other, public, lines),
        }
        lines.place = outer;
    }
    Ok(())
}

/// The names that a `use` imports.
fn names(tree: &UseTree, found: &mut impl FnMut(String)) {
    match tree {
        UseTree::Path(path) if path.tree.to_token_stream().to_string() == "self" => {
            found(path.ident.to_string())
        }
        UseTree::Path(path) => names(&path.tree, found),
        UseTree::Name(name) => found(name.ident.to_string()),
        UseTree::Rename(renamed) => found(renamed.rename.to_string()),
        UseTree::Glob(_) => found("*".into()),
        UseTree::Group(group) => group.items.iter().for_each(|tree| names(tree, found)),
    }
}

fn of_item(item: &Item, public: Option<&str>, lines: &mut Lines<'_>) {
    let is_layer = lines.is_layer;
    let mut named = |kind: &str, name: &syn::Ident, text: String| {
        if let Some(public) = public {
            lines.add(&format!("use {public}{name}"));
        }
        lines.add(&format!("{kind} {name}{text}"));
    };
    match item {
        Item::Const(item) if is_public(&item.vis) => {
            named("const", &item.ident, format!(": {}", text(&item.ty)))
        }
        Item::Static(item) if is_public(&item.vis) => {
            named("static", &item.ident, format!(": {}", text(&item.ty)))
        }
        Item::Type(item) if is_public(&item.vis) => {
            named("type", &item.ident, format!(" = {}", text(&item.ty)))
        }
        Item::Fn(item) if is_public(&item.vis) => named("fn", &item.sig.ident, signature(&item.sig)),
        Item::Struct(item) if is_public(&item.vis) => {
            let is_internal =
                |field: &syn::Field| is_layer && Place::Shown.of_item(&field.attrs) == Place::Hidden;
            let hidden = item.fields.iter().any(|field| !is_public(&field.vis) || is_internal(field));
            let open = hidden || is_open(&item.attrs);
            named("struct", &item.ident, if open { String::new() } else { fields(&item.fields) });
            let holds_options = OPTION_SUFFIXES.iter().any(|suffix| item.ident.to_string().ends_with(suffix));
            if holds_options && !open && !is_exhaustive_by_design(&item.attrs) {
                lines.mark_exhaustive(&format!("struct {}{}", item.ident, fields(&item.fields)));
            }
            if open {
                for (name, field) in item.fields.members().zip(&item.fields) {
                    if is_public(&field.vis) {
                        let name = name.to_token_stream();
                        lines.add_member(
                            &field.attrs,
                            &format!("field {}.{name}: {}", item.ident, text(&field.ty)),
                        );
                    }
                }
            }
            derived(&item.attrs, &item.ident, lines);
        }
        Item::Enum(item) if is_public(&item.vis) => {
            let variants = item.variants.iter().map(|it| format!("{}{}", it.ident, fields(&it.fields)));
            let variants: Vec<String> = variants.collect();
            let open = is_open(&item.attrs);
            let body = if open { String::new() } else { format!(" {{ {} }}", variants.join(", ")) };
            named("enum", &item.ident, body.clone());
            if !open && !is_exhaustive_by_design(&item.attrs) {
                lines.mark_exhaustive(&format!("enum {}{body}", item.ident));
            }
            if open {
                variants.iter().for_each(|variant| lines.add(&format!("variant {}::{variant}", item.ident)));
            }
            derived(&item.attrs, &item.ident, lines);
        }
        Item::Struct(syn::ItemStruct { ident, .. }) | Item::Enum(syn::ItemEnum { ident, .. }) => {
            lines.listing.private.insert((lines.of.to_owned(), ident.to_string()));
        }
        Item::Trait(item) if is_public(&item.vis) => {
            let required = item.items.iter().filter_map(required).collect::<Vec<_>>().join(", ");
            let of = if item.supertraits.is_empty() { "" } else { ": " };
            let (generics, of_all) = (text(&item.generics), text(&item.supertraits));
            let bounds = bounds(&item.generics);
            named("trait", &item.ident, format!("{generics}{of}{of_all}{bounds} requires {{ {required} }}"));
            for method in &item.items {
                if let TraitItem::Fn(method) = method {
                    lines.add(&format!("fn {}::{}{}", item.ident, method.sig.ident, signature(&method.sig)));
                }
            }
        }
        Item::Impl(item) => {
            let of = match &*item.self_ty {
                Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
                _ => None,
            };
            let Some(of) = of else { return };
            if let Some((of_trait, _)) = &item.trait_ {
                if let Some(name) = of_trait.segments.last() {
                    lines.add(&format!("impl {} for {of}", text(name)));
                }
                return;
            }
            for member in &item.items {
                match member {
                    ImplItem::Fn(method) if is_public(&method.vis) => {
                        lines.add_member(
                            &method.attrs,
                            &format!("fn {of}::{}{}", method.sig.ident, signature(&method.sig)),
                        );
                    }
                    ImplItem::Macro(table) => {
                        for sig in declared_methods(&table.mac) {
                            lines.add(&format!("fn {of}::{}{}", sig.ident, signature(&sig)));
                        }
                    }
                    ImplItem::Const(constant) if is_public(&constant.vis) => {
                        lines.add_member(
                            &constant.attrs,
                            &format!("const {of}::{}: {}", constant.ident, text(&constant.ty)),
                        );
                    }
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

/// The methods that a macro defines from a table of `pub fn name(..);`. Any other macro defines none.
fn declared_methods(table: &syn::Macro) -> Vec<Signature> {
    let parse = |input: syn::parse::ParseStream<'_>| {
        let mut signatures = Vec::new();
        while !input.is_empty() {
            input.parse::<syn::Token![pub]>()?;
            signatures.push(input.parse()?);
            input.parse::<syn::Token![;]>()?;
        }
        Ok(signatures)
    };
    table.parse_body_with(parse).unwrap_or_default()
}

/// What an implementation must have.
fn required(item: &TraitItem) -> Option<String> {
    match item {
        TraitItem::Fn(method) if method.default.is_none() => Some(method.sig.ident.to_string()),
        TraitItem::Const(constant) if constant.default.is_none() => Some(constant.ident.to_string()),
        TraitItem::Type(of_trait) if of_trait.default.is_none() => Some(of_trait.ident.to_string()),
        _ => None,
    }
}

fn derived(attributes: &[Attribute], name: &syn::Ident, lines: &mut Lines<'_>) {
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("derive")) {
        // What does not parse does not compile either.
        let _ = attribute.parse_nested_meta(|derived| {
            if let Some(last) = derived.path.segments.last() {
                lines.add(&format!("impl {} for {name}", last.ident));
            }
            Ok(())
        });
    }
}

fn fields(fields: &Fields) -> String {
    let types = fields.iter().map(|field| match &field.ident {
        Some(name) => format!("{name}: {}", text(&field.ty)),
        None => text(&field.ty),
    });
    let types = types.collect::<Vec<_>>().join(", ");
    match fields {
        Fields::Named(_) => format!(" {{ {types} }}"),
        Fields::Unnamed(_) => format!("({types})"),
        Fields::Unit => String::new(),
    }
}

/// The types alone: callers don't see the names of parameters.
fn signature(of: &Signature) -> String {
    let inputs = of.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => text(&syn::Receiver { mutability: None, ..receiver.clone() }),
        FnArg::Typed(typed) => text(&typed.ty),
    });
    let inputs = inputs.collect::<Vec<_>>().join(", ");
    let output = match &of.output {
        ReturnType::Default => String::new(),
        ReturnType::Type(_, output) => format!(" -> {}", text(output)),
    };
    let (of_async, generics) = (if of.asyncness.is_some() { " async" } else { "" }, text(&of.generics));
    format!("{of_async}{generics}({inputs}){output}{}", bounds(&of.generics))
}

fn bounds(of: &Generics) -> String {
    of.where_clause.as_ref().map_or_else(String::new, |bounds| format!(" {}", text(bounds)))
}

/// Formats tokens, keeping only the last segment of each path, since the rest depends on imports.
fn text(tokens: &impl ToTokens) -> String {
    let mut words: Vec<String> = Vec::new();
    let spelt = tokens.to_token_stream().to_string();
    for word in spelt.split_whitespace() {
        match (word, words.last().map(String::as_str)) {
            ("::", Some(last)) if last.chars().all(|letter| letter.is_alphanumeric() || letter == '_') => {
                words.pop();
            }
            ("::", _) => {}
            _ => words.push(word.to_owned()),
        }
    }
    words.join(" ")
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn is_open(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("non_exhaustive"))
}

/// Whether a type is a wire format, which never changes, or gives a reason for being exhaustive.
fn is_exhaustive_by_design(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident("expect") => list.tokens.to_string().contains("exhaustive_"),
        meta => meta.path().is_ident("wire") || meta.path().is_ident("message"),
    })
}

fn is_of_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) => {
            list.path.is_ident("cfg") && ["test", "doctest"].contains(&&*list.tokens.to_string())
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing_of(source: &str) -> Listing {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("core/src")).unwrap();
        fs::write(folder.path().join("core/src/lib.rs"), source).unwrap();
        fs::write(folder.path().join("Cargo.toml"), "workspace.members = ['core']").unwrap();
        fs::write(folder.path().join("core/Cargo.toml"), "package.name = 'rondel-core'").unwrap();
        listing(folder.path()).unwrap()
    }

    fn listed(source: &str) -> Vec<String> {
        listing_of(source).lines.iter().map(|line| line.trim_start_matches("core: ").to_owned()).collect()
    }

    #[test]
    fn a_renamed_type_needs_an_alias_and_all_its_methods() {
        let released = listing_of("pub enum Old { A } impl Old { pub fn f(a: Old) {} }").lines;
        let is_compatible = |rest: &str| {
            let listing = listing_of(&format!("pub enum New {{ A }} {rest}"));
            listing.violations(&released.iter().map(String::as_str).collect()).is_empty()
        };

        let methods = "impl New { pub fn f(a: New) {} }";
        assert!(!is_compatible(methods));
        for alias in ["pub use New as Old;", "#[deprecated] pub type Old = New;"] {
            assert!(is_compatible(&format!("{alias} {methods}")));
            assert!(!is_compatible(alias));
            assert!(!is_compatible(&format!("pub mod elsewhere {{ {alias} }} {methods}")));
        }
    }

    #[test]
    fn what_a_layer_hides_is_not_promised_unless_core_exports_it_or_has_released_it() {
        let folder = tempfile::tempdir().unwrap();
        let layer = "pub struct Ring; impl Ring { pub fn size() {} #[doc(hidden)] pub fn arcs() {} }
            #[doc(hidden)] pub mod claim { pub enum Move { A } pub fn plan() {} pub struct Zone; pub fn old() {} }
            impl claim::Move { pub fn undo() {} }";
        for (name, source) in [("core", "pub use claim::Zone;"), ("ring", layer)] {
            let package = folder.path().join(name);
            fs::create_dir_all(package.join("src")).unwrap();
            fs::write(package.join("src/lib.rs"), source).unwrap();
            fs::write(package.join("Cargo.toml"), format!("package.name = 'rondel-{name}'")).unwrap();
        }
        fs::write(folder.path().join("Cargo.toml"), "workspace.members = ['core', 'ring']").unwrap();

        let listing = listing(folder.path()).unwrap();
        let released = BTreeSet::from(["core: fn old()"]);
        let promised: Vec<&str> = listing.promised(&released).map(|line| &line["core: ".len()..]).collect();
        assert_eq!(
            promised,
            ["fn Ring::size()", "fn old()", "struct Ring", "struct Zone", "use Ring", "use Zone"]
        );
        assert_eq!(listing.violations(&released), [""; 0]);
    }

    #[test]
    fn a_table_of_aliases_is_listed_like_its_methods() {
        let table = listed("impl Node { moved! { pub async fn plan(&self, n: u8) -> u8; } }");
        assert_eq!(table, listed("impl Node { pub async fn plan(&self, n: u8) -> u8 { n } }"));
    }

    #[test]
    fn a_new_enum_or_option_struct_must_be_able_to_grow() {
        let violations = |source: &str| listing_of(source).violations(&BTreeSet::new());
        for source in ["pub enum Mode { A }", "pub struct ScanOptions { pub n: u8 }"] {
            let found = violations(source);
            assert!(matches!(&found[..], [one] if one.contains("could never grow")), "{found:?}");
            for attribute in
                ["#[non_exhaustive]", "#[wire]", "#[expect(clippy::exhaustive_enums, reason = \"a\")]"]
            {
                assert_eq!(violations(&format!("{attribute} {source}")), [""; 0]);
            }
        }
        assert_eq!(
            violations("pub struct Point { pub x: u8 } pub struct Config { n: u8 } enum Private { A }"),
            [""; 0]
        );
    }

    #[test]
    fn a_released_enum_stays_exhaustive_and_must_not_disappear() {
        let released = BTreeSet::from(["core: enum Mode { A }"]);
        assert_eq!(listing_of("pub enum Mode { A }").violations(&released), [""; 0]);
        let found = listing_of("pub struct Other;").violations(&released);
        assert!(matches!(&found[..], [one] if one.contains("need `core: enum Mode { A }`")), "{found:?}");
    }

    #[test]
    fn what_breaks_a_program_changes_a_line_and_what_does_not_leaves_it() {
        let before = listed(
            "mod a { pub struct Plan { pub n: u8 } impl Plan { pub fn of(n: u8) -> std::io::Result<Self> {} } } pub use a::Plan;",
        );
        assert_eq!(before, ["fn Plan::of(u8) -> Result < Self >", "struct Plan { n: u8 }", "use Plan"]);
        let moved = listed(
            "mod b { pub struct Plan { pub n: u8 } impl Plan { pub fn of(count: u8) -> io::Result<Self> {} fn new() {} } } pub use b::Plan;",
        );
        assert_eq!(moved, before);
        let grown = listed("mod a { pub struct Plan { pub n: u8, pub m: u8 } } pub use a::Plan;");
        assert!(!grown.contains(&before[1]), "{grown:?}");
    }

    #[test]
    fn only_a_private_type_may_lose_a_trait() {
        let violations = |before: &str, after: &str| {
            let released = listing_of(&format!("pub fn f() {{}} {before} impl Iterator for Rows {{}}")).lines;
            listing_of(&format!("pub fn f() {{}} {after}"))
                .violations(&released.iter().map(String::as_str).collect())
        };
        assert_eq!(violations("pub(crate) struct Rows;", "pub(crate) struct Rows;"), [""; 0]);
        for after in ["pub struct Rows;", "struct Rows;", "pub struct Rows; mod other { struct Rows; }"] {
            let found = violations("pub struct Rows;", after);
            assert!(found.iter().any(|line| line.contains("impl Iterator for Rows")), "{after}: {found:?}");
        }
    }

    #[test]
    fn a_trait_is_known_by_what_it_requires() {
        let before = listed("pub trait Entry { const NAME: u8; fn merge(&mut self); fn ends(&self) {} }");
        assert!(before.contains(&"trait Entry requires { NAME, merge }".to_owned()), "{before:?}");
        let stricter = listed("pub trait Entry: Sync { const NAME: u8; fn merge(&mut self); }");
        assert!(stricter.contains(&"trait Entry: Sync requires { NAME, merge }".to_owned()), "{stricter:?}");
    }

    #[test]
    fn what_a_function_asks_of_types_is_a_part_of_it() {
        let lines = listed("pub fn of<T>(all: T) -> u8 where T: Clone {}");
        assert!(lines.contains(&"fn of< T >(T) -> u8 where T : Clone".to_owned()), "{lines:?}");
    }
}
