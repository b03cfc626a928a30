"""What connects processes: their messages, shared formats and memory, and the ZeroMQ sockets."""
