"""The agent of `kvorumctl backup run`, which keeps an archive up to date with a cluster."""
