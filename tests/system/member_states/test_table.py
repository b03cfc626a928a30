"""While a follower is in trouble, no client of etcd fares worse on kvorum than on etcd 3.7, and no library loses
a quiet watch. `rows_that_reach_an_open_port` has the exceptions.

The table of each state is written to build/member-states/.
"""

import functools

import pytest

from tests import skips
from tests.system.harness import catch_up
from tests.system.harness.cluster import ROOT
from tests.system.harness.disk import Disks
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.system.member_states import grades, libraries, routes, states, table
from tests.system.member_states.etcd_states import COUNTERPARTS, OPEN_PORT_STATES, EtcdCluster
from tests.system.member_states.trial import Trial

TABLES = ROOT / "build" / "member-states"
DEFAULT_TIMING = {"election-timeout": "1000"}


class KvorumCluster(PartitionedCluster, Disks):
    pass


def measure(kind, directory, state):
    def make_cluster(settings):
        try:
            return kind(directory, Network(3), settings=DEFAULT_TIMING | settings)
        except NoNamespaces as reason:
            skips.lacking(f"network namespaces ({reason})")

    commands = libraries.commands()
    with states.prepared(make_cluster, state, "follower") as cluster:
        found = Trial(cluster, commands).run(state)
        if kind is KvorumCluster:
            catch_up.expect_same_contents(cluster)
    return found


def rows_that_reach_an_open_port(stopped):
    """The measure for clients that cannot avoid an open port, from the table of a stopped etcd.

    JSON clients with a choice of members may fare like those that have only this member. Behind HAProxy they must keep
    their lease, because a retry reaches another member. A new grpcio client behind HAProxy may get member 0, depending
    on how long that was down, and then fails its calls until it has reconnected. So its calls may fail in the same
    way, but its watch and lease must work. No call may hang.
    """
    at_member = {row: stopped[row._replace(route=routes.ONLY)] for row in stopped}
    rows = {row: at_member[row] for row in stopped if row.library == "JSON"}
    for connects in (table.BEFORE, table.DURING):
        row = table.Row("JSON", routes.HAPROXY, connects)
        rows[row] = at_member[row] | {"lease": stopped[row]["lease"]}
    balanced = table.Row("grpcio", routes.HAPROXY, table.DURING)
    rows[balanced] = stopped[balanced] | {calls: at_member[balanced][calls] for calls in ("gets", "puts")}
    hanging = [row for row, cells in rows.items() if grades.HANG in (cells["gets"].word, cells["puts"].word)]
    assert not hanging, "the machine is so busy that etcd's grades are no measure"
    return rows


@pytest.fixture(scope="module")
def measure_etcd(tmp_path_factory):
    """Several states have the same counterpart."""
    return functools.cache(lambda state: measure(EtcdCluster, tmp_path_factory.mktemp("etcd"), state))


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.parametrize("state", COUNTERPARTS)
def test_no_cell_is_worse_than_etcds(measure_etcd, tmp_path, state):
    etcds, ours = measure_etcd(COUNTERPARTS[state]), measure(KvorumCluster, tmp_path, state)
    if state is not states.cut_off:
        hanging = [row for row in etcds if row.route == routes.ALL and etcds[row]["gets"].word == grades.HANG]
        assert not hanging, "the machine is so busy that etcd's grades are no measure"
    counterpart = COUNTERPARTS[state].__name__
    if state in OPEN_PORT_STATES:
        etcds = etcds | rows_that_reach_an_open_port(etcds)
        counterpart += ", and the only member for clients that cannot avoid an open port"
    worse = table.worse(ours, etcds, is_choice_random=state is states.cut_off)
    title = f"A follower is {state.__name__} (etcd: {counterpart})".replace("_", " ")
    TABLES.mkdir(parents=True, exist_ok=True)
    (TABLES / f"{state.__name__}.md").write_text(table.markdown(title, ours, etcds, worse))
    assert not worse, "\n".join(worse.values())
    quiet = {row: cells["quiet watch"] for row, cells in ours.items() if cells["afterwards"].word == grades.NORMAL}
    assert not {row: grade for row, grade in quiet.items() if grade.rank}, "no state costs a client its quiet watch"
