"""Tests of the Debian package and the container image."""
