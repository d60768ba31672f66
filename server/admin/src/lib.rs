//! The admin API of a Rondel node: its types, listener, client and diagnostic rules.
