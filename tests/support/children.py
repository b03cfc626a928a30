"""Child processes that do not outlive a failed test."""

from __future__ import annotations

import subprocess


class Child(subprocess.Popen):
    """A Popen that is killed if its block fails. Popen itself would wait for it, and hide the failure behind a hang."""

    def __exit__(self, kind, error, trace):
        if error is not None:
            self.kill()
        return super().__exit__(kind, error, trace)
