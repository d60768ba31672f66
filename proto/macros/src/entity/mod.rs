//! `#[entity("name")]`: generates the `Entity` impl, a message for each call, and the traits for calls and sends.

mod method;

use crate::calls::{check_name, type_of, widest};
use method::{Method, MethodKind};
use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::{Ident, ImplItem, ItemImpl, LitStr, Result};

pub(crate) fn expand(name: &LitStr, mut block: ItemImpl) -> Result<TokenStream> {
    check_name(name)?;
    let of = type_of(&block)?;
    let methods = method::take_all(&mut block, &of)?;

    let optional_items = block.items.iter().filter_map(|item| optional_item(item, &methods));
    let activate = methods.iter().find(|method| method.kind == MethodKind::Activate);
    let live = activate.map_or(quote! { () }, |Method { reply, .. }| quote! { #reply });
    let registrations = methods.iter().filter_map(registration);
    let messages = methods.iter().filter_map(message_type);

    let calls = client_trait(
        &format_ident!("{of}Calls"),
        &format!("The calls and reads of the entity `{of}`. Each takes the key first."),
        &quote! { ::rondel_core::entity::Entities<#of> },
        &methods,
        |method| call_stub(&of, method),
    );
    let sends = client_trait(
        &format_ident!("{of}Sends"),
        &format!("The calls that a turn can send to the entity `{of}`."),
        &quote! { ::rondel_core::entity::Recipient<'_, #of> },
        &methods,
        send_stub,
    );
    let (declarations, impls): (TokenStream, TokenStream) = [calls, sends].into_iter().unzip();

    // The compiler reports in source order, so the first error of a type that lacks `#[wire]` names that remedy.
    Ok(quote! {
        const _: () = {
            trait __EntityState: ::rondel_core::proto::Schema {}
            impl __EntityState for #of {}
        };
        #block
        #declarations
        const _: () = {
            #( #messages )*
            impl ::rondel_core::entity::Entity for #of {
                const NAME: &'static str = #name;
                type Live = #live;
                #( #optional_items )*
                fn methods(on: &mut ::rondel_core::entity::Methods<Self>) { #( #registrations )* }
            }
            #impls
        };
    })
}

/// Forwards an item of `Entity` to the block's own item of that name, which `Self::` prefers.
fn optional_item(item: &ImplItem, methods: &[Method]) -> Option<TokenStream> {
    let own = match item {
        ImplItem::Const(constant) => &constant.ident,
        ImplItem::Fn(own) if methods.iter().all(|method| method.name != own.sig.ident) => &own.sig.ident,
        _ => return None,
    };

    Some(match own.to_string().as_str() {
        "IDLE" | "REQUEST_ID_RETENTION" => quote! { const #own: ::core::time::Duration = Self::#own; },
        "ATTEMPTS" | "INDEX_VERSION" => quote! { const #own: u32 = Self::#own; },
        "index" => quote! {
            const INDEX: ::core::option::Option<fn(&Self, &str, &mut ::rondel_core::vnode::Index)> =
                ::core::option::Option::Some(Self::#own);
        },
        "layouts" => quote! { fn layouts(on: &mut ::rondel_core::vnode::Layouts<Self>) { Self::#own(on) } },
        _ => return None,
    })
}

/// Generates the statement of `Entity::methods` that tells core how to run `method`.
fn registration(method: &Method) -> Option<TokenStream> {
    let Method { name, is_async, cfgs, .. } = method;
    let label = method.label();
    let fields = fields(method);
    let turn = method.takes_turn.then(|| quote! { _turn });
    let wait = is_async.then(|| quote! { .await });

    let returned = quote! { Self::#name(state, #( _message.#fields, )* #turn) #wait };
    let result = match method.can_fail {
        true => quote! { #returned.map_err(::core::convert::Into::into) },
        false => quote! { ::core::result::Result::Ok(#returned) },
    };
    let future = quote! { ::std::boxed::Box::pin(async move { #result }) };

    let call = match method.kind {
        MethodKind::Call(number) => {
            let message = message_name(number);
            quote! {
                call::<#message>(#label, #is_async, |state, _message, _turn| #future, |reply| {
                    #[allow(unused_imports, reason = "a `Result` has an inherent method")]
                    use ::rondel_core::entity::PlainReply as _;
                    ::rondel_core::entity::ReplyProbe(reply).rejection()
                })
            }
        }
        MethodKind::Wake => quote! { wake(#label, #is_async, |state, _turn| #future) },
        MethodKind::Activate => quote! { activate(|state, _turn| #future) },
        MethodKind::Read => return None,
    };
    Some(quote! { #( #cfgs )* on.#call; })
}

/// Types have no hygiene, so the name must be one that no application chooses.
fn message_name(number: u16) -> Ident {
    format_ident!("RondelEntityCall{number}")
}

/// Fields are named by position, so that a stored send survives the renaming of an argument.
fn fields(method: &Method) -> impl Iterator<Item = Ident> {
    (0..method.arg_names.len()).map(|place| format_ident!("arg{place}"))
}

fn message_type(method: &Method) -> Option<TokenStream> {
    let Method { kind: MethodKind::Call(number), arg_types, reply, cfgs, .. } = method else { return None };
    let message = message_name(*number);
    let fields = fields(method);

    Some(quote! {
        #( #cfgs )*
        #[::rondel_core::message(id = #number, reply = #reply, released = none)]
        struct #message { #( #fields: #arg_types ),* }
    })
}

/// Generates the message of a call from the parameters of its stub.
fn message_value(method: &Method) -> Option<TokenStream> {
    let Method { kind: MethodKind::Call(number), arg_names, .. } = method else { return None };
    let message = message_name(*number);
    let fields = fields(method);
    Some(quote! { #message { #( #fields: #arg_names ),* } })
}

/// A method of a client trait.
struct Stub {
    signature: TokenStream,
    body: TokenStream,
}

fn call_stub(of: &Ident, method: &Method) -> Option<Stub> {
    let Method { name, arg_names, arg_types, reply, .. } = method;
    let (builder, generics, request) = if method.kind == MethodKind::Read {
        // An argument may have this name too.
        let state = Ident::new("state", Span::mixed_site());
        let args = quote! { #( ::core::clone::Clone::clone(&#arg_names) ),* };
        (
            quote! { EntityRead },
            quote! { #of, #reply },
            quote! { move |#state: &#of| #of::#name(#state, #args) },
        )
    } else {
        let message = message_value(method)?;
        (quote! { Call }, quote! { #reply }, quote! { &#message })
    };

    Some(Stub {
        signature: quote! {
            fn #name(&self, key: impl ::core::convert::AsRef<str>, #( #arg_names: #arg_types ),*)
                -> ::rondel_core::entity::#builder<#generics>
        },
        body: quote! { ::rondel_core::entity::#builder::new(self, key.as_ref(), #request) },
    })
}

fn send_stub(method: &Method) -> Option<Stub> {
    let Method { name, arg_names, arg_types, .. } = method;
    let message = message_value(method)?;

    Some(Stub {
        signature: quote! { fn #name(self, #( #arg_names: #arg_types ),*) },
        body: quote! { ::rondel_core::entity::Recipient::push(self, &#message); },
    })
}

/// Generates a trait of the methods that have a stub, and its implementation for `handle`.
fn client_trait(
    name: &Ident,
    about: &str,
    handle: &TokenStream,
    methods: &[Method],
    stub: impl Fn(&Method) -> Option<Stub>,
) -> (TokenStream, TokenStream) {
    let mut declared = TokenStream::new();
    let mut implemented = TokenStream::new();
    for method in methods {
        let Some(Stub { signature, body }) = stub(method) else { continue };
        let Method { docs, cfgs, .. } = method;
        let fallback =
            docs.is_empty().then(|| format!("Runs `{}` on an entity.", method.label())).into_iter();

        declared.extend(quote! { #( #cfgs )* #( #docs )* #( #[doc = #fallback] )* #signature; });
        implemented.extend(quote! { #( #cfgs )* #signature { #body } });
    }

    let vis = widest(methods.iter().map(|method| &method.vis));
    let allow = quote! {
        #[allow(
            dead_code, private_interfaces, clippy::too_many_arguments, clippy::wrong_self_convention,
            reason = "every method gets a stub, whatever its use, visibility and signature"
        )]
    };
    (
        quote! { #[doc = #about] #allow #vis trait #name { #declared } },
        quote! { #allow impl #name for #handle { #implemented } },
    )
}

#[cfg(test)]
mod tests {
    use proc_macro2::TokenStream;
    use quote::quote;
    use syn::parse_quote;

    fn expand(items: &TokenStream) -> syn::Result<TokenStream> {
        super::expand(&parse_quote! { "orders" }, parse_quote! { impl Order { #items } })
    }

    fn generates(items: &TokenStream, part: &str) -> bool {
        let code = expand(items).expect("an entity").to_string();
        code.replace(' ', "").contains(&part.replace(' ', ""))
    }

    #[test]
    fn common_slips_name_their_fix() {
        for (items, fix) in [
            (quote! { #[read] fn total(&self) {} }, "no method has `#[call(1)]`"),
            (quote! { #[call] fn pay(&self) {} }, "write `#[call(1)]`"),
            (quote! { #[call(1)] fn pay(&self) {} #[call(0x1)] fn ship(&self) {} }, "`pay` has this number"),
            (quote! { #[call(1)] #[read] fn pay(&self) {} }, "keep one"),
            (quote! { #[update(1)] fn pay(&self) {} }, "use `#[call(1)]`"),
            (quote! { #[call(1)] fn states(&self) {} }, "`Entities::states` would hide"),
            (quote! { #[call(1)] fn pay(self) {} }, "`&self` or `&mut self`"),
            (quote! { #[call(1)] fn pay<T>(&self) {} }, "concrete types"),
            (quote! { #[call(1)] fn pay(&self, by: impl Into<u8>) {} }, "concrete types"),
            (quote! { #[call(1)] fn pay(&self, by: Vec<&str>) {} }, "take an owned value"),
            (quote! { #[call(1)] fn pay(&self) -> &str {} }, "return an owned value"),
            (quote! { #[call(1)] fn pay(&self, key: String) {} }, "`cx.key()`"),
            (quote! { #[call(1)] fn pay(&self, cx: &mut Ctx<Self>) {} }, "write `&mut Turn<Self>`"),
            (quote! { #[call(1)] fn pay(&self, cx: Turn<Self>) {} }, "write `&mut Turn<Self>`"),
            (quote! { #[call(1)] fn pay(&self, cx: &mut Turn) {} }, "write `&mut Turn<Self>`"),
            (quote! { #[call(1)] fn pay(&self, cx: &mut Turn<Self>, by: u8) {} }, "move it to the end"),
            (quote! { #[read(1)] fn total(&self) {} }, "has no number"),
            (quote! { #[read] async fn total(&self) {} }, "remove `async`"),
            (quote! { #[read] fn total(&mut self) {} }, "take `&self`"),
            (quote! { #[read] fn total(&self, cx: &mut Turn<Self>) {} }, "has no turn"),
            (quote! { #[wake] fn expire(&mut self, at: u64) {} }, "keep this value in the state"),
            (quote! { #[wake] fn expire(&mut self) -> u8 {} }, "return nothing"),
            (quote! { #[wake] fn expire(&self) {} #[wake(2)] fn remind(&self) {} }, "`cx.fired_timer()`"),
            (quote! { fn activate(&mut self) {} }, "take `&self`"),
        ] {
            let error = expand(&items).expect_err(fix).to_string();
            assert!(error.contains(fix), "{items}: {error}");
        }
    }

    #[test]
    fn a_message_depends_on_its_number_and_types_alone() {
        let items = quote! { #[call(7)] fn order(&self, a: Vec<Self>, b: Turn) -> Result<Self, BoxError> {} };
        let message =
            "reply = Order, released = none)] struct RondelEntityCall7 { arg0: Vec<Order>, arg1: Turn }";
        assert!(generates(&items, message));
    }

    #[test]
    fn a_marked_method_may_have_the_name_of_a_hook() {
        let marked = quote! { #[call(1)] fn activate(&mut self) -> u8 {} #[read] fn index(&self) {} };
        assert!(generates(&marked, "type Live = (); fn methods"));

        let hooks = quote! { #[call(1)] fn pay(&self) {} fn activate(&self) -> u8 {} fn index(&self) {} };
        assert!(generates(&hooks, "type Live = u8; const INDEX"));
    }
}
