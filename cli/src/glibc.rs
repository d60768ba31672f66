//! Keeps a binary that is built on Debian 12 running with glibc 2.34, as in RHEL 9.
//!
//! The linker binds each function to its newest version in the build machine's glibc. Only `hypot`, which QuickJS
//! calls, has one after 2.34. `xtask/packages/check-glibc` fails if another appears.

#![expect(unsafe_code, reason = "replaces a function of the C library")]

unsafe extern "C" {
    /// glibc's other name for `hypot`, whose only version is 2.27.
    safe fn hypotf64(x: f64, y: f64) -> f64;
}

// SAFETY: this has the signature and the results of the function that it replaces.
#[unsafe(no_mangle)]
extern "C" fn hypot(x: f64, y: f64) -> f64 {
    hypotf64(x, y)
}
