"""Command line helpers that `kvorumctl` and `kvorum` share."""

__all__: list[str] = []
