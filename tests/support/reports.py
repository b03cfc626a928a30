"""Stands in for the reports that raft and apply share with the other processes."""

from cluster.ipc.message_types import NO_TROUBLE, Status


class Reports:
    """A healthy follower, until a test changes `raft`, which has fields of Status, or `apply_trouble`."""

    def __init__(self):
        self.raft, self.apply_trouble, self.is_raft_silent = {}, NO_TROUBLE, False
        self._status = Status(0, 0, 0, 0)

    def __call__(self):
        if not self.is_raft_silent:
            self._status = Status(1, 1, 2, 0, out_of_touch=0, leaderless=0)._replace(**self.raft)
        return self._status, self.apply_trouble
