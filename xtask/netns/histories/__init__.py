"""Histories as an application sees them: all clients, with their retries, on four nodes under faults.

A whole call, with its client's default retries, is one operation. Ordinary buckets are not linearizable, so
their keys have one writer at a time, and `pr` and `pw` of 2. boto3's timeouts are shortened, so that it
retries during a pause.

A run also fails if some client, route, call or fault never occurred, or if a client never retried a lost
reply. A failed run keeps its histories, logs and data in `target/netns/histories-SEED`. The seed repeats
the faults, but not their timing against the calls.
"""
