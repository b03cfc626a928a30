"""Sends snapshots of the store to clients and members, and replaces the store with a fetched one."""
