//! Parsers for the JSON, CSV and TSV files that Rondel imports.
