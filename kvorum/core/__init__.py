"""The client's protocol logic and state machines, without I/O. Pure: no socket, thread or clock."""
