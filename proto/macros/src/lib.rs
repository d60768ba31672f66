//! Procedural macros for Rondel services. `#[wire]` and `#[message]` make a type serializable between nodes.
//! `#[entity]`, `#[table]`, `#[vnode]` and `#[derive(Mergeable)]` generate the rest of a service from its methods.
//!
//! The first two add rkyv's derives and the type's two schema hashes (see `rondel_proto::schema`). They use the rkyv
//! that `rondel_proto` re-exports, so user crates need not depend on it.

mod adapted;
mod boxed;
mod calls;
mod entity;
mod hidden;
mod key;
mod mergeable;
mod recursion;
mod shape;
mod table;
mod types;
mod vnode;

use proc_macro::TokenStream;
use proc_macro2::{Span, TokenTree};
use quote::{ToTokens, quote};
use syn::{
    Fields, Item, LitInt, Path, Result, Token, Type,
    ext::IdentExt as _,
    parse::{Parse, ParseStream},
    parse_macro_input,
    punctuated::Punctuated,
    spanned::Spanned as _,
};

/// Makes a struct or enum a wire type, which can be sent between nodes and stored on disk. Every field must be a wire
/// type too:
///
/// * numbers other than `usize` and `isize`, `bool`, `char`, `()`, `String` and `Bytes`;
/// * `Duration`, and `rondel_core::proto::Timestamp` in place of `SystemTime`;
/// * `IpAddr`, `SocketAddr`, and their forms for one version of IP;
/// * `Option`, `Result`, `Box`, `Vec`, `VecDeque`, `BTreeMap`, `BTreeSet`, arrays, and tuples of two or three;
/// * other types with `#[wire]`. A type cannot contain itself: keep the values in one `Vec`, and link them by index.
///
/// Replicas compare bytes, so there is no `HashMap` or `HashSet`. A type's *shape* consists of the names, order and
/// types of its fields and variants, but not its own name. Stored values of another shape need a conversion, even from
/// `Vec<u8>` to `Bytes`.
///
/// The attribute derives `Debug` and `Clone`. For a type `State` it also defines `ArchivedState`, the view that a `Msg`
/// reads in place. Add `#[rkyv(compare(PartialEq))]` below it to compare the two: `msg.state == State::Open`.
///
/// `#[wire(key)]` derives `PartialEq`, `Eq`, `PartialOrd` and `Ord` for the type and its view, as the key of a
/// `BTreeMap` or `BTreeSet` requires. It changes neither the encoding nor the schema hashes.
///
/// `#[wire(adapted)]` allows fields of any type, such as a UUID. The type then implements
/// `rondel_core::proto::Adapter`, which converts it to a wire type and back.
///
/// `#[wire(released = 0x…)]` pins the released hash, so that the source text can change. `released = none` marks a type
/// that the first release does not know, and that its shape alone identifies.
#[proc_macro_attribute]
pub fn wire(attribute: TokenStream, item: TokenStream) -> TokenStream {
    let args = parse_macro_input!(attribute as WireArgs);
    let item = parse_macro_input!(item as Item);
    expand_wire(&args, &item).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a wire type a request: `#[message(id = 1, reply = T)]`. Add `write` if it modifies its key. `released = 0x…`
/// works as in `#[wire]`.
///
/// The id is unique within the service and permanent. A changed message needs a new id.
#[proc_macro_attribute]
pub fn message(attribute: TokenStream, item: TokenStream) -> TokenStream {
    let args = parse_macro_input!(attribute as MessageArgs);
    let item = parse_macro_input!(item as Item);
    expand_message(&args, &item).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Makes a type an entity, with one live instance per key that runs one call at a time: `#[entity("auctions")]` on its
/// `impl` block. The type needs `#[wire]` and `Default`.
///
/// * `#[call(1)]` marks a method that runs on the instance, and may be `async`. It takes `&mut self` or `&self`, wire
///   types, and optionally `cx: &mut Turn<Self>` last. It returns a wire type, a `Result` with your own wire type as the
///   error, or a `Result<_, BoxError>`. An error discards the turn's state, timer and sends. The number is permanent:
///   other argument types need a new one, while the names of the method and its arguments may change.
/// * `#[read]` marks a method that runs on the caller's node, on the committed state. Its arguments are `Clone`.
/// * `#[wake]` marks the method that runs when the entity's timer is due. It takes no arguments but the turn, and
///   returns nothing or a `Result<(), BoxError>`.
/// * `fn activate(&self) -> Result<Live, BoxError>` makes what `Turn::live` returns, before an instance's first turn.
///   It may be `async`, take the turn, and return the bare value.
/// * `fn index(&self, key: &str, out: &mut Index)`, `fn layouts`, and the constants `IDLE`, `ATTEMPTS`,
///   `REQUEST_ID_RETENTION` and `INDEX_VERSION` implement the items of `rondel_core::entity::Entity`.
///
/// The generated trait `AuctionCalls` adds the calls and reads to `Entities<Auction>`, with the key as first argument:
/// `auctions.bid("lamp", 5).await?`. `AuctionSends` does so for sends: `cx.send::<Auction>("lamp").bid(5)`. Both have
/// the visibility of the most public method.
#[proc_macro_attribute]
pub fn entity(name: TokenStream, block: TokenStream) -> TokenStream {
    let parse_name = |input: ParseStream<'_>| calls::parse_name(input, "entity");
    let name = parse_macro_input!(name with parse_name);
    let block = calls::impl_block(block.into(), "entity");
    block.and_then(|block| entity::expand(&name, block)).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Turns the methods of an `impl` block into the requests of a named table: `#[table("count")]`.
///
/// * `#[update(1)]` marks a method that modifies a key's entry on the coordinator. The number is its permanent message
///   id. It takes `&mut self`, wire types, and optionally `ctx: &mut Ctx<Self>` last. It returns a wire type, a
///   `Result<_, Refusal>`, or a `Result` with your own error type. On an error the entry is unchanged.
/// * `#[read]` marks a method that runs on the requesting node, on the entry merged from a quorum of replicas.
/// * `#[wake(9)]` marks a method that core calls when the time returned by `fn wakes_ms` has come. It takes `&mut self`
///   and the context, and must change what `wakes_ms` returns.
/// * `fn ends_ms`, `wakes_ms`, `entries`, `layouts`, `issued` and `merge` implement the methods of
///   `rondel_core::table::Entry`. Without `merge`, the type's `#[derive(Mergeable)]` is used.
///
/// With `#[table("queues", by_first_owner)]`, a key's first owner coordinates all its updates, as if each request set
/// `by_first_owner`.
///
/// The generated trait `CountCalls` adds the methods to the table, with the key as first argument:
/// `counts.add("visits", 1).await?`. It has the visibility of the most public method. A request that has the name
/// of a method of `Service`, such as `get`, is hidden by that method and causes a warning.
#[proc_macro_attribute]
pub fn table(attribute: TokenStream, block: TokenStream) -> TokenStream {
    let args = parse_macro_input!(attribute as table::TableArgs);
    let block = calls::impl_block(block.into(), "table");
    block.and_then(|block| table::expand(&args, block)).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Turns the methods of an `impl` block into the commands of a vnode: `#[vnode("stats", state = Memory)]`.
///
/// * `#[ask(1)]` marks a command for a key. It follows the rules of `#[update]` in a table, and may also return
///   `Later<_>`. With `&mut self` it is a write, which core never repeats.
/// * `#[partition(2)]` marks a command without a key. Send it with `.at(partition)` or `.cover()`.
/// * With replicas, `#[reads(key)]`, `#[reads(prefix)]` or `#[reads(prefix = function)]` says which keys a command needs from a quorum.
///   The function is a `fn(&[u8]) -> Vec<u8>`, which returns the prefix for a command's key.
/// * `#[event]` marks `fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx)`.
/// * `fn open(config: &Config, partition: Partition) -> Result<Self, BoxError>` creates the vnode. Without it, the type
///   must be a unit struct or, with `state`, implement `Default`.
///
/// | argument | the vnode's fields |
/// |---|---|
/// | `state = Memory` | move with the partition. The type implements `Handoff` |
/// | `state = Durable` | too, and `open` also takes `directory: &VnodeDirectory`, or a `&Path`. The block has `fn flush(&mut self) -> Result<(), BoxError>` |
/// | `n = 3` | have replicas. `Handoff::Value` is `Mergeable` |
/// | `marker = function` | lose the values for which `fn(&Value) -> bool` holds, once all replicas have had them for a day |
/// | `state = Cache`, or none | are dropped when the partition moves |
///
/// With `position = function`, your `fn(&[u8]) -> Position` places each key on the ring. For example, it can give
/// `room/1` and `room/2` the position `rondel_core::ring::position_of(&[b"room"])`. It must never change once the
/// service has data.
///
/// The generated trait `StatsCalls` adds the commands to `Service<Stats>`. Without the attribute, implement `Vnode`,
/// `WithoutItems` and a `Handle` for each `#[message]`, and declare the rest to the `Registry` in `Vnode::messages`.
#[proc_macro_attribute]
pub fn vnode(attribute: TokenStream, block: TokenStream) -> TokenStream {
    let args = parse_macro_input!(attribute as vnode::VnodeArgs);
    let block = calls::impl_block(block.into(), "vnode");
    block.and_then(|block| vnode::expand(&args, block)).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Merges a struct field by field, each of which must be `Mergeable`: see `rondel_core::merge`.
#[proc_macro_derive(Mergeable)]
pub fn mergeable(item: TokenStream) -> TokenStream {
    let item = parse_macro_input!(item as syn::DeriveInput);
    mergeable::expand(&item).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Compiles an `async fn` once, in its own crate, at the cost of one allocation per call. For Rondel's own crates.
///
/// The body of a plain `async fn` is compiled in every crate that awaits it, at that crate's optimisation level. A `pub`
/// function must be in an `impl` block, and keeps its signature; any other returns a boxed future.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn boxed(arguments: TokenStream, function: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as syn::parse::Nothing);
    let function = parse_macro_input!(function as syn::ItemFn);
    boxed::expand(function).unwrap_or_else(syn::Error::into_compile_error).into()
}

struct WireArgs {
    krate: Path,
    /// Overrides the released hash that would be computed from the source.
    released: Option<ReleasedOption>,
    /// Whether to derive the comparisons that the key of a map needs.
    is_key: bool,
    /// Whether the type is encoded by its `Adapter`.
    is_adapted: bool,
}

/// The value of the `released` option.
enum ReleasedOption {
    /// The type's hash in the first release.
    As(LitInt),
    /// The type is newer than the first release, and is identified by its shape.
    None,
}

impl Default for WireArgs {
    fn default() -> Self {
        Self {
            krate: syn::parse_quote!(::rondel_core::proto),
            released: None,
            is_key: false,
            is_adapted: false,
        }
    }
}

impl Parse for WireArgs {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut args = Self::default();
        options(input, |name, input| {
            match name {
                "key" => args.is_key = true,
                "adapted" => args.is_adapted = true,
                "crate" => args.set_crate(input)?,
                "released" => args.set_released(input)?,
                _ => return Err(input.error("expected `key`, `adapted`, `released` or `crate`")),
            }
            Ok(())
        })?;

        if args.is_adapted && args.released.is_some() {
            let why = "the hashes of an adapted type do not depend on its source: remove `released`";
            return Err(syn::Error::new(Span::call_site(), why));
        }
        Ok(args)
    }
}

impl WireArgs {
    fn set_crate(&mut self, input: ParseStream<'_>) -> Result<()> {
        input.parse::<Token![=]>()?;
        self.krate = input.call(Path::parse_mod_style)?;
        Ok(())
    }

    fn set_released(&mut self, input: ParseStream<'_>) -> Result<()> {
        input.parse::<Token![=]>()?;
        self.released = Some(if input.peek(syn::Ident) {
            let word: syn::Ident = input.parse()?;
            if word != "none" {
                return Err(syn::Error::new(word.span(), "expected a number or `none`"));
            }
            ReleasedOption::None
        } else {
            let hash: LitInt = input.parse()?;
            hash.base10_parse::<u64>()?;
            ReleasedOption::As(hash)
        });
        Ok(())
    }
}

struct MessageArgs {
    id: LitInt,
    reply: Type,
    write: bool,
    wire: WireArgs,
}

impl Parse for MessageArgs {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let (mut id, mut reply, mut write) = (None, None, false);
        let mut wire = WireArgs::default();
        options(input, |name, input| {
            match name {
                "id" => {
                    input.parse::<Token![=]>()?;
                    id = Some(input.parse::<LitInt>()?);
                }
                "reply" => {
                    input.parse::<Token![=]>()?;
                    reply = Some(input.parse::<Type>()?);
                }
                "write" => write = true,
                "crate" => wire.set_crate(input)?,
                "released" => wire.set_released(input)?,
                _ => return Err(input.error("expected `id`, `reply`, `write`, `released` or `crate`")),
            }
            Ok(())
        })?;
        let id = id.ok_or_else(|| {
            input.error(
                "#[message] needs `id = <number>`: the number that this message keeps on the wire for ever",
            )
        })?;
        if id.base10_parse::<u16>().is_ok_and(|id| id >= calls::FIRST_RESERVED_NUMBER) {
            return Err(syn::Error::new(id.span(), "message ids from 0xFF00 on belong to rondel-core"));
        }
        Ok(Self { id, reply: reply.unwrap_or_else(|| syn::parse_quote!(())), write, wire })
    }
}

/// Parses a comma-separated list of `name` and `name = …`. `option` parses what follows a name.
fn options(
    input: ParseStream<'_>,
    mut option: impl FnMut(&str, ParseStream<'_>) -> Result<()>,
) -> Result<()> {
    while !input.is_empty() {
        let name = input.call(syn::Ident::parse_any)?;
        option(&name.to_string(), input).map_err(|error| match input.peek(Token![=]) {
            true => syn::Error::new(name.span(), format!("unknown option `{name}`: {error}")),
            false => error,
        })?;
        if !input.is_empty() {
            input.parse::<Token![,]>()?;
        }
    }
    Ok(())
}

fn expand_message(args: &MessageArgs, item: &Item) -> Result<proc_macro2::TokenStream> {
    let wire = expand_wire(&args.wire, item)?;
    let (krate, id, reply, write) = (&args.wire.krate, &args.id, &args.reply, args.write);
    let ident = ident_of(item)?;
    let name = ident.to_string();

    // As bounds of the `Message` impl, these would be reported after rkyv's error, which names no remedy.
    let keys = key::bounds(krate, reply);
    let key_check = (!keys.is_empty()).then(|| quote! { impl #ident where #( #keys, )* {} });

    Ok(quote! {
        #wire
        #key_check
        impl #krate::Message for #ident {
            const ID: u16 = #id;
            const NAME: &'static str = #name;
            const WRITE: bool = #write;
            type Reply = #reply;
        }
    })
}

fn expand_wire(args: &WireArgs, item: &Item) -> Result<proc_macro2::TokenStream> {
    let ident = ident_of(item)?;
    if let Some(parameter) = generics_of(item).params.first() {
        return Err(syn::Error::new_spanned(parameter, "wire types are concrete: no generic parameters"));
    }
    check_derives(item)?;

    let krate = &args.krate;
    let comparisons = args.is_key.then(|| key::derives(attributes_of(item)));
    let impls = if args.is_adapted {
        adapted::impls(krate, ident)
    } else if let Some(place) = fields_of(item).iter().find_map(|field| recursion::find(&field.ty, ident)) {
        recursion::refuse(krate, ident, place)
    } else {
        derived_impls(args, item)?
    };

    Ok(quote! {
        #impls
        #[derive(Debug, Clone)]
        #comparisons
        #item
    })
}

/// Generates the `Schema` impl of a type that is encoded field by field, and then rkyv's attributes for `item`.
fn derived_impls(args: &WireArgs, item: &Item) -> Result<proc_macro2::TokenStream> {
    let ident = ident_of(item)?;
    let krate = &args.krate;
    let fields: Vec<&Type> = fields_of(item).iter().map(|field| &field.ty).collect();
    let shape = shape::of(item);
    let released = match &args.released {
        Some(ReleasedOption::As(hash)) => quote! { #hash },
        Some(ReleasedOption::None) => quote! { Self::SHAPE },
        None => {
            let mut bare = item.clone();
            strip_attributes(&mut bare);
            let source = bare.to_token_stream().to_string();
            quote! {{
                let mut hash = #krate::schema::hash_str(#source);
                #( hash = #krate::schema::mix(hash, <#fields as #krate::Schema>::HASH); )*
                hash
            }}
        }
    };
    let rkyv = format!("{}::rkyv", krate.to_token_stream()).replace(' ', "");
    let rkyv: Path = syn::parse_str(&rkyv)?;
    // Emit the bounded impl first, so that the compiler's first error points at the field that is not a wire type and
    // names the fix. The less helpful errors from rkyv's derives follow.
    let bounds = fields.iter().map(|field| {
        let schema = placed(&quote! { #krate::Schema }, field.span());
        quote! { #field: #schema }
    });
    // An `rkyv` attribute may select an encoding that needs no order.
    let keys = fields_of(item)
        .into_iter()
        .filter(|field| !field.attrs.iter().any(|attribute| attribute.path().is_ident("rkyv")))
        .flat_map(|field| key::bounds(krate, &field.ty));
    let view_comparisons = args.is_key.then(|| key::view_derives(attributes_of(item)));

    Ok(quote! {
        impl #krate::Schema for #ident where #( #bounds, )* #( #keys, )* {
            const HASH: u64 = #released;
            const SHAPE: u64 = {
                let mut hash = #krate::schema::hash_str(#shape);
                #( hash = #krate::schema::mix(hash, <#fields as #krate::Schema>::SHAPE); )*
                hash
            };
        }
        #[derive(#krate::rkyv::Archive, #krate::rkyv::Serialize, #krate::rkyv::Deserialize)]
        #[rkyv(crate = #rkyv, derive(Debug))]
        #view_comparisons
    })
}

/// Refuses a derive that `#[wire]` adds itself. The compiler would only report conflicting implementations.
fn check_derives(item: &Item) -> Result<()> {
    for derive in attributes_of(item).iter().filter(|attribute| attribute.path().is_ident("derive")) {
        for path in derive.parse_args_with(Punctuated::<Path, Token![,]>::parse_terminated)? {
            if let Some(name) = ["Debug", "Clone"].into_iter().find(|name| path.is_ident(name)) {
                let why = format!("a wire type derives `{name}` already: remove it here");
                return Err(syn::Error::new_spanned(path, why));
            }
        }
    }
    Ok(())
}

/// Returns the tokens with their spans set to `span`.
fn placed(tokens: &proc_macro2::TokenStream, span: Span) -> proc_macro2::TokenStream {
    let place = |mut token: TokenTree| {
        token.set_span(span);
        token
    };
    tokens.clone().into_iter().map(place).collect()
}

fn ident_of(item: &Item) -> Result<&syn::Ident> {
    match item {
        Item::Struct(item) => Ok(&item.ident),
        Item::Enum(item) => Ok(&item.ident),
        other => Err(syn::Error::new_spanned(other, "this attribute goes on a struct or an enum")),
    }
}

fn generics_of(item: &Item) -> &syn::Generics {
    match item {
        Item::Struct(item) => &item.generics,
        Item::Enum(item) => &item.generics,
        _ => unreachable!("ident_of has refused everything else"),
    }
}

fn attributes_of(item: &Item) -> &[syn::Attribute] {
    match item {
        Item::Struct(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        _ => &[],
    }
}

fn fields_of(item: &Item) -> Vec<&syn::Field> {
    match item {
        Item::Struct(item) => item.fields.iter().collect(),
        Item::Enum(item) => item.variants.iter().flat_map(|variant| &variant.fields).collect(),
        _ => Vec::new(),
    }
}

/// The released hash is over the bare definition: neither docs nor derives nor visibility change it.
fn strip_attributes(item: &mut Item) {
    let bare = |fields: &mut Fields| {
        for field in fields.iter_mut() {
            field.attrs.clear();
            field.vis = syn::Visibility::Inherited;
        }
    };
    match item {
        Item::Struct(item) => {
            item.attrs.clear();
            item.vis = syn::Visibility::Inherited;
            bare(&mut item.fields);
        }
        Item::Enum(item) => {
            item.attrs.clear();
            item.vis = syn::Visibility::Inherited;
            for variant in &mut item.variants {
                variant.attrs.clear();
                bare(&mut variant.fields);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::{WireArgs, expand_wire};
    use syn::parse_quote;

    #[test]
    fn a_derive_that_wire_adds_itself_is_to_be_removed() {
        let args = WireArgs::default();
        let error =
            expand_wire(&args, &parse_quote! { #[derive(Default, Clone)] struct Count; }).unwrap_err();
        assert_eq!(error.to_string(), "a wire type derives `Clone` already: remove it here");
    }

    #[test]
    fn the_first_thing_to_check_is_that_the_fields_can_travel() {
        let args = WireArgs::default();
        let code =
            expand_wire(&args, &parse_quote! { struct Count { tag: Tag } }).expect("a wire type").to_string();
        let [bound, derives] =
            ["Tag : :: rondel_core :: proto :: Schema", "derive"].map(|part| code.find(part));
        assert!(bound.is_some() && bound < derives, "{code}");
    }
}
