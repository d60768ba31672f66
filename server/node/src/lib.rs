//! Configuration and assembly of a Rondel node.
