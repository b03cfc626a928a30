"""The `kvorum` command: it runs a node or a local cluster, and has the offline tools. Start with main.py."""
