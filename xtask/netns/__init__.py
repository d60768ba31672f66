"""Tests and measurements of real nodes in network namespaces.

They need Linux, root or user namespaces, iproute2, nftables, HAProxy and a C compiler. A failed test keeps
its logs, its data and the last report of `doctor` in `target/netns`.
"""
