"""Replacements for the fast path in C: one counts its records, and one declines them all."""

from __future__ import annotations

from native.fast_path import FastPath, FastPathResult


class NoFastPath(FastPath):
    """Leaves every record to the general way."""

    def apply(self, *arguments) -> None:
        return None


class Counted(FastPath):
    """Counts the records that are done in C."""

    done = 0

    def apply(self, *arguments) -> FastPathResult | None:
        done = super().apply(*arguments)
        self.done += done.puts if done else 0
        return done
