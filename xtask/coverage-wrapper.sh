#!/usr/bin/env bash
# The RUSTC_WORKSPACE_WRAPPER of `cargo xtask reach`. It counts what runs in the workspace's crates.
#
# Generic and async functions are compiled in the crate that calls them, so the callers of the kernel need counters too.
# Build scripts and macros get none, since they would write their counts into the sources.
case "${CARGO_CRATE_NAME:-} $*" in
" "* | build_script_* | *"--crate-type proc-macro"*) exec "$@" ;;
esac
exec "$@" -C instrument-coverage
