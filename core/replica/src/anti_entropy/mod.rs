//! Anti-entropy: finds and repairs differences between the owners of a partition [Dynamo §4.7].
//!
//! It runs continuously, and catches whatever hinted handoff and read repair have missed. [`exchange`] compares hash
//! trees to find the ranges that differ, and [`split`] narrows the large ones. [`compare`] compares the rows of a range;
//! handoff and garbage collection use it too. [`raise`] makes rows visible to the owners of further slots.
//! [`vnodes`] compares the state that vnodes keep themselves.

pub mod compare;
pub mod exchange;
pub mod markers;
pub mod raise;
pub mod roots;
pub mod split;
pub mod vnodes;
