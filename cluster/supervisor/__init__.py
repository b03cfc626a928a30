"""The supervisor: starts, watches and restarts the other processes. Start with supervisor.py."""
