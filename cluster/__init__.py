"""A running node: its processes, its settings and the `kvorum` command."""
