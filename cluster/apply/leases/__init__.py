"""Keeps leases alive, and decides when they expire. storage/state/leases.py stores them."""
