"""Leases, and what is held with one: the commands lease, lock and elect."""
