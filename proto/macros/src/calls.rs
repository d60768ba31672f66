//! Code generation shared by `#[table]` and `#[vnode]`: it turns methods into messages and a client trait.

use crate::{
    hidden, recursion,
    types::{arguments, borrowed, is_named},
};
use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::{
    Attribute, Error, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, LitInt, LitStr, Pat, Receiver,
    ReceiverKind, Result, ReturnType, Type, Visibility, ext::IdentExt as _,
};

/// The attributes that make a method a request, in a table or in a vnode.
const KINDS: [&str; 5] = ["update", "read", "wake", "ask", "partition"];
/// Message numbers from this one on belong to core.
pub(crate) const FIRST_RESERVED_NUMBER: u16 = 0xFF00;

/// A method that is a request.
pub(crate) struct Call {
    pub(crate) name: Ident,
    /// The id in `update(1)` or `ask(1)`. A `read` has none, because it is not sent between nodes.
    pub(crate) number: Option<LitInt>,
    pub(crate) args: Vec<(Ident, Type)>,
    /// Whether its last parameter is the context.
    pub(crate) takes_ctx: bool,
    pub(crate) reply: Type,
    /// Whether it returns `Result<_, Refusal>` rather than the bare reply.
    pub(crate) refuses: bool,
    /// Whether core sends it when a key's timer expires.
    pub(crate) wakes: bool,
    /// Whether it takes `&mut self`.
    pub(crate) mutates: bool,
    /// Whether it goes to a partition, and so has no key.
    pub(crate) is_for_partition: bool,
    /// Whether it returns `Later<_>`.
    pub(crate) is_deferred: bool,
    /// Whether its message has another name than the method, because a type of the application has that one.
    has_suffix: bool,
    docs: Vec<Attribute>,
    vis: Visibility,
}

/// An `impl` block whose methods are requests.
pub(crate) struct Calls {
    /// The type.
    pub(crate) of: Ident,
    pub(crate) all: Vec<Call>,
    /// Code that warns of the requests that a method of `Service` hides.
    warnings: TokenStream,
}

/// Parses the `impl` block under `#[attribute]`.
pub(crate) fn impl_block(item: TokenStream, attribute: &str) -> Result<ItemImpl> {
    match syn::parse2(item)? {
        syn::Item::Impl(block) => Ok(block),
        _ => {
            let why =
                format!("`#[{attribute}]` goes on the `impl` block that has the requests, not on the type");
            Err(Error::new(Span::call_site(), why))
        }
    }
}

/// Parses the name in `#[attribute("name")]`.
pub(crate) fn parse_name(input: syn::parse::ParseStream<'_>, attribute: &str) -> Result<LitStr> {
    input.parse().map_err(|error| {
        Error::new(error.span(), format!("give it a name in quotes, as in `#[{attribute}(\"visits\")]`"))
    })
}

/// Validates the service name in `#[table("count")]`.
pub(crate) fn check_name(name: &LitStr) -> Result<()> {
    let text = name.value();
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if text.is_empty() || text.len() > 32 || !text.bytes().all(is_plain) {
        let rule = "the name is on the wire and on disk for ever: up to 32 of `a` to `z`, `0` to `9` and `-`";
        return Err(Error::new(name.span(), rule));
    }
    Ok(())
}

/// Returns the type whose own, concrete `impl` this is.
pub(crate) fn type_of(block: &ItemImpl) -> Result<Ident> {
    if let Some((path, _)) = &block.trait_ {
        return Err(Error::new_spanned(
            path,
            "this attribute goes on the type's own `impl`, not on that of a trait",
        ));
    }
    if let Some(generic) = block.generics.params.first() {
        return Err(Error::new_spanned(generic, "what travels between nodes has no generic parameters"));
    }
    let of = match &*block.self_ty {
        Type::Path(path) => path.path.get_ident().cloned(),
        _ => None,
    };
    of.ok_or_else(|| Error::new_spanned(&block.self_ty, "expected the plain name of a type"))
}

/// Returns the most public of the visibilities.
pub(crate) fn widest<'a>(all: impl Iterator<Item = &'a Visibility>) -> Option<&'a Visibility> {
    all.max_by_key(|vis| match vis {
        Visibility::Public(_) => 2,
        Visibility::Restricted(_) => 1,
        Visibility::Inherited => 0,
    })
}

impl Calls {
    /// Parses and removes the attributes `kinds` from the methods. The block is otherwise unchanged.
    pub(crate) fn take(block: &mut ItemImpl, kinds: &[&str]) -> Result<Self> {
        let of = type_of(block)?;
        let mut all: Vec<Call> = Vec::new();
        let mut warnings = TokenStream::new();
        for item in &mut block.items {
            let ImplItem::Fn(method) = item else { continue };
            let place = method.attrs.iter().position(|it| kinds.iter().any(|kind| it.path().is_ident(kind)));
            let attribute = place.map(|place| method.attrs.remove(place));
            check_no_other_kind(method, kinds)?;
            let Some(attribute) = attribute else { continue };
            let call = Call::of(method, &attribute)?;
            if call.number.is_some() && call.message() == of {
                let why = format!("its message would be called `{of}`, as the type is: take another name");
                return Err(Error::new_spanned(&call.name, why));
            }
            call.check_message_is_no_argument()?;
            let is_same = |other: &&Call| call.number.is_some() && other.number() == call.number();
            if let Some(other) = all.iter().find(is_same) {
                let why =
                    format!("`{}` has this number already: each request keeps its own for ever", other.name);
                return Err(Error::new_spanned(&call.number, why));
            }
            if !call.wakes {
                warnings.extend(hidden::warning(&of, method, kinds.contains(&"update")));
            }
            all.push(call);
        }
        // In `fn stat(&self) -> Stat`, the message must not hide the application's type.
        let types = all.iter().flat_map(|call| call.args.iter().map(|(_, ty)| ty).chain([&call.reply]));
        let types = Vec::from_iter(types.cloned());
        for call in &mut all {
            let message = call.message();
            let is_hidden =
                |ty: &Type| recursion::find(ty, &message).is_some_and(|found| !is_named(found, "Self"));
            call.has_suffix = types.iter().any(is_hidden);
        }

        if all.is_empty() {
            let kinds = kinds.iter().map(|kind| format!("`#[{kind}]`")).collect::<Vec<_>>().join(" or ");
            return Err(Error::new_spanned(
                &block.self_ty,
                format!("no method has {kinds}: the service would accept no request"),
            ));
        }
        Ok(Self { of, all, warnings })
    }

    /// Generates the client trait and the body of its implementation.
    ///
    /// `answer` returns a request's type, and `send` the expression that builds it from the handle `self` and the
    /// `key`.
    pub(crate) fn as_trait(
        &self,
        answer: impl Fn(&Call) -> TokenStream,
        send: impl Fn(&Call) -> TokenStream,
    ) -> (TokenStream, TokenStream) {
        let name = format_ident!("{}Calls", self.of);
        let widest = widest(self.all.iter().map(|call| &call.vis));
        let heads = self.all.iter().map(|call| {
            let (name, answer) = (&call.name, answer(call));
            let args = call.args.iter().map(|(arg, ty)| quote! { #arg: #ty });
            let key = (!call.is_for_partition).then(|| quote! { key: impl ::core::convert::AsRef<[u8]>, });
            quote! { fn #name(&self, #key #( #args ),*) -> #answer }
        });
        let heads: Vec<_> = heads.collect();
        let docs = self.all.iter().map(|call| {
            let docs = &call.docs;
            let subject = if call.is_for_partition { "partition" } else { "key" };
            let plain = format!("Asks for `{}` of a {subject}.", call.name.unraw());
            if docs.is_empty() {
                quote! { #[doc = #plain] }
            } else {
                quote! { #( #docs )* }
            }
        });
        let about = format!("What can be asked of each key: the methods of [`{}`].", self.of);
        // `allow` rather than `expect`: the macro can't know whether the user's code leaves a request unused.
        let quiet = r#"#[allow(dead_code, reason = "a program need not send all of its requests itself")]"#;
        let quiet: TokenStream = quiet.parse().expect("an attribute");
        let warnings = &self.warnings;
        let declared = quote! {
            #warnings
            #[doc = #about]
            #quiet
            #widest trait #name {
                #( #docs #heads; )*
            }
        };
        let bodies = self.all.iter().map(send);
        (declared, quote! { #( #heads { #bodies } )* })
    }
}

impl Call {
    fn of(method: &ImplItemFn, attribute: &Attribute) -> Result<Self> {
        let sig = &method.sig;
        if let Some(token) = &sig.asyncness {
            let why =
                "a request runs while others wait, and must not wait itself: do that before it or after it";
            return Err(Error::new_spanned(token, why));
        }
        if let Some(generic) = sig.generics.params.first() {
            return Err(Error::new_spanned(generic, "a request has no generic parameters: it travels"));
        }
        let kind = attribute.path().get_ident().map(ToString::to_string).unwrap_or_default();
        let number = match kind.as_str() {
            "read" => attribute.meta.require_path_only().map(|_| None)?,
            _ => Some(number_of(attribute, &kind)?),
        };
        let mut inputs = sig.inputs.iter().peekable();
        match inputs.next() {
            Some(FnArg::Receiver(Receiver { kind: ReceiverKind::Reference(_, _, mutability), .. }))
                if kind != "read" || mutability.is_none() => {}
            _ => {
                let me = if kind == "read" {
                    "`&self`: only an update changes anything"
                } else {
                    "`&self` or `&mut self`"
                };
                return Err(Error::new_spanned(&sig.ident, format!("this method needs {me}")));
            }
        }
        let (mut args, mut takes_ctx) = (Vec::new(), false);
        while let Some(FnArg::Typed(arg)) = inputs.next() {
            if is_ctx(&arg.ty) {
                check_ctx(arg, &kind, inputs.peek().is_none())?;
                takes_ctx = true;
                break;
            }
            if let Some(by) = reference_in(&arg.ty) {
                let why =
                    "the value travels to another node: take it whole, such as `String` in place of `&str`";
                return Err(Error::new_spanned(by, why));
            }
            let Pat::Ident(name) = &*arg.pat else {
                return Err(Error::new_spanned(&arg.pat, "expected a plain name"));
            };
            if name.ident == "key" && kind != "partition" {
                return Err(Error::new_spanned(
                    name,
                    "the caller gives the key before everything else: call this one differently",
                ));
            }
            args.push((name.ident.clone(), (*arg.ty).clone()));
        }
        let given = match &sig.output {
            ReturnType::Default => syn::parse_quote! { () },
            ReturnType::Type(_, given) => (**given).clone(),
        };
        if let Some(by) = reference_in(&given) {
            let why = "the answer outlives the entry: give it whole, such as `String` in place of `&str`";
            return Err(Error::new_spanned(by, why));
        }
        let unrefused = if kind == "read" { None } else { result_of(&given, Some("Refusal")) };
        let refuses = unrefused.is_some();
        let reply = unrefused.unwrap_or(given);
        let deferred = match arguments(&reply)[..] {
            [value] if is_named(&reply, "Later") && matches!(&*kind, "ask" | "partition") => {
                Some(value.clone())
            }
            _ => None,
        };
        Ok(Self {
            name: sig.ident.clone(),
            number,
            args,
            takes_ctx,
            refuses,
            mutates: sig
                .receiver()
                .is_some_and(|me| matches!(me.kind, ReceiverKind::Reference(_, _, Some(_)))),
            is_for_partition: kind == "partition",
            is_deferred: deferred.is_some(),
            has_suffix: false,
            wakes: kind == "wake",
            reply: deferred.unwrap_or(reply),
            docs: method.attrs.iter().filter(|it| it.path().is_ident("doc")).cloned().collect(),
            vis: method.vis.clone(),
        })
    }

    /// Refuses `fn order(&mut self, new: Order)`, whose generated message `Order` would contain itself.
    fn check_message_is_no_argument(&self) -> Result<()> {
        if self.number.is_none() {
            return Ok(());
        }

        let message = self.message();
        let Some(place) = self.args.iter().find_map(|(_, ty)| recursion::find(ty, &message)) else {
            return Ok(());
        };
        let why = format!(
            "here this name means the request's own message `{message}`: write the type's full path, from `crate::`"
        );
        Err(Error::new_spanned(place, why))
    }

    fn number(&self) -> Option<u64> {
        self.number.as_ref()?.base10_parse().ok()
    }

    /// The name of its message: `AddOne` for `add_one`.
    pub(crate) fn message(&self) -> Ident {
        let name = self.name.unraw().to_string() + if self.has_suffix { "_request" } else { "" };
        let capital = |word: &str| word[..1].to_uppercase() + &word[1..];
        Ident::new(
            &name.split('_').filter(|word| !word.is_empty()).map(capital).collect::<String>(),
            Span::mixed_site(),
        )
    }

    /// Generates the message type, with a field for each argument.
    pub(crate) fn message_type(&self, write: bool) -> TokenStream {
        let (message, number, reply) = (self.message(), &self.number, &self.reply);
        let fields = self.args.iter().map(|(arg, ty)| quote! { #arg: #ty });
        let write = write.then(|| quote! { , write });
        quote! {
            #[::rondel_core::message(id = #number, reply = #reply #write)]
            struct #message { #( #fields ),* }
        }
    }

    /// Generates a call of the method on `on` with the message's fields. It evaluates to `Result<_, Refusal>`.
    pub(crate) fn run(&self, on: &TokenStream, ctx: &Ident) -> TokenStream {
        let name = &self.name;
        let args = self.args.iter().map(|(arg, _)| quote! { #arg, });
        let ctx = self.takes_ctx.then(|| quote! { #ctx });
        let called = quote! { #on.#name(#( #args )* #ctx) };
        if self.refuses {
            called
        } else {
            quote! { ::core::result::Result::Ok(#called) }
        }
    }

    /// Whether the reply is itself a `Result`, with an error type of the application.
    pub(crate) fn may_fail(&self) -> bool {
        result_of(&self.reply, None).is_some()
    }
}

/// Refuses a request attribute that is left on `method` after its own was taken off.
fn check_no_other_kind(method: &ImplItemFn, allowed: &[&str]) -> Result<()> {
    for attribute in &method.attrs {
        let why = match KINDS.into_iter().find(|kind| attribute.path().is_ident(kind)) {
            None => continue,
            Some(kind) if allowed.contains(&kind) => "a method is one request: keep one of its attributes",
            Some("ask") => "`#[ask]` is for a `#[vnode]`: in a table, use `#[read]` or `#[update(1)]`",
            Some("partition") => "`#[partition]` is for a `#[vnode]`: a table's requests have keys",
            Some(_) => "a `#[vnode]` stores no entries: use `#[ask(1)]`, or make this a `#[table]`",
        };
        return Err(Error::new_spanned(attribute, why));
    }
    Ok(())
}

pub(crate) fn number_of(attribute: &Attribute, kind: &str) -> Result<LitInt> {
    let number = attribute.parse_args::<LitInt>().map_err(|_| {
        let why = format!("write `#[{kind}(1)]`: the number that this request keeps on the wire for ever");
        Error::new_spanned(attribute, why)
    })?;
    if !number.base10_parse::<u16>().is_ok_and(|number| number < FIRST_RESERVED_NUMBER) {
        return Err(Error::new_spanned(number, format!("take a number below {FIRST_RESERVED_NUMBER}")));
    }
    Ok(number)
}

/// Whether `ty` is meant to be the context. A plain `Ctx` without arguments may be a type of the application.
pub(crate) fn is_ctx(ty: &Type) -> bool {
    match ty {
        Type::Reference(by) => is_named(&by.elem, "Ctx"),
        _ => is_named(ty, "Ctx") && !arguments(ty).is_empty(),
    }
}

fn check_ctx(arg: &syn::PatType, kind: &str, is_last: bool) -> Result<()> {
    let why = if kind == "read" {
        "a `#[read]` has no context, since it runs on the node that asks: remove this parameter and pass what it needs, \
         such as the time, as an argument; or make the method an `#[update(1)]`"
    } else if !matches!(*arg.ty, Type::Reference(_)) {
        "take the context by reference: put `&mut` before `Ctx`"
    } else if !is_last {
        "the context is the last parameter: move it to the end"
    } else {
        return Ok(());
    };
    Err(Error::new_spanned(arg, why))
}

/// Returns the reference that keeps a value of `ty` from being sent or returned.
pub(crate) fn reference_in(ty: &Type) -> Option<&Type> {
    if matches!(ty, Type::Reference(_)) { Some(ty) } else { borrowed(ty) }
}

/// Returns `T` of `Result<T, error>`, or of any `Result` if `error` is `None`.
pub(crate) fn result_of(ty: &Type, error: Option<&str>) -> Option<Type> {
    if !is_named(ty, "Result") {
        return None;
    }
    match (arguments(ty).as_slice(), error) {
        ([value, found], Some(error)) if is_named(found, error) => Some((*value).clone()),
        ([value, ..], None) => Some((*value).clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Calls, impl_block};
    use quote::quote;
    use syn::{ItemImpl, parse_quote};

    fn mistake(mut block: ItemImpl) -> String {
        match Calls::take(&mut block, &["update", "read"]) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn methods_that_can_not_be_requests_say_why() {
        let blocks: [(ItemImpl, &str); 11] = [
            (parse_quote! { impl Rent { #[update(1)] fn rent(&mut self) {} } }, "take another name"),
            (parse_quote! { impl Count { fn add(&mut self) {} } }, "no method has `#[update]` or `#[read]`"),
            (parse_quote! { impl Count { #[update] fn add(&mut self) {} } }, "write `#[update(1)]`"),
            (parse_quote! { impl Count { #[update(1)] fn add(self) {} } }, "needs `&self`"),
            (parse_quote! { impl Count { #[read] fn add(&mut self) {} } }, "only an update changes"),
            (parse_quote! { impl Count { #[update(1)] fn add(&mut self, by: &str) {} } }, "take it whole"),
            (parse_quote! { impl Count { #[read] fn name(&self) -> &str { "" } } }, "give it whole"),
            (parse_quote! { impl Count { #[update(1)] async fn add(&mut self) {} } }, "must not wait"),
            (
                parse_quote! { impl Count { #[update(1)] fn add(&mut self, key: u8) {} } },
                "call this one differently",
            ),
            (
                parse_quote! { impl Count { #[update(1)] fn add(&mut self) {} #[update(1)] fn take(&mut self) {} } },
                "`add` has this number already",
            ),
            (parse_quote! { impl<T> Count { #[read] fn all(&self) -> u8 { 1 } } }, "no generic parameters"),
        ];
        for (block, told) in blocks {
            let said = mistake(block);
            assert!(said.contains(told), "`{told}` was due, not `{said}`");
        }
        let right: ItemImpl = parse_quote! {
            impl Count { #[update(1)] fn add(&mut self, by: u64, ctx: &mut Ctx<Self>) -> u64 { by } #[read] fn all(&self) {} }
        };
        assert_eq!(mistake(right), "");
    }

    #[test]
    fn common_slips_in_a_signature_name_their_fix() {
        for (method, fix) in [
            (quote! { #[read] fn due(&self, ctx: &mut Ctx<Self>) {} }, "remove this parameter"),
            (quote! { #[update(1)] fn add(&mut self, ctx: Ctx<Self>) {} }, "put `&mut` before `Ctx`"),
            (quote! { #[update(1)] fn add(&mut self, ctx: &mut Ctx<Self>, by: u8) {} }, "move it to the end"),
            (quote! { #[update(1)] fn add(&mut self, tags: Vec<(u8, &str)>) {} }, "take it whole"),
            (quote! { #[read] fn name(&self) -> Option<&str> { None } }, "give it whole"),
            (quote! { #[update(1)] fn order(&mut self, new: Vec<Order>) {} }, "the type's full path"),
            (quote! { #[update(65280)] fn add(&mut self) {} }, "a number below 65280"),
            (quote! { #[update(70000)] fn add(&mut self) {} }, "a number below 65280"),
            (quote! { #[update(1)] #[read] fn add(&self) {} }, "keep one of its attributes"),
            (quote! { #[ask(1)] fn add(&self) {} }, "use `#[read]` or `#[update(1)]`"),
        ] {
            let said = mistake(parse_quote! { impl Count { #method } });
            assert!(said.contains(fix), "{method}: {said}");
        }
    }

    #[test]
    fn a_static_reference_in_a_read_and_an_own_type_named_ctx_are_accepted() {
        let block =
            parse_quote! { impl Count { #[read] fn unit(&self, of: Ctx) -> Option<&'static str> { None } } };
        assert_eq!(mistake(block), "");
    }

    #[test]
    fn an_attribute_on_the_type_is_sent_to_the_impl_block() {
        let error = impl_block(quote! { struct Count; }, "table").map(drop).unwrap_err();
        assert!(error.to_string().contains("goes on the `impl` block"), "{error}");
    }
}
