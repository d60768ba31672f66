"""Tests and measurements of real nodes in network namespaces (docs/internals/testing.md)."""
