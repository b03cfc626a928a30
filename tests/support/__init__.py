"""Code that the tests of several folders share. No test file is imported by another file."""
