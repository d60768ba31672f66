//! The expansion of `#[boxed]`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{
    Attribute, Error, FnArg, Ident, ItemFn, Lifetime, Pat, Receiver, ReceiverKind, Result, ReturnType,
    TypeReference, Visibility, parse_quote,
    visit_mut::{self, VisitMut},
};

pub(crate) fn expand(function: ItemFn) -> Result<TokenStream> {
    let signature = &function.sig;
    if signature.asyncness.is_none() || signature.generics.type_params().next().is_some() {
        return Err(Error::new_spanned(signature, "#[boxed] needs an async fn without type parameters"));
    }
    if !matches!(function.vis, Visibility::Public(_)) || function.attrs.iter().any(is_doc_hidden) {
        return Ok(returning_a_box(function));
    }

    // A public method keeps its signature, and forwards to a private one.
    let name = format_ident!("boxed_{}", signature.ident);
    let mut inner = ItemFn { attrs: Vec::new(), vis: Visibility::Inherited, ..function.clone() };
    inner.sig.ident = name.clone();
    let inner = returning_a_box(inner);

    let ItemFn { attrs, vis, mut sig, .. } = function;
    let arguments = sig.inputs.iter_mut().map(forward).collect::<Result<Vec<_>>>()?;
    Ok(quote! {
        #(#attrs)* #vis #sig { Self::#name(#(#arguments),*).await }
        #inner
    })
}

/// A hidden function is public only for the other crates of core, so its signature may change.
fn is_doc_hidden(attribute: &Attribute) -> bool {
    attribute.path().is_ident("doc") && attribute.parse_args::<Ident>().is_ok_and(|word| word == "hidden")
}

/// Removes a parameter's `mut`, and returns the expression that passes it on.
fn forward(parameter: &mut FnArg) -> Result<TokenStream> {
    match parameter {
        FnArg::Receiver(Receiver { mutability, self_token, .. }) => {
            *mutability = None;
            Ok(quote!(#self_token))
        }
        FnArg::Typed(typed) => {
            let Pat::Ident(name) = &mut *typed.pat else {
                return Err(Error::new_spanned(typed, "a public #[boxed] method needs named parameters"));
            };
            name.mutability = None;
            Ok(quote!(#name))
        }
    }
}

fn returning_a_box(ItemFn { attrs, vis, mut sig, block, .. }: ItemFn) -> TokenStream {
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };

    let keyword = sig.asyncness.take();
    sig.inputs.iter_mut().for_each(|input| ElidedLifetimes.visit_fn_arg_mut(input));
    sig.generics.params.push(parse_quote!('future));
    if sig.receiver().is_some() {
        sig.generics.make_where_clause().predicates.push(parse_quote!(Self: 'future));
    }
    sig.output = parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);

    quote! {
        #(#attrs)*
        #[inline(never)]
        #vis #sig { Box::pin(#keyword move #block) }
    }
}

/// Gives each elided lifetime that of the future.
struct ElidedLifetimes;

impl VisitMut for ElidedLifetimes {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('future));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('future));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }
}
