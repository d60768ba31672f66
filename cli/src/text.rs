//! Reads text files in UTF-8 or UTF-16.

pub(crate) use rondel_import::read_text as read;
