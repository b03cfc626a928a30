"""The consensus core: Raft as a state machine without I/O. Start with core.py."""
