//! Backup directories of a Rondel cluster: create, verify, restore.
