"""A node's settings: where they come from, how they are validated, and the configuration that follows."""
