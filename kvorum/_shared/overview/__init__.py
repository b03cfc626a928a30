"""A cluster's state and its problems, for `kvorumctl top` and the status page."""
