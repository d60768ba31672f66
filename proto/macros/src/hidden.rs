//! The warning for a request that has the name of a method of `Service`.
//!
//! Requests are trait methods, and Rust prefers a type's own. A macro has no stable way to warn, so the generated code
//! uses a deprecated constant.

use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::{Ident, ImplItemFn, ext::IdentExt as _};

/// Generates the warning if `Service` hides the request `method` of the type `of`.
pub(crate) fn warning(of: &Ident, method: &ImplItemFn, is_table: bool) -> Option<TokenStream> {
    let name = method.sig.ident.unraw().to_string();
    let is_hidden = SERVICE_METHODS.contains(&&*name) || (is_table && TABLE_METHODS.contains(&&*name));
    if !is_hidden {
        return None;
    }

    let note = format!(
        "`Service::{name}` hides this request: rename the method, or call it as `{of}Calls::{name}(&service, key, ..)` \
         and put `#[allow(deprecated)]` on it"
    );
    Some(deprecation(method, "HIDDEN_REQUEST_NAME", &note))
}

/// Generates a warning at the name of `method`, which `#[allow(deprecated)]` on the method silences.
pub(crate) fn deprecation(method: &ImplItemFn, name: &str, note: &str) -> TokenStream {
    let declared = Ident::new(name, Span::call_site());
    let constant = Ident::new(name, method.sig.ident.span());
    let allowed = method.attrs.iter().filter(|attribute| attribute.path().is_ident("allow"));

    quote! {
        #( #allowed )*
        const _: () = {
            #[deprecated(note = #note)]
            const #declared: () = ();
            #constant
        };
    }
}

/// The public methods of every `Service`.
const SERVICE_METHODS: &[&str] = &[
    "all",
    "config",
    "coverage",
    "hold_in_fewer",
    "load_absent",
    "local_rows",
    "member_without",
    "new_request_id",
    "one",
    "partition_command",
    "query",
    "query_candidates",
    "query_inputs",
    "query_since",
    "query_within",
    "quorum",
    "range",
    "range_candidates",
    "range_count",
    "range_values",
    "read",
    "reduce_replicas",
    "replicas",
    "scan",
    "scan_of",
    "send_one",
    "stage",
    "stage_with",
    "totals",
    "totals_within",
    "update",
    "update_archived",
];
/// The public methods that only the `Service` of a table has.
const TABLE_METHODS: &[&str] = &["ask_entry", "get", "send_update"];

#[cfg(test)]
mod tests {
    use super::{SERVICE_METHODS, TABLE_METHODS};
    use syn::parse_quote;

    #[test]
    fn only_a_hidden_request_gets_a_warning_with_the_remedy() {
        let block = parse_quote! {
            impl Cart {
                #[read] fn get(&self) {}
                #[read] fn total(&self) {}
                #[wake(9)] fn update(&mut self) {}
                fn wakes_ms(&self) -> Option<u64> { None }
                fn all(&self) {}
            }
        };
        let code = crate::table::expand(&parse_quote! { "carts" }, block).expect("a table").to_string();

        assert_eq!(code.matches("hides this request").count(), 1, "{code}");
        assert!(code.contains("rename the method, or call it as `CartCalls::get("), "{code}");
    }

    #[test]
    fn a_vnode_may_use_the_names_that_only_tables_hide() {
        let block = parse_quote! { impl Ping { #[ask(1)] fn get(&self) {} #[ask(2)] fn all(&self) {} } };
        let code = crate::vnode::expand(&parse_quote! { "ping" }, block).expect("a vnode").to_string();

        assert!(code.contains("`Service::all` hides") && !code.contains("`Service::get` hides"), "{code}");
    }

    #[test]
    fn every_method_of_service_in_the_locked_interface_is_listed() {
        let methods: Vec<&str> = include_str!("../../../xtask/interface.lock")
            .lines()
            .filter_map(|line| line.strip_prefix("core: fn Service::")?.split(['<', '(', ' ']).next())
            .collect();

        assert!(methods.contains(&"get"), "the format of the lock has changed");
        for name in methods {
            assert!(SERVICE_METHODS.contains(&name) || TABLE_METHODS.contains(&name), "add `{name}`");
        }
    }
}
