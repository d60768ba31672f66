//! `#[derive(Mergeable)]`: a struct merges field by field.

use crate::types::{arguments, is_named, nested};
use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{Data, DeriveInput, Index, Member, Result, spanned::Spanned as _};

pub(crate) fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let Data::Struct(data) = &input.data else {
        return Err(syn::Error::new_spanned(
            &input.ident,
            "only a struct merges field by field: write `impl Mergeable` by hand, or keep the enum in a `Latest`",
        ));
    };
    let merge = quote! { ::rondel_core::merge::Mergeable };
    let fields = data.fields.iter().enumerate().map(|(at, field)| {
        let member = field.ident.clone().map_or_else(|| Member::Unnamed(Index::from(at)), Member::Named);
        (member, field.ty.span())
    });
    let (joins, counts): (Vec<_>, Vec<_>) = fields
        .map(|(member, at)| {
            // Use the span of the field's type, so that the compiler points at the field that is not mergeable.
            let joined = quote_spanned! { at=> #merge::merge(&mut self.#member, other.#member); };
            let counted = quote! { .saturating_add(#merge::issued(&self.#member, actor)) };
            (joined, counted)
        })
        .unzip();
    // `Items<T>` merges for any `T`, but its methods need a `T` that merges, and the compiler's error at a call names no
    // fix. A generic struct may leave that bound to its users.
    let types = data.fields.iter().flat_map(|field| nested(&field.ty));
    let items = types.filter(|ty| input.generics.params.is_empty() && is_named(ty, "Items"));
    let item_checks = items.flat_map(arguments).map(|item| quote! { let _ = <#item as #merge>::merge; });
    let ident = &input.ident;
    let (generics, types, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        #[automatically_derived]
        impl #generics #merge for #ident #types #bounds {
            fn merge(&mut self, other: Self) {
                #( #item_checks )*
                #( #joins )*
                let _ = other;
            }

            fn issued(&self, actor: ::rondel_core::proto::id::Actor) -> u64 {
                let _ = actor;
                0_u64 #( #counts )*
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::expand;
    use syn::parse_quote;

    #[test]
    fn the_values_of_items_are_checked_at_the_field_unless_the_struct_is_generic() {
        let code = |input| expand(&input).expect("a struct").to_string();
        let queue = code(parse_quote! { struct Queues { by_name: BTreeMap<u8, Items<String>> } });
        assert!(queue.contains("< String as :: rondel_core :: merge :: Mergeable >"), "{queue}");
        let generic = code(parse_quote! { struct Queue<T> { jobs: Items<T> } });
        assert!(!generic.contains("< T as"), "{generic}");
    }
}
