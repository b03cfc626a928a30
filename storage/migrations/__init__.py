"""Converts the data directory of an earlier release to the present formats."""
