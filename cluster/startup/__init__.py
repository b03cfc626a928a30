"""Prepares a node for its start: the settings, joining, ports, certificates, logging and the start-up processes."""
