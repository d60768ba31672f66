//! Schema shapes: a canonical text for a type's structure. It omits field types, whose shapes are mixed into the hash
//! separately.
//!
//! The text is built by hand, because the compiler's token printing depends on its version, on line breaks and on how a
//! path is spelt.

use syn::{Attribute, Fields, Item, ext::IdentExt as _};

/// `struct{by:_,tag:_}`, `struct(_)`, `enum{None,Some(_)}`.
pub(crate) fn of(item: &Item) -> String {
    match item {
        Item::Struct(item) => format!("struct{}", fields(&item.fields)),
        Item::Enum(item) => {
            let variant = |variant: &syn::Variant| {
                let number = variant.discriminant.as_ref().map(|(_, number)| format!("={}", flat(number)));
                let name = variant.ident.unraw();
                format!(
                    "{}{name}{}{}",
                    rkyv(&variant.attrs),
                    fields(&variant.fields),
                    number.unwrap_or_default()
                )
            };
            format!("enum{{{}}}", joined(item.variants.iter().map(variant)))
        }
        _ => String::new(),
    }
}

fn fields(fields: &Fields) -> String {
    let field = |field: &syn::Field| {
        let name = field.ident.as_ref().map(|name| format!("{}:", name.unraw()));
        format!("{}{}_", rkyv(&field.attrs), name.unwrap_or_default())
    };
    let all = joined(fields.iter().map(field));
    match fields {
        Fields::Named(_) => format!("{{{all}}}"),
        Fields::Unnamed(_) => format!("({all})"),
        Fields::Unit => String::new(),
    }
}

/// A field's `rkyv` attributes, which may change its encoding.
fn rkyv(attributes: &[Attribute]) -> String {
    attributes.iter().filter(|attribute| attribute.path().is_ident("rkyv")).map(flat).collect()
}

/// Prints tokens without white space, which the compiler inserts unpredictably.
fn flat(tokens: impl quote::ToTokens) -> String {
    tokens.to_token_stream().to_string().split_whitespace().collect()
}

fn joined(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::of;
    use syn::parse_quote;

    #[test]
    fn a_shape_has_names_and_order_and_no_types() {
        let shape = of(
            &parse_quote! { pub struct Count { pub by: std::collections::BTreeMap<u8, u8>, r#type: Tag, } },
        );
        assert_eq!(shape, "struct{by:_,type:_}");
        assert_eq!(of(&parse_quote! { struct Id(pub u64); }), "struct(_)");
        assert_eq!(of(&parse_quote! { struct Nothing; }), "struct");
        assert_eq!(
            of(&parse_quote! { enum Found { /** Not. */ None, Some(u8, Vec<u8>), Far { at: u8 } = 7 } }),
            "enum{None,Some(_,_),Far{at:_}=7}"
        );
    }

    #[test]
    fn what_rkyv_is_told_of_a_field_counts() {
        let shape = of(&parse_quote! { struct Late { #[doc = "x"] #[rkyv(with = Inline)] at: u64 } });
        assert_eq!(shape, "struct{#[rkyv(with=Inline)]at:_}");
    }
}
