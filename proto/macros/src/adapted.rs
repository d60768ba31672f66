//! `#[wire(adapted)]`: a wire type whose encoding and shape come from its `Adapter` instead of its fields.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Ident, Path};

/// Generates the impls that the orphan rule keeps `rondel_proto` from writing once for all adapters.
pub(crate) fn impls(krate: &Path, ident: &Ident) -> TokenStream {
    let repr = quote! { <#ident as #krate::Adapter>::Repr };

    quote! {
        impl #krate::Schema for #ident {
            const HASH: u64 = #krate::schema::mix(
                #krate::schema::mix(
                    #krate::schema::hash_str("Adapter"),
                    #krate::schema::hash_str(<Self as #krate::Adapter>::NAME),
                ),
                <#repr as #krate::Schema>::SHAPE,
            );
        }
        impl #krate::rkyv::Archive for #ident {
            type Archived = #krate::adapter::AdaptedView<Self>;
            type Resolver = #krate::adapter::AdaptedResolver<Self>;

            fn resolve(
                &self,
                resolver: #krate::adapter::AdaptedResolver<Self>,
                out: #krate::rkyv::Place<#krate::adapter::AdaptedView<Self>>,
            ) {
                resolver.resolve(out);
            }
        }
        impl<__S> #krate::rkyv::Serialize<__S> for #ident
        where
            __S: #krate::rkyv::rancor::Fallible + ?::core::marker::Sized,
            #repr: #krate::rkyv::Serialize<__S>,
        {
            fn serialize(
                &self,
                serializer: &mut __S,
            ) -> ::core::result::Result<#krate::adapter::AdaptedResolver<Self>, __S::Error> {
                #krate::adapter::AdaptedResolver::serialize(self, serializer)
            }
        }
    }
}
