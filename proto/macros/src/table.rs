//! `#[table("name")]`: an `impl` block whose methods are the requests of a table.

use crate::calls::{Call, Calls, check_name, parse_name};
use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::{
    Ident, ImplItem, ItemImpl, LitStr, Result, Token, Type,
    parse::{Parse, ParseStream},
};

/// The methods of `Entry` that the block may define besides its requests.
const OF_ENTRY: [&str; 6] = ["merge", "issued", "entries", "ends_ms", "wakes_ms", "layouts"];

/// `"queues", by_first_owner`.
pub(crate) struct TableArgs {
    name: LitStr,
    by_first_owner: bool,
}

impl Parse for TableArgs {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let (name, mut by_first_owner) = (parse_name(input, "table")?, false);
        while !input.is_empty() {
            input.parse::<Token![,]>()?;
            if input.is_empty() {
                break;
            }
            let word: Ident = input.parse()?;
            if word != "by_first_owner" {
                return Err(syn::Error::new(word.span(), "after the name only `by_first_owner` may follow"));
            }
            by_first_owner = true;
        }
        Ok(Self { name, by_first_owner })
    }
}

pub(crate) fn expand(args: &TableArgs, mut block: ItemImpl) -> Result<TokenStream> {
    check_name(&args.name)?;
    let mut calls = Calls::take(&mut block, &["update", "read", "wake"])?;
    let own: Vec<&Ident> = block
        .items
        .iter()
        .filter_map(|item| match item {
            ImplItem::Fn(method) if OF_ENTRY.iter().any(|name| method.sig.ident == name) => {
                Some(&method.sig.ident)
            }
            ImplItem::Const(constant) if constant.ident == "ENTRIES" => Some(&constant.ident),
            _ => None,
        })
        .collect();
    let wake = take_wake(&mut calls, &own)?;
    let entry = entry_of(args, &calls, &own, wake.as_ref());
    let of = &calls.of;
    let core = quote! { ::rondel_core };
    let table = quote! { #core::request::Table<#of> };
    let (declared, bodies) = calls.as_trait(
        |call| {
            let reply = &call.reply;
            let kind = if call.number.is_some() {
                quote! { Sent<#reply> }
            } else {
                quote! { ReadCall<#of, #reply> }
            };
            quote! { #core::request::Request<#core::table::Keyed<#of>, #core::request::#kind> }
        },
        |call| {
            let (message, name) = (call.message(), &call.name);
            let args: Vec<_> = call.args.iter().map(|(arg, _)| arg).collect();
            match call.number {
                Some(_) => quote! { <#table>::send_update(self, key, &#message { #( #args ),* }) },
                None => quote! { <#table>::ask_entry(self, key, move |entry| entry.#name(#( #args ),*)) },
            }
        },
    );
    let calls_trait = format_ident!("{of}Calls");
    let updates = calls.all.iter().filter(|call| call.number.is_some()).chain(&wake);
    let updates = updates.map(|call| update_of(of, call));
    // The compiler reports in source order. Without this check, its first advice on a type that lacks `#[wire]` is to
    // derive `Clone`.
    Ok(quote! {
        const _: () = {
            trait __TableEntry: #core::proto::Schema {}
            impl __TableEntry for #of {}
        };
        #block
        #declared
        const _: () = {
            #entry
            #( #updates )*
            impl #calls_trait for #table { #bodies }
        };
    })
}

/// Extracts the `#[wake]` method, which only core calls, when a key's timer expires.
fn take_wake(calls: &mut Calls, own: &[&Ident]) -> Result<Option<Call>> {
    let error = |at: &Ident, why| Err(syn::Error::new_spanned(at, why));
    let (mut wakes, others): (Vec<Call>, _) =
        std::mem::take(&mut calls.all).into_iter().partition(|call| call.wakes);
    calls.all = others;
    let wakes_ms = own.iter().find(|own| **own == "wakes_ms");
    match (wakes.pop(), wakes_ms) {
        (Some(call), _) if !wakes.is_empty() => {
            error(&call.name, "a table has one `#[wake]`: let it look at the entry for what is due")
        }
        (Some(call), _) if !call.args.is_empty() || !is_unit(&call.reply) => error(
            &call.name,
            "core calls this method: it takes `&mut self` and the context, and gives `Result<(), Refusal>`",
        ),
        (Some(call), None) => error(
            &call.name,
            "core must know when: add `fn wakes_ms(&self) -> Option<u64>`, in milliseconds since 1970",
        ),
        (None, Some(wakes_ms)) => {
            error(wakes_ms, "say what happens then: put `#[wake(9)]` on a method, with a number of its own")
        }
        (wake, _) => Ok(wake),
    }
}

pub(crate) fn is_unit(ty: &Type) -> bool {
    matches!(ty, Type::Tuple(tuple) if tuple.elems.is_empty())
}

/// Generates the `Entry` impl from the block's methods, with `Mergeable` as the default.
fn entry_of(args: &TableArgs, calls: &Calls, own: &[&Ident], wake: Option<&Call>) -> TokenStream {
    let TableArgs { name, by_first_owner } = args;
    let of = &calls.of;
    let core = quote! { ::rondel_core };
    let has = |name: &str| own.iter().copied().find(|own| *own == name);
    let merge = has("merge").map_or_else(
        || quote! { #core::merge::Mergeable::merge(self, other) },
        |merge| quote! { <#of>::#merge(self, other) },
    );
    let issued = match (has("issued"), has("merge")) {
        (Some(issued), _) => quote! { <#of>::#issued(self, actor) },
        (None, Some(_)) => quote! { { let _ = actor; 0 } },
        (None, None) => quote! { #core::merge::Mergeable::issued(self, actor) },
    };
    let number = match (has("ENTRIES"), has("entries")) {
        (Some(number), _) => Some(quote! { const ENTRIES: u32 = <#of>::#number; }),
        (None, Some(_)) => Some(quote! { const ENTRIES: u32 = 1; const HAS_INDEX_VERSION: bool = false; }),
        (None, None) => None,
    };
    let index = has("entries").map(|entries| {
        quote! {
            fn entries(&self, key: &[u8], out: &mut #core::vnode::Index) { <#of>::#entries(self, key, out) }
        }
    });
    let ends = has("ends_ms").map(|ends| {
        quote! {
            const ENDS: bool = true;
            fn ends_ms(&self) -> ::core::option::Option<u64> { <#of>::#ends(self) }
        }
    });
    let wakes = has("wakes_ms").map(|wakes| {
        quote! { fn wakes_ms(&self) -> ::core::option::Option<u64> { <#of>::#wakes(self) } }
    });
    let layouts = has("layouts").map(|layouts| {
        quote! { fn layouts(on: &mut #core::vnode::Layouts<Self>) { <#of>::#layouts(on) } }
    });
    let messages = calls.all.iter().filter(|call| call.number.is_some()).map(Call::message);
    let wake = wake.map(Call::message);
    let wake = wake.map(|message| quote! { on.wake(&#message {}); });
    quote! {
        impl #core::table::Entry for #of {
            const NAME: &'static str = #name;
            const BY_FIRST_OWNER: bool = #by_first_owner;
            fn merge(&mut self, other: Self) { #merge }
            fn issued(&self, actor: #core::proto::id::Actor) -> u64 { #issued }
            fn messages(on: &mut #core::vnode::Registry<#core::table::Keyed<Self>>) {
                let _ = &on;
                #( on.on::<#messages>(); )*
                #wake
            }
            #number
            #index
            #ends
            #wakes
            #layouts
        }
    }
}

/// Generates an update's message and its handler.
fn update_of(of: &Ident, call: &Call) -> TokenStream {
    let core = quote! { ::rondel_core };
    let (message, reply) = (call.message(), &call.reply);
    // Arguments may have any name: these must not clash with them.
    let [sent, entry, ctx, before, answer] =
        ["sent", "entry", "ctx", "before", "answer"].map(|name| Ident::new(name, Span::mixed_site()));
    let args = call.args.iter().map(|(arg, _)| arg);
    let run = call.run(&quote! { #entry }, &ctx);
    let run = if call.may_fail() {
        quote! {
            let #before = ::core::clone::Clone::clone(#entry);
            let #answer = #run?;
            if #answer.is_err() {
                *#entry = #before;
            }
            ::core::result::Result::Ok(#answer)
        }
    } else {
        run
    };
    let written = call.message_type(true);
    quote! {
        #written
        impl #core::table::Update<#of> for #message {
            fn update(
                #sent: &#core::proto::Msg<Self>,
                #entry: &mut #of,
                #ctx: &mut #core::vnode::Ctx<'_, #of>,
            ) -> ::core::result::Result<#reply, #core::vnode::Refusal> {
                let _ = &#ctx;
                let Self { #( #args ),* } = #sent.to_owned();
                #run
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{TableArgs, expand};
    use syn::{ItemImpl, parse_quote};

    fn mistake(block: ItemImpl) -> String {
        let args: TableArgs = parse_quote! { "rents", by_first_owner };
        expand(&args, block).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn the_first_thing_to_check_is_that_the_entry_is_a_wire_type() {
        let block = parse_quote! { impl Rent { #[read] fn all(&self) {} } };
        let code = expand(&parse_quote! { "rents" }, block).expect("a table").to_string();
        let [check, entry] = ["proto :: Schema", "table :: Entry for"].map(|part| code.find(part));
        assert!(check.is_some() && check < entry, "{code}");
    }

    #[test]
    fn a_table_without_a_quoted_name_is_shown_one() {
        for args in [quote::quote! {}, quote::quote! { rents }] {
            let error = syn::parse2::<TableArgs>(args).err().expect("an error").to_string();
            assert!(error.contains(r#"`#[table("visits")]`"#), "{error}");
        }
    }

    #[test]
    fn a_time_without_an_update_or_the_other_way_round_is_a_mistake() {
        let no_time = mistake(parse_quote! { impl Rent { #[wake(9)] fn expire(&mut self) {} } });
        assert!(no_time.contains("add `fn wakes_ms"), "{no_time}");
        let no_update = mistake(parse_quote! {
            impl Rent { #[read] fn all(&self) {} fn wakes_ms(&self) -> Option<u64> { None } }
        });
        assert!(no_update.contains("put `#[wake(9)]`"), "{no_update}");
        let with_args = mistake(parse_quote! {
            impl Rent { #[wake(9)] fn expire(&mut self, of: u64) {} fn wakes_ms(&self) -> Option<u64> { None } }
        });
        assert!(with_args.contains("core calls this method"), "{with_args}");
        let right = mistake(parse_quote! {
            impl Rent { #[wake(9)] fn expire(&mut self) {} fn wakes_ms(&self) -> Option<u64> { None } }
        });
        assert_eq!(right, "");
        assert!(syn::parse2::<TableArgs>(quote::quote! { "rents", by_anybody }).is_err());
    }
}
