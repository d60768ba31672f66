//! Proves once that a large type is `Send` and `Sync`.
//!
//! The compiler derives these traits from a type's fields, and repeats that for each future that holds the type. A node's state
//! reaches thousands of types, so those proofs take much of the compile time of core and of every crate that uses it.

/// Implements `Send` and `Sync` for a struct. It compiles only if all fields are listed, and have both traits.
#[doc(hidden)]
#[macro_export]
macro_rules! thread_safe {
    ($name:ident { $($field:ident),* $(,)? }) => {
        const _: fn(&$name) = |$name { $($field),* }| {
            fn check(_: &(impl Send + Sync)) {}
            $(check($field);)*
        };

        // SAFETY: the closure above proves that every field is `Send`.
        unsafe impl Send for $name {}
        // SAFETY: the closure above proves that every field is `Sync`.
        unsafe impl Sync for $name {}
    };
}
