"""Tests of the Debian package and the container image.

They need root, Debian 12, `mmdebstrap`, and micromamba for buildah. The first run bootstraps two Debian
systems into `target/packages`; delete them to get newer ones.
"""
