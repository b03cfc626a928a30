"""What a watcher is told before its stream ends. test_crowd_at_random.py checks the same rules in random states."""

from __future__ import annotations

import pytest

from cluster.serving import outbox
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.log.entry import Entry, EntryKind
from storage.proposal_format import pack_proposal
from tests.watch.crowd import Crowd


def compact(world: Crowd, revision: int) -> None:
    world.compact(revision)
    world.tick()
    world.run()


@pytest.mark.parametrize(
    ("history", "start", "last_harmless"),
    [
        ([], 0, 3),  # etcd's Go client resumes at the revision of `created`
        ([], 2, 2),
        ([], 5, 5),
        (["event"], 0, 5),
        (["event", "other", "progress"], 0, 5),  # jetcd resumes at the revision of a notification
    ],
)
@pytest.mark.parametrize("beyond", [0, 1])
def test_an_empty_response_is_sent_only_if_the_resumption_is_compacted(history, start, last_harmless, beyond):
    world = Crowd()
    world.put_all([b"other"] * 2)
    place = world.open(1)
    watch = world.create(place, key=b"quiet", start_revision=start)
    world.run()
    for step in history:
        if step == "progress":
            world.request(place, progress_request=pb.WatchProgressRequest())
        else:
            world.put_all([b"quiet" if step == "event" else b"other"])
        world.run()
    world.put_all([b"other"] * 9)
    compact(world, last_harmless + beyond)
    assert watch.bookmark == beyond * world.keyspace.revision
    world.dismiss(place)
    world.run()
    assert (world.seen["rescued"], world.closed) == (beyond, {place: errors.Stopped.code})
    assert watch.resumes_at == (world.keyspace.revision if beyond else last_harmless)


@pytest.mark.parametrize(
    ("revision", "is_applied", "is_rescued"),
    [(3, False, True), (1, False, False), (99, False, False), (3, True, False)],
)
def test_a_compaction_that_waits_for_the_disk_counts_until_its_entry_is_applied(revision, is_applied, is_rescued):
    world = Crowd()
    place = world.open(1)
    world.create(place, key=b"quiet")
    world.run()
    world.put_all([b"other"] * 3)
    requests = [b"\xff", pb.CompactionRequest(revision=revision).SerializeToString()]
    batch = b"".join(wire.encode(Method.COMPACT, Kind.CALL, 0, 1, request) for request in requests)
    index = world.keyspace.applied[0] + 1
    world.feed.on_upcoming([Entry(index=index, term=1, kind=EntryKind.NORMAL, data=pack_proposal(1, 1, 9, batch))])
    world.compacted_elsewhere = revision
    if is_applied:  # without effect, as if its user had lacked the permission
        world.put_all([b"other"])
    world.tick()
    world.run()
    world.dismiss(place)
    world.run()
    assert (world.seen["rescued"], list(world.closed)) == (is_rescued, [place])


def test_a_watcher_that_has_asked_for_progress_always_gets_it():
    world = Crowd(progress_ticks=1000)
    place = world.open(1)
    watch = world.create(place, key=b"quiet", progress_notify=True)
    world.run()
    world.put_all([b"other"] * 3)
    world.dismiss(place)
    world.run()
    assert watch.resumes_at == 4


def test_a_paused_stream_rescues_each_watcher_as_far_as_it_was_served():
    world = Crowd()
    place = world.open(1)
    quiet, late, busy = (world.create(place, key=key) for key in (b"quiet", b"late", b"busy"))
    world.run()
    world.tell(place, Kind.STREAM_PAUSE)
    world.run()
    for key in (b"busy", b"other", b"other", b"late", b"other"):
        world.put_all([key])
        world.run()
    compact(world, 4)
    world.dismiss(place)
    for _ in range(5):
        world.tick()
        world.run()
    assert [watch.next for watch in (quiet, late, busy)] == [7, 5, 2]
    assert place in world.closed


@pytest.mark.parametrize("cause", ["stop", "malformed request", "duplicate stream"])
@pytest.mark.parametrize("native", [False, True])
def test_the_process_notifies_whenever_it_ends_a_stream(cause, native):
    world = Crowd()
    place = world.open(1, native=native)
    watch = world.create(place, key=b"quiet")
    world.run()
    world.put_all([b"other"] * 3)
    compact(world, 4)
    if cause == "stop":
        assert world.watchd.stop()
    elif cause == "malformed request":
        world.tell(place, Kind.STREAM_MESSAGE, b"\xff")
    else:
        world.tell(place, Kind.STREAM_OPEN)
    world.run()
    assert (watch.resumes_at, list(world.closed), world.watchd.stop()) == (4, [place], False)


def test_after_each_frame_a_watch_has_its_bookmark_or_its_final_notification(monkeypatch):
    """The gateway can abort the stream between any two frames."""
    monkeypatch.setattr(outbox, "FRAME_BYTES", 1)
    world = Crowd()
    place = world.open(1)
    watch = world.create(place, key=b"quiet")
    world.run()
    world.put_all([b"other"] * 3)
    compact(world, 4)
    world.room[place[0]] = 1
    world.dismiss(place)
    world.run()
    assert (world.room[place[0]], watch.bookmark, watch.resumes_at) == (0, 0, 4)


def test_withdrawn_bookmarks_do_not_keep_watchers_from_sharing_an_event():
    world = Crowd()
    world.step_seconds = 0.0
    watches = [world.create(world.open(client), key=b"quiet") for client in range(1, 21)]
    world.run()
    world.put_all([b"other"] * 3)
    compact(world, 4)
    assert {watch.bookmark for watch in watches} == {4}
    world.put_all([b"quiet"])
    world.run()
    assert ({(watch.bookmark, watch.next) for watch in watches}, world.seen["shared records"]) == ({(0, 6)}, 1)
