"""Tests of the Helm chart on a real control plane, with stand-ins for the machines that run its pods.

Not modelled: the image's base system, several containers in a pod, resource limits, seccomp, network
policies, DNS caches, IPv6, updates of mounted secrets, and namespaces other than `default`.
"""
