//! Process helpers that the packages `xtask`, `xtask-sim` and `xtask-bench` share.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "development tasks show the commands that they run")]

pub mod cargo;
pub mod ends;
