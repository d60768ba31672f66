//! `#[vnode("name")]`: an `impl` block whose methods are the commands and events of a vnode.

use crate::{
    calls::{Call, Calls, check_name, parse_name},
    hidden,
};
use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote};
use syn::{
    Error, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, LitInt, LitStr, Meta, MetaNameValue, Path, Result,
    Token, Type,
    parse::{Parse, ParseStream},
};

pub(crate) struct VnodeArgs {
    name: LitStr,
    state: Option<StateKind>,
    n: Option<LitInt>,
    /// The function that places a key on the ring.
    position: Option<Path>,
    /// The function that recognises the marker of a removed key.
    marker: Option<Path>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StateKind {
    Cache,
    Memory,
    Durable,
}

impl Parse for VnodeArgs {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut args =
            Self { name: parse_name(input, "vnode")?, state: None, n: None, position: None, marker: None };
        while input.parse::<Option<Token![,]>>()?.is_some() && !input.is_empty() {
            let argument: Ident = input.parse()?;
            if !["state", "n", "position", "marker"].iter().any(|name| argument == name) {
                return Err(Error::new_spanned(argument, "expected `state`, `n`, `position` or `marker`"));
            }
            input.parse::<Token![=]>()?;
            if argument == "n" {
                args.n = Some(input.parse()?);
                continue;
            }
            if argument == "position" {
                args.position = Some(input.parse()?);
                continue;
            }
            if argument == "marker" {
                args.marker = Some(input.parse()?);
                continue;
            }

            let state: Ident = input.parse()?;
            args.state = Some(match &*state.to_string() {
                "Cache" => StateKind::Cache,
                "Memory" => StateKind::Memory,
                "Durable" => StateKind::Durable,
                _ => return Err(Error::new_spanned(state, "expected `Memory`, `Durable` or `Cache`")),
            });
        }

        if let Some(marker) = args.marker.as_ref().filter(|_| !args.is_replicated()) {
            return Err(Error::new_spanned(
                marker,
                "`marker` needs replicas, such as `n = 3`: a sole copy can remove its keys",
            ));
        }
        match &args.n {
            Some(n) if !args.owns_state() => {
                Err(Error::new_spanned(n, "`n` needs `state = Memory` or `state = Durable`"))
            }
            Some(n) if !n.base10_parse().is_ok_and(|n: u8| (1..=16).contains(&n)) => {
                Err(Error::new_spanned(n, "a vnode may have 1 to 16 replicas"))
            }
            _ => Ok(args),
        }
    }
}

impl VnodeArgs {
    fn owns_state(&self) -> bool {
        matches!(self.state, Some(StateKind::Memory | StateKind::Durable))
    }

    fn is_replicated(&self) -> bool {
        self.n.as_ref().is_some_and(|n| n.base10_digits() != "1")
    }

    /// Generates the registration of the state on the registry `on`.
    fn registration(&self) -> TokenStream {
        let state = match self.state {
            Some(StateKind::Memory) => quote! { on.state_in_memory(); },
            Some(StateKind::Durable) => quote! { on.state_on_disk(); },
            Some(StateKind::Cache) | None => TokenStream::new(),
        };
        let n = self.n.iter().filter(|_| self.is_replicated());
        let marker = self.marker.iter();
        quote! { #state #( on.replicas(#n); )* #( on.markers(#marker); )* }
    }
}

pub(crate) fn expand(args: &VnodeArgs, mut block: ItemImpl) -> Result<TokenStream> {
    check_name(&args.name)?;
    let event = take_event(&mut block)?;
    let calls = Calls::take(&mut block, &["ask", "partition"])?;
    let read_sets = take_read_sets(args, &calls, &mut block)?;
    let of = &calls.of;
    let core = quote! { ::rondel_core };

    let (config, opened) = constructor(args, of, &block)?;
    let durable = (args.state == Some(StateKind::Durable)).then(|| durable_state(of, &block)).transpose()?;
    let lifecycle = event.as_ref().map(|event| lifecycle(of, event));
    let events = event.is_some().then(|| quote! { on.events(); });
    let warning = loss_warning(args, &calls, &block);

    let (declared, bodies) = calls.as_trait(|call| request_type(of, call), |call| request(of, call));
    let calls_trait = format_ident!("{of}Calls");
    let messages = calls.all.iter().map(registration);
    let handlers = calls.all.iter().map(|call| handler_of(of, call));
    let name = &args.name;
    let state = args.registration();
    let position = args.position.iter();
    let marker = format_ident!("{}", if args.owns_state() { "WithoutItems" } else { "Stateless" });
    Ok(quote! {
        #block
        #declared
        #warning
        const _: () = {
            impl #core::vnode::#marker for #of {}
            impl #core::vnode::Vnode for #of {
                const NAME: &'static str = #name;
                type Config = #config;
                fn open(
                    config: &Self::Config,
                    partition: #core::ring::Partition,
                ) -> ::core::result::Result<Self, #core::vnode::BoxError> {
                    #opened
                }
                fn messages(on: &mut #core::vnode::Registry<Self>) {
                    #( #messages )*
                    #read_sets
                    #events
                    #state
                }
                #(
                    fn position(key: &[u8]) -> #core::ring::Position {
                        #position(key)
                    }
                )*
            }
            #durable
            #lifecycle
            #( #handlers )*
            impl #calls_trait for #core::request::Service<#of> { #bodies }
        };
    })
}

fn method<'a>(block: &'a ItemImpl, name: &Ident) -> Option<&'a ImplItemFn> {
    block.items.iter().find_map(|item| match item {
        ImplItem::Fn(method) if method.sig.ident == *name => Some(method),
        _ => None,
    })
}

/// Removes the attribute `#[event]`, and returns its method.
fn take_event(block: &mut ItemImpl) -> Result<Option<ImplItemFn>> {
    let mut found = None;
    for item in &mut block.items {
        let ImplItem::Fn(method) = item else { continue };
        let Some(place) = method.attrs.iter().position(|it| it.path().is_ident("event")) else { continue };
        method.attrs.remove(place).meta.require_path_only()?;

        if !(2..=3).contains(&method.sig.inputs.len()) || method.sig.asyncness.is_some() {
            let why = "write `fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx)`";
            return Err(Error::new_spanned(&method.sig, why));
        }
        if found.replace(method.clone()).is_some() {
            return Err(Error::new_spanned(&method.sig.ident, "one method handles all events"));
        }
    }
    Ok(found)
}

/// Removes the attributes `#[reads(..)]`, and generates their registration on the registry `on`.
fn take_read_sets(args: &VnodeArgs, calls: &Calls, block: &mut ItemImpl) -> Result<TokenStream> {
    let mut registrations = TokenStream::new();
    for item in &mut block.items {
        let ImplItem::Fn(method) = item else { continue };
        let Some(place) = method.attrs.iter().position(|it| it.path().is_ident("reads")) else { continue };
        let attribute = method.attrs.remove(place);

        let call = calls.all.iter().find(|call| call.name == method.sig.ident);
        let Some(call) = call.filter(|_| args.is_replicated()) else {
            return Err(Error::new_spanned(
                attribute,
                "`#[reads]` is for a command of a vnode with replicas, such as `n = 3`",
            ));
        };
        let keys = match attribute.parse_args::<Meta>() {
            Ok(Meta::Path(path)) if path.is_ident("prefix") => quote! { Prefix },
            _ if call.is_for_partition => {
                return Err(Error::new_spanned(
                    attribute,
                    "a partition command has no key: `#[reads(prefix)]` reads all keys",
                ));
            }
            Ok(Meta::Path(path)) if path.is_ident("key") => quote! { Key },
            Ok(Meta::NameValue(MetaNameValue { path, value, .. })) if path.is_ident("prefix") => {
                quote! { PrefixOf(#value) }
            }
            _ => {
                return Err(Error::new_spanned(attribute, "expected `key`, `prefix` or `prefix = function`"));
            }
        };

        let message = call.message();
        registrations.extend(quote! { on.reads::<#message>(::rondel_core::vnode::ReadSet::#keys); });
    }
    Ok(registrations)
}

/// Returns the type of the configuration, and the body of `Vnode::open`.
fn constructor(args: &VnodeArgs, of: &Ident, block: &ItemImpl) -> Result<(TokenStream, TokenStream)> {
    let Some(open) = method(block, &format_ident!("open")) else {
        let vnode = match args.state {
            Some(_) => quote! { <#of as ::core::default::Default>::default() },
            None => quote! { #of },
        };
        let is_durable = args.state == Some(StateKind::Durable);
        let opened = if is_durable {
            needs_directory()
        } else {
            quote! { { let _ = (config, partition); Ok(#vnode) } }
        };
        return Ok((quote! { () }, opened));
    };

    let Some(FnArg::Typed(first)) = open.sig.inputs.first() else {
        let why = "`open` takes the service's settings and the partition: `fn open(config: &Config, partition: \
                   Partition) -> Result<Self, BoxError>`";
        return Err(Error::new_spanned(&open.sig.ident, why));
    };
    let Type::Reference(config) = &*first.ty else {
        return Err(Error::new_spanned(&first.ty, "`open` takes its settings as a reference"));
    };

    let config = &config.elem;
    let open = &open.sig.ident;
    let opened = match args.state {
        Some(StateKind::Durable) => needs_directory(),
        _ => quote! { <#of>::#open(config, partition) },
    };
    Ok((quote! { #config }, opened))
}

fn needs_directory() -> TokenStream {
    quote! { { let _ = (config, partition); Err("this vnode needs a directory".into()) } }
}

fn durable_state(of: &Ident, block: &ItemImpl) -> Result<TokenStream> {
    let open = method(block, &format_ident!("open")).filter(|open| open.sig.inputs.len() == 3);
    let Some((open, flush)) = open.zip(method(block, &format_ident!("flush"))) else {
        let why = "`state = Durable` needs `fn open(config: &Config, partition: Partition, directory: &VnodeDirectory) -> \
                   Result<Self, BoxError>` and `fn flush(&mut self) -> Result<(), BoxError>` in this block";
        return Err(Error::new_spanned(of, why));
    };

    let core = quote! { ::rondel_core };
    let directory = &open.sig.inputs[2];
    let takes_path = !quote! { #directory }.to_string().ends_with("VnodeDirectory");
    let open = &open.sig.ident;
    let flush = &flush.sig.ident;
    let opened = quote! { <#of>::#open(config, partition, directory) };
    let without_core = needs_directory();
    let opened_in_path = if takes_path {
        opened.clone()
    } else {
        quote! { let _ = directory; #without_core }
    };
    let open_with = (!takes_path).then(|| {
        quote! {
            fn open_with(
                config: &Self::Config,
                partition: #core::ring::Partition,
                directory: &#core::vnode::VnodeDirectory,
            ) -> ::core::result::Result<Self, #core::vnode::BoxError> {
                #opened
            }
        }
    });

    Ok(quote! {
        impl #core::vnode::DurableState for #of {
            fn open_in(
                config: &Self::Config,
                partition: #core::ring::Partition,
                directory: &::std::path::Path,
            ) -> ::core::result::Result<Self, #core::vnode::BoxError> {
                #opened_in_path
            }
            #open_with
            fn flush(&mut self) -> ::core::result::Result<(), #core::vnode::BoxError> {
                <#of>::#flush(self)
            }
        }
    })
}

fn lifecycle(of: &Ident, event: &ImplItemFn) -> TokenStream {
    let core = quote! { ::rondel_core };
    let name = &event.sig.ident;
    let ctx = (event.sig.inputs.len() == 3).then(|| quote! { ctx });
    quote! {
        impl #core::vnode::Lifecycle for #of {
            fn event(&mut self, event: #core::vnode::VnodeEvent, ctx: &mut #core::vnode::Ctx<'_, ()>) {
                let _ = &ctx;
                <#of>::#name(self, event, #ctx);
            }
        }
    }
}

/// Generates the warning for a vnode whose commands change fields that no handoff carries.
fn loss_warning(args: &VnodeArgs, calls: &Calls, block: &ItemImpl) -> Option<TokenStream> {
    // Without `open` the type is a unit struct.
    method(block, &format_ident!("open")).filter(|_| args.state.is_none())?;
    let write = calls.all.iter().find(|call| call.mutates)?;

    let note = "this command changes fields that are lost when the partition moves or the node stops: add `state = Memory` \
                to `#[vnode]` and implement `Handoff`, or add `state = Cache` if they may be lost";
    Some(hidden::deprecation(method(block, &write.name)?, "FIELDS_WITHOUT_HANDOFF", note))
}

fn request_type(of: &Ident, call: &Call) -> TokenStream {
    let reply = &call.reply;
    match call.is_for_partition {
        true => quote! { ::rondel_core::request::PartitionCommand<#of, #reply> },
        false => quote! { ::rondel_core::request::Request<#of, ::rondel_core::request::Sent<#reply>> },
    }
}

fn request(of: &Ident, call: &Call) -> TokenStream {
    let message = call.message();
    let args = call.args.iter().map(|(arg, _)| arg);
    let message = quote! { #message { #( #args ),* } };
    match call.is_for_partition {
        true => quote! { ::rondel_core::request::Service::<#of>::partition_command(self, #message) },
        false => quote! { ::rondel_core::request::Service::<#of>::send_one(self, key, &#message) },
    }
}

fn registration(call: &Call) -> TokenStream {
    let message = call.message();
    let register = if call.is_for_partition {
        quote! { partition }
    } else {
        quote! { on }
    };
    let deferred = call.is_deferred.then(|| quote! { .deferred::<#message>() });
    quote! { on.#register::<#message>() #deferred; }
}

fn handler_of(of: &Ident, call: &Call) -> TokenStream {
    let core = quote! { ::rondel_core };
    let message = call.message();
    let reply = &call.reply;
    let written = call.message_type(call.mutates);
    let [sent, vnode, ctx, later] =
        ["sent", "vnode", "ctx", "later"].map(|name| Ident::new(name, Span::mixed_site()));
    let args = call.args.iter().map(|(arg, _)| arg);

    let mut run = call.run(&quote! { #vnode }, &ctx);
    if call.is_deferred {
        run = quote! {
            let #later: ::core::result::Result<_, #core::vnode::Refusal> = #run;
            #ctx.reply_later(#later?)
        };
    }
    quote! {
        #written
        impl #core::vnode::Handle<#message> for #of {
            fn handle(
                &mut self,
                #sent: &#core::proto::Msg<#message>,
                #ctx: &mut #core::vnode::Ctx<'_, ()>,
            ) -> ::core::result::Result<#reply, #core::vnode::Refusal> {
                let (#vnode, _) = (self, &#ctx);
                let #message { #( #args ),* } = #sent.to_owned();
                #run
            }
        }
    }
}
