"""Tests of diff and undo."""
