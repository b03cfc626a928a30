"""The decision of how a node starts, for every combination of its inputs."""

import itertools
from collections import Counter

import pytest

from cluster.config.node import resolve
from cluster.datadir.decision import Action, Discard, decide
from cluster.datadir.member_file import Identity
from cluster.datadir.observation import Etcd, Observation, Stage, Wal
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime.exits import Exit

BOTH = (False, True)
DATA = "/nowhere/data"


def settings(members=3, name="m0", token="first"):
    listed = ",".join(f"m{n}=http://127.0.0.1:{n + 1}" for n in range(members))
    url = f"http://127.0.0.1:{int(name[1]) + 1}"
    own = {"name": name, "listen-peer-urls": url, "initial-advertise-peer-urls": url, "data-dir": DATA}
    return resolve({**own, "initial-cluster": listed, **({"initial-cluster-token": token} if token else {})})


RECORDED = Identity.of(settings())
CLUSTERS = {
    "the same": settings(),
    "another list": settings(members=2),
    "no token": settings(token=""),
    "another token": settings(token="second"),
    "another member": settings(name="m1"),
    "no list": settings(members=1)._replace(initial_cluster_text=""),
    "an invalid list": settings()._replace(initial_cluster_error="the list is invalid"),
}


def all_settings():
    for (cluster, config), state, backup, auto_join, force in itertools.product(
        CLUSTERS.items(), ("new", "existing"), ("", "backup.db"), BOTH, BOTH
    ):
        flags = {"initial_backup": backup, "auto_join": auto_join, "force_new_cluster": force}
        yield cluster, config._replace(initial_cluster_state=state, **flags)
    yield "none", None


def all_observations(stage):
    identities = [RECORDED, RECORDED._replace(joined=True), RECORDED._replace(members=None, token=None)]
    contents = [((), ())]
    if stage is Stage.NONE:
        identities = [None]
        contents = list(itertools.product([(), ("notes.txt",), ("store",)], [(), ("notes.txt",)]))
    for wal_dir, identity, marks, wal, etcd, (content, wal_content) in itertools.product(
        (f"{DATA}/wal", "/nowhere/wal"), identities, itertools.product(BOTH, repeat=4), Wal, Etcd, contents
    ):
        seen = Observation(DATA, wal_dir, stage, identity, *marks, wal, etcd, content=content, wal_content=wal_content)
        yield seen
        if identity is not None and seen.is_provisional:
            yield seen._replace(was_contacted=True)
            if wal is Wal.RESTORED:
                yield seen._replace(has_other_backup=True)


def without_member(seen, cluster, config):
    """The rows of the table in docs/internals/startup.md, of which the first that fits counts."""
    joins = config is not None and config.initial_cluster_state == "existing"
    restores = config is not None and bool(config.initial_backup) and not joins
    has_segments = seen.wal not in (Wal.VACANT, Wal.NO_SEGMENTS)
    if seen.stage is Stage.RESTORING:
        rows = [(seen.etcd is Etcd.DATABASE, Action.IMPORT), (seen.has_mark and restores, Action.RESTORE)]
        return next((action for fits, action in rows if fits), Action.REFUSE)
    rows = [
        (cluster == "an invalid list" and seen.etcd is not Etcd.DATABASE, Action.REFUSE),
        (has_segments or "store" in seen.content, Action.REFUSE),
        (seen.etcd in (Etcd.WAL, Etcd.FILES), Action.IMPORT),
        (seen.content or seen.wal_content, Action.REFUSE),
        (seen.etcd is Etcd.DATABASE, Action.IMPORT),
        (joins, Action.JOIN),
        (restores, Action.RESTORE),
    ]
    return next((action for fits, action in rows if fits), Action.FOUND)


def continues(seen, cluster, config):
    has_segments = seen.wal not in (Wal.VACANT, Wal.NO_SEGMENTS)
    is_oldest_release = seen.identity.members is None
    if seen.wal is Wal.FOREIGN or (seen.wal is Wal.VACANT and seen.is_admitted and seen.wal_dir == "/nowhere/wal"):
        return False
    if is_oldest_release and seen.stage is Stage.COMPLETE and seen.has_store and not has_segments:
        return False
    if config is None:
        return True
    if is_oldest_release and cluster in ("another list", "no list", "no token", "another token"):
        return False
    is_other_cluster = cluster == "another token" and not seen.identity.joined
    return config.force_new_cluster or not (is_other_cluster or cluster == "another member")


def discarded(seen, cluster, config):
    has_participated = seen.is_admitted or seen.wal in (Wal.USED, Wal.FOREIGN) or not (seen.has_mark or seen.is_refused)
    if has_participated or seen.stage is not Stage.COMPLETE or seen.identity.members is None:
        return Discard.NOTHING
    if cluster in ("none", "an invalid list"):
        return Discard.NOTHING
    is_restored = seen.wal is Wal.RESTORED
    joins = config.initial_cluster_state == "existing"
    knows_its_cluster = seen.is_refused or seen.was_contacted
    stays = Discard.IF_ADDED_AGAIN if joins else Discard.NOTHING
    rows = [
        (cluster == "another token" and not joins and knows_its_cluster, Discard.EVERYTHING),
        (is_restored and (joins or not config.initial_backup), stays),
        (cluster == "another token" and not joins, Discard.EVERYTHING),
        (cluster in ("no token", "another member") and not joins and seen.is_refused, Discard.EVERYTHING),
        (seen.identity.joined or cluster == "no list", stays),
        (cluster != "the same" or seen.has_other_backup, Discard.EVERYTHING),
        (knows_its_cluster or is_restored, stays),
        (joins or config.initial_backup, Discard.EVERYTHING),
    ]
    return next((discard for fits, discard in rows if fits), stays)


def expected(seen, cluster, config):
    if seen.stage in (Stage.NONE, Stage.RESTORING):
        return without_member(seen, cluster, config), Discard.NOTHING
    discard = discarded(seen, cluster, config)
    if discard is Discard.EVERYTHING:
        return without_member(Observation(DATA, seen.wal_dir, etcd=seen.etcd), cluster, config), discard
    if discard is not Discard.NOTHING:
        return Action.JOIN, discard
    return Action.CONTINUE if continues(seen, cluster, config) else Action.REFUSE, discard


@pytest.mark.integration
@pytest.mark.parametrize("stage", Stage, ids=lambda stage: stage.name.lower())
def test_every_combination(stage):
    actions = Counter()
    for seen, (cluster, config) in itertools.product(all_observations(stage), list(all_settings())):
        decision = decide(seen, config)
        assert (decision.action, decision.discard) == expected(seen, cluster, config), (seen, cluster, config)
        assert decision.reason
        actions[decision.action] += 1
        if decision.action is Action.CONTINUE and config is not None:
            assert decision.owner.member_id == RECORDED.member_id
        if decision.action is Action.FOUND:
            assert config is None or not (config.initial_backup or config.initial_cluster_state == "existing")
        knows_its_cluster = stage is Stage.COMPLETE and (seen.is_refused or seen.identity.joined or seen.was_contacted)
        if knows_its_cluster and cluster in ("the same", "no list") and not seen.has_other_backup:
            assert decision.action in (Action.JOIN, Action.CONTINUE, Action.REFUSE)
    assert len(actions) == {Stage.NONE: 5, Stage.RESTORING: 3, Stage.MIGRATING: 2, Stage.COMPLETE: 6}[stage]


def test_what_cannot_be_read_is_refused_with_any_settings():
    seen = Observation(DATA, f"{DATA}/wal", failure=UnusableDataDir(Exit.UNAVAILABLE, "the cause"))
    for _, config in all_settings():
        assert decide(seen, config)[:3] == (Action.REFUSE, "the cause", Exit.UNAVAILABLE)
