"""Scripts that run with the Python of the release tree."""
