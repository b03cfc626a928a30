"""Executes requests, and keeps the replicated state beside the keys: leases, users, alarms and sessions."""
