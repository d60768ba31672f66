//! Keys of maps and sets: the derives of `#[wire(key)]`, and the bounds whose errors name that option.
//!
//! rkyv needs a key's archived view to be ordered too. That takes an option, because a macro can't see whether the
//! program already implements these traits for the view.

use crate::types::{arguments, is_named, nested};
use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Attribute, Meta, Path, Token, Type, punctuated::Punctuated, spanned::Spanned as _};

/// Generates a derive of the comparisons that `attributes` do not yet derive for the type.
pub(crate) fn derives(attributes: &[Attribute]) -> TokenStream {
    let missing = missing(attributes.iter().map(|attribute| &attribute.meta));
    quote! { #[derive(#missing)] }
}

/// Generates a derive of the comparisons that `attributes` do not yet derive for the archived view.
pub(crate) fn view_derives(attributes: &[Attribute]) -> TokenStream {
    let options: Vec<Meta> = attributes.iter().flat_map(|attribute| list(&attribute.meta, "rkyv")).collect();
    let missing = missing(options.iter());
    quote! { #[rkyv(derive(#missing))] }
}

/// Generates a `MapKey` bound for the key of each map and set in `ty`.
pub(crate) fn bounds(krate: &Path, ty: &Type) -> Vec<TokenStream> {
    nested(ty)
        .into_iter()
        .filter(|ty| is_named(ty, "BTreeMap") || is_named(ty, "BTreeSet"))
        .filter_map(|map| arguments(map).first().copied())
        .map(|key| {
            let bound = crate::placed(&quote! { #krate::schema::MapKey }, key.span());
            quote! { #key: #bound }
        })
        .collect()
}

fn missing<'a>(options: impl Iterator<Item = &'a Meta>) -> TokenStream {
    let derived: Vec<_> = options
        .flat_map(|option| list(option, "derive"))
        .filter_map(|derive| Some(derive.path().segments.last()?.ident.clone()))
        .collect();

    let needed = ["PartialEq", "Eq", "PartialOrd", "Ord"].map(|name| format_ident!("{name}"));
    let missing = needed.iter().filter(|name| !derived.contains(name));
    quote! { #( #missing ),* }
}

/// Returns `a` and `b` of `name(a, b)`. The attribute's owner reports bad syntax.
fn list(meta: &Meta, name: &str) -> Punctuated<Meta, Token![,]> {
    match meta {
        Meta::List(list) if list.path.is_ident(name) => {
            list.parse_args_with(Punctuated::parse_terminated).unwrap_or_default()
        }
        _ => Punctuated::new(),
    }
}

#[cfg(test)]
mod tests {
    use syn::parse_quote;

    #[test]
    fn keys_in_fields_and_replies_are_checked_unless_rkyv_encodes_the_map_differently() {
        let item = parse_quote! {
            struct Count {
                by: Option<BTreeMap<Sku, Units>>,
                #[rkyv(with = AsVec)]
                listed: BTreeMap<Shelf, u8>,
            }
        };
        let args = parse_quote! { id = 1, reply = BTreeSet<Tag>, crate = proto };
        let code = crate::expand_message(&args, &item).expect("a message").to_string();

        let is_checked = |name| code.contains(&format!("{name} : proto :: schema :: MapKey"));
        assert_eq!(["Sku", "Tag", "Units", "Shelf"].map(is_checked), [true, true, false, false]);
    }
}
