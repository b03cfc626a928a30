"""Authenticates the clients of this member, and checks their permissions."""
