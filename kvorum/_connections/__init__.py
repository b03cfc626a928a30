"""How a client reaches a member: its arguments, names, TLS, and the sockets of both protocols."""
