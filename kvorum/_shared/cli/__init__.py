"""Command line helpers that `kvorumctl` and `kvorum` share."""
