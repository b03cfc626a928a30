"""Access control: the commands auth, user and role."""
