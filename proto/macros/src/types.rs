//! Syntactic inspection of types. A macro sees no aliases or imports, so these functions serve diagnostics only.

use syn::{GenericArgument, PathArguments, Type};

/// Returns `ty` and all types inside it, outermost first.
pub(crate) fn nested(ty: &Type) -> Vec<&Type> {
    let inner = match ty {
        Type::Array(array) => vec![&*array.elem],
        Type::Group(group) => vec![&*group.elem],
        Type::Paren(paren) => vec![&*paren.elem],
        Type::Tuple(tuple) => tuple.elems.iter().collect(),
        _ => arguments(ty),
    };
    std::iter::once(ty).chain(inner.into_iter().flat_map(nested)).collect()
}

/// Returns the type arguments of a path: `K` and `V` of `BTreeMap<K, V>`.
pub(crate) fn arguments(ty: &Type) -> Vec<&Type> {
    let Type::Path(path) = ty else { return Vec::new() };
    let Some(PathArguments::AngleBracketed(list)) = path.path.segments.last().map(|last| &last.arguments)
    else {
        return Vec::new();
    };
    list.args
        .iter()
        .filter_map(|arg| if let GenericArgument::Type(ty) = arg { Some(ty) } else { None })
        .collect()
}

/// Whether `ty` is a path that ends in `name`.
pub(crate) fn is_named(ty: &Type, name: &str) -> bool {
    matches!(ty, Type::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == name))
}

/// Returns the first reference in `ty` that is not `'static`.
pub(crate) fn borrowed(ty: &Type) -> Option<&Type> {
    nested(ty).into_iter().find(|ty| {
        matches!(ty, Type::Reference(by) if by.lifetime.as_ref().is_none_or(|lifetime| lifetime.ident != "static"))
    })
}
