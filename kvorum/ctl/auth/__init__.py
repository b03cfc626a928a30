"""The commands auth, user and role."""
