"""Counts with their nouns. Pure."""

from __future__ import annotations


def count_of(count: int, noun: str) -> str:
    """The count and the regular noun: 1 lease, 1,200 leases."""
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"
