"""The indexes of watchers by state, compared with the state field."""

from __future__ import annotations

import random

from cluster.watch.clients import WatchClients
from cluster.watch.streams import StreamKey, Watcher, WatcherState
from kvorum import etcd_pb2 as pb

NOT_BEHIND = {WatcherState.NEW, WatcherState.SYNCED, WatcherState.CLOSED}


def test_indexes_match_states_and_closed_is_final() -> None:
    rng, clients, key = random.Random(0), WatchClients(lambda identity, frame: True), StreamKey(b"c", 1)
    clients.open(key)
    stream = clients.streams[key]
    targets = [state for state in WatcherState if state not in (WatcherState.NEW, WatcherState.CLOSED)]
    watchers: list[Watcher] = []
    for step in range(1, 1000):
        if step % 20 == 1:
            watchers.append(Watcher(stream, step, pb.WatchCreateRequest(key=b"k"), 1))
            clients.add(watchers[-1])
        action = rng.random()
        if action < 0.05:
            clients.remove(rng.choice(watchers))
        elif action < 0.1:
            clients.pause(stream, not stream.paused)
            assert not {WatcherState.STALLED, WatcherState.PAUSED} & {one.state for one in watchers}
        elif action < 0.15:
            clients.tick(step)
            assert WatcherState.STALLED not in {one.state for one in watchers}
        else:
            clients.set_state(rng.choice(watchers), rng.choice(targets))
        assert set(clients.behind) == {one for one in watchers if one.state not in NOT_BEHIND}
        for index, state in (
            (clients.catching_up, WatcherState.CATCHING_UP),
            (clients.awaiting_history, WatcherState.AWAITING_HISTORY),
            (clients._stalled, WatcherState.STALLED),
        ):
            assert set(index) == {one for one in watchers if one.state is state}
        assert set(stream.watchers.values()) == {one for one in watchers if one.state is not WatcherState.CLOSED}
