"""Recovers what is still readable in a damaged data directory."""
