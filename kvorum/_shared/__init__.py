"""Small libraries that both the server and the client's side, the library or kvorumctl, use."""
