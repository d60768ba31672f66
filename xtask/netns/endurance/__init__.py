"""The endurance test: hours of load on five nodes with more data than memory, under faults and operations.

A run imports the objects, starts the backup schedule, Prometheus and the load, and warms up. It then measures
a quiet period, plays one event after another, and measures a second quiet period. It fails if:

* an answer breaks docs/using/guarantees.md (`ledger`), or a request fails in one of those two periods;
* an event lacks its alert, or any other alert fires (`events`, `alerts`);
* memory, disk use or latency has grown, or a node has run out of memory (`levels`);
* the backups stop, or the last one is damaged or incomplete (`backups`).

It needs Prometheus, and the right to create memory cgroups. The seed repeats the events and their victims,
but not their timing against the requests.
"""
