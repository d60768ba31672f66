//! The compile error for a wire type that contains itself.
//!
//! Validation and decoding recurse over a value, so a deep value of such a type could overflow a node's stack.

use crate::types::{arguments, is_named};
use proc_macro2::TokenStream;
use quote::quote;
use syn::{Ident, Path, Type};

/// Returns the place where `ty` holds a value of the type `name`.
///
/// Only the standard containers count: an application's `Id<User>` need not hold a `User`.
pub(crate) fn find<'a>(ty: &'a Type, name: &Ident) -> Option<&'a Type> {
    let inner = match ty {
        Type::Path(path) if path.path.is_ident(name) || path.path.is_ident("Self") => return Some(ty),
        Type::Array(array) => vec![&*array.elem],
        Type::Group(group) => vec![&*group.elem],
        Type::Tuple(tuple) => tuple.elems.iter().collect(),
        _ if CONTAINERS.iter().any(|container| is_named(ty, container)) => arguments(ty),
        _ => return None,
    };
    inner.into_iter().find_map(|ty| find(ty, name))
}

/// Generates the error at `place`, and impls that keep each use of the type from failing too.
pub(crate) fn refuse(krate: &Path, ident: &Ident, place: &Type) -> TokenStream {
    let why = format!(
        "the wire type `{ident}` cannot contain itself, because a deep value could overflow a node's stack: keep the \
         values in one `Vec<{ident}>` of another type, and refer to them here by a `u32` index"
    );
    let error = syn::Error::new_spanned(place, why).into_compile_error();
    let impls = crate::adapted::impls(krate, ident);

    quote! {
        #error
        #impls
        impl #krate::Adapter for #ident {
            const NAME: &'static str = "";
            type Repr = ();
            type Error = &'static str;
            fn to_wire(&self) {}
            fn from_wire((): ()) -> ::core::result::Result<Self, &'static str> {
                ::core::unreachable!("the program does not compile")
            }
        }
    }
}

const CONTAINERS: [&str; 7] = ["Box", "Option", "Result", "Vec", "VecDeque", "BTreeMap", "BTreeSet"];

#[cfg(test)]
mod tests {
    use syn::parse_quote;

    fn expanded(field: &str) -> String {
        let item = syn::parse_str(&format!("enum Tree {{ Leaf, Inner({field}) }}")).expect("an enum");
        crate::expand_wire(&parse_quote! {}, &item).expect("code").to_string()
    }

    #[test]
    fn a_recursive_type_gets_one_error_with_the_remedy() {
        for field in ["Vec<Tree>", "Option<Box<Self>>", "BTreeMap<u8, (Tree, [Tree; 2])>"] {
            let code = expanded(field);
            assert_eq!(code.matches("compile_error").count(), 1, "{code}");
            assert!(code.contains("by a `u32` index"), "{code}");
        }
    }

    #[test]
    fn a_namesake_or_a_marker_is_no_recursion() {
        for field in ["Vec<v1::Tree>", "Option<Id<Tree>>"] {
            assert!(!expanded(field).contains("compile_error"), "{field}");
        }
    }
}
