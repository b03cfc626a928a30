"""The apply process's side of consensus: its connection to the raft process, and its proposals."""
