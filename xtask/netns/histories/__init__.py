"""Histories as an application sees them: all clients, with their retries, on four nodes under faults."""
