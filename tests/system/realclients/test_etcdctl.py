"""etcdctl 3.5 and 3.4: the output on stdout and stderr and the exit code, command for command.

    steps      commands in order, each with its stdin, and whether it must be refused
    streams    run until they have printed the expected lines, then interrupted
    checks     etcdctl's own load tests, large and fast, which must pass

Most commands go only to the first member, because a member has applied everything that it has answered.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests import skips
from tests.conftest import environment
from tests.support.etcds import binary
from tests.system.realclients.etcdctl import DEBIAN, Ctl, Step, no
from tests.system.realclients.pairs import Pair, pair

TXN = """mod("a") > "0"
value("a") = "two"
create("nothing") = "0"

put a "three words here"
get a
del d --prev-kv
put e with-lease

get a

"""
TXN_ELSE = """version("a") > "99"

put never 1

get --prefix a
del --prefix f

"""
KEYS = [
    Step("put a one"),
    Step("put a two --prev-kv"),
    Step("put a two --prev-kv -w json"),
    Step("put a two -w fields"),
    *(Step(f"put {key} {key}{key}") for key in ("a1", "a2", "b", "c", "d", "f1", "f2")),
    Step("put a --ignore-value"),
    no("put nothing --ignore-value"),
    Step("put fromstdin", "text of stdin"),
    Step("put -- -minus- dash"),
    no("put '' empty"),
    Step("get a"),
    Step("get a -w json"),
    Step("get a -w fields"),
    Step("get a --hex"),
    Step("get a --print-value-only"),
    Step("get a c"),
    Step("get --prefix a"),
    Step("get --from-key b --keys-only"),
    Step("get '' --prefix --count-only -w fields"),
    Step("get '' --from-key --limit 3 -w json"),
    Step("get --prefix '' --order=DESCEND --sort-by=KEY"),
    Step("get --prefix '' --order=ASCEND --sort-by=MODIFY --keys-only"),
    Step("get --prefix '' --order=DESCEND --sort-by=CREATE --keys-only --limit 2"),
    Step("get --prefix '' --order=ASCEND --sort-by=VALUE"),
    Step("get a --rev 3"),
    Step("get a --rev 3 -w json"),
    Step("get --prefix a --consistency=s -w json"),
    Step("get nothing"),
    Step("get nothing -w json"),
    no("get a --rev 999"),
    no("get a b --prefix"),
    Step("txn", TXN),
    Step("txn -w json", TXN_ELSE),
    no("txn", "\nput k 1\nput k 2\n\n\n"),
    no("txn", "nonsense\n\n\n\n"),
    Step("del c --prev-kv"),
    Step("del nothing -w json"),
    Step("del --prefix a1 --prev-kv -w json"),
    Step("del b d"),
    Step("del --from-key zzz"),
]
LEASES = [
    Step("lease list"),
    Step("lease grant 600"),
    Step("lease list"),
    Step("lease list -w json"),
    Step("lease grant 700"),
    Step("lease grant 800 -w json"),
    Step("lease grant 0"),
    Step("lease grant -- -5"),
    no("lease grant 9000000001"),
    Step("put leased/1 x --lease={lease0}"),
    Step("put leased/2 y --lease={lease0} -w json"),
    Step("get leased/1 -w json"),
    no("put leased/3 z --lease=1234"),
    Step("put leased/1 xx --ignore-lease"),
    Step("lease timetolive {lease0}"),
    Step("lease timetolive {lease0} --keys"),
    Step("lease timetolive 1234"),
    Step("lease timetolive 1234 -w json"),
    Step("lease keep-alive --once {lease0}"),
    no("lease keep-alive --once 1234"),
    Step("lease keep-alive 1234"),
    Step("lease revoke {lease0}"),
    no("lease revoke {lease0}"),
    Step("get --prefix leased -w json"),
    Step("lease revoke {lease1} -w json"),
]
CLUSTER = [
    Step("alarm list"),
    Step("alarm disarm"),
    Step("defrag"),
    Step("auth status"),
    Step("auth disable"),
    Step("user list"),
    Step("role list"),
    no("auth enable"),
    no("user get nobody"),
    no("user delete nobody"),
    no("user passwd nobody --interactive=false", "secret"),
    no("user grant-role nobody none"),
    no("user revoke-role nobody none"),
    no("role get nobody"),
    no("role delete nobody"),
    no("role grant-permission nobody read k"),
    no("role grant-permission nobody readwrite k --prefix"),
    no("role revoke-permission nobody k"),
    Step("role add reader"),
    no("role add reader"),
    Step("role grant-permission reader read k"),
    Step("role grant-permission reader readwrite k l"),
    Step("role grant-permission reader write p --prefix"),
    Step("role grant-permission reader read z --from-key"),
    Step("role grant-permission reader write k"),
    Step("role get reader"),
    no("role revoke-permission reader x"),
    Step("role revoke-permission reader k l"),
    Step("role get reader"),
    Step("user add ada:secret"),
    no("user add ada:secret"),
    Step("user add bob --no-password"),
    Step("user passwd ada --interactive=false", "other"),
    no("user grant-role ada none"),
    Step("user grant-role ada reader"),
    Step("user grant-role ada reader"),
    Step("user grant-role ada root"),
    Step("user get ada"),
    no("user get ada --detail"),  # etcdctl asks for the role root, which nobody has added
    Step("user list"),
    Step("role list"),
    Step("auth status"),
    Step("user revoke-role ada root"),
    no("user revoke-role ada root"),
    Step("role delete reader"),
    Step("user get ada"),
    Step("user delete ada"),
    Step("user delete bob"),
    no("auth enable"),
    Step("user list"),
    Step("get a --user root:pw"),
    Step("put authenticated by-nobody --user root:pw"),
    Step("version"),
]
ADA, ROOT = "--user ada:secret", "--user root:pw"
AUTH = [
    Step("user add root:pw"),
    Step("user add ada:secret"),
    Step("user add bob --no-password"),
    Step("role add ada"),
    Step("role grant-permission ada readwrite a c"),
    Step("role grant-permission ada read r"),
    Step("role grant-permission ada write w"),
    Step("user grant-role ada ada"),
    Step("put x 1"),
    Step("put r 1"),
    Step("auth enable"),
    no("get a"),
    no("put a 1"),
    no("user list"),
    no("auth disable"),
    no("get a --user ada:wrong"),
    no("get a --user eve:secret"),
    Step(f"put a 1 {ADA}"),
    Step(f"get a {ADA}"),
    Step(f"get r {ADA}"),
    no(f"put r 1 {ADA}"),
    Step(f"put w 1 {ADA}"),
    no(f"put w 1 --prev-kv {ADA}"),
    no(f"get w {ADA}"),
    no(f"get x {ADA}"),
    no(f"get a --from-key {ADA}"),
    Step(f"get a b {ADA}"),
    Step(f"del a c --prev-kv {ADA}"),
    no(f"del a d {ADA}"),
    no(f"txn {ADA}", 'value("x") = "1"\n\nput a 2\n\n\n'),
    no(f"txn {ADA}", 'value("a") = "1"\n\nput a 2\n\nput x 2\n\n'),
    Step(f"txn {ADA}", 'version("a") = "0"\n\nput a 2\n\nget r\n\n'),
    no(f"user list {ADA}"),
    Step(f"user get ada {ADA}"),
    no(f"user get root {ADA}"),
    Step(f"role get ada {ADA}"),
    no(f"role add more {ADA}"),
    no(f"user delete root {ROOT}"),
    no(f"user revoke-role root root {ROOT}"),
    Step(f"get x {ROOT}"),
    Step(f"get r {ROOT}"),
    Step(f"role revoke-permission ada r {ROOT}"),
    no(f"get r {ADA}"),
    Step(f"user passwd ada --interactive=false {ROOT}", "new"),
    no(f"get a {ADA}"),
    Step("get a --user ada:new"),
    Step(f"auth status {ROOT}"),
    Step(f"auth disable {ROOT}"),
    Step("get x"),
    Step("user delete root"),
    Step("user delete ada"),
    Step("user delete bob"),
    Step("role delete ada"),
    Step("role delete root"),
]
COMPACTION = [
    Step("compaction 5"),
    no("compaction 5"),
    no("compaction 5555"),
    Step("compaction 7 --physical"),
    no("get a --rev 6"),
    Step("get a --rev 7"),
]


@pytest.fixture(scope="module", params=["3.5", pytest.param("3.4", marks=pytest.mark.soak)])
def begun(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Pair]]:
    """An etcdctl of this version, with new clusters."""
    program = binary("etcdctl") if request.param == "3.5" else str(DEBIAN)
    if not Path(program).exists():
        skips.lacking("etcdctl 3.4: apt-get install etcd-client")
    version = subprocess.check_output([program, "version"], text=True, env=environment(ETCDCTL_API="3"))
    if f"API version: {request.param}" not in version:
        skips.lacking(f"etcdctl {request.param}: {program} is another version: {version}")
    with pair(tmp_path_factory.mktemp("both")) as running:
        yield program, running


@pytest.fixture
def ctls(begun: tuple[str, Pair]) -> tuple[Ctl, Ctl]:
    program, both = begun
    return Ctl(program, both.kvorum), Ctl(program, both.etcd)


NEW_IN_3_5 = ("--count-only", "auth status")


def play(ctls: tuple[Ctl, Ctl], steps: list[Step]) -> None:
    """Run the same commands on both and compare the results."""
    if ctls[0].program == str(DEBIAN):
        steps = [step for step in steps if not any(new in step.command for new in NEW_IN_3_5)]
    with ThreadPoolExecutor(2) as pool:
        for step in steps:
            mine, real = pool.map(lambda ctl: ctl.do(step.command, step.stdin), ctls)  # noqa: B023
            assert mine == real
            assert bool(real.code) == step.refused, real


@pytest.mark.soak(except_for=["3.5-keys", "3.5-leases", "3.5-compaction"])  # they share a cluster
@pytest.mark.parametrize(
    "steps", [KEYS, LEASES, CLUSTER, AUTH, COMPACTION], ids=["keys", "leases", "cluster", "auth", "compaction"]
)
def test_commands(ctls: tuple[Ctl, Ctl], steps: list[Step]) -> None:
    play(ctls, steps)


@pytest.mark.soak(except_for=["3.5-simple"])
@pytest.mark.parametrize("form", ["simple", "fields"])
def test_members(ctls: tuple[Ctl, Ctl], form: str) -> None:
    """All members, in the order of their ids."""
    for ctl in ctls:
        for endpoint in ctl.endpoints:  # so that each member has applied everything
            assert not ctl.do(f"get a --endpoints={endpoint}").code
    commands = "member list", "endpoint status", "endpoint status --cluster", "endpoint health", "defrag --cluster"
    for command in commands:
        mine, real = (
            ctl.do(f"{command} -w {form}", everywhere=command != "member list", ordered=False) for ctl in ctls
        )
        leaders = [[line.count("true") for line in received.lines] for received in (mine, real)]
        if command.startswith("endpoint status") and form == "simple":
            assert sum(map(sum, leaders)) == 2, (mine, real)
            mine, real = (
                received._replace(lines=sorted(line.replace("true", "false") for line in received.lines))
                for received in (mine, real)
            )
        if "Leader" in str(real):
            mine, real = (
                received._replace(lines=[line for line in received.lines if not line.startswith('"Leader"')])
                for received in (mine, real)
            )
        assert mine == real
        assert not real.code


def test_members_hold_the_same(ctls: tuple[Ctl, Ctl]) -> None:
    """The hashes differ between the systems, but they must agree on the revisions."""
    received = []
    for ctl in ctls:
        assert not ctl.do("put hashed value").code  # JSON leaves out the hash of an empty store, which is 0
        for endpoint in ctl.endpoints:
            assert not ctl.do(f"get a --endpoints={endpoint}").code
        listed = [ctl.json(command) for command in ("endpoint hashkv", "endpoint hashkv --cluster")]
        assert [len(members) for members in listed] == [3, 3]
        assert len({member["HashKV"]["hash"] for members in listed for member in members}) == 1
        received.append(
            [(member["HashKV"]["header"]["revision"], member["HashKV"]["compact_revision"]) for member in listed[0]]
        )
    mine, real = received
    assert mine == real


WATCHED = ["put w/1 one", "put w/1 two", "put w/2 three", "del w/1", "put w/3 four"]


def test_watches(ctls: tuple[Ctl, Ctl]) -> None:
    at = {}
    for ctl in ctls:
        at[ctl] = json.loads(
            "".join(ctl.do("get nothing -w json").lines).replace("TERM", "0").replace("<", '"').replace(">", '"')
        )["header"]["revision"]
        for command in WATCHED:
            assert not ctl.do(command).code
    start, same = at[ctls[0]], at[ctls[1]]
    assert start == same
    start += 1
    live = ("put w/4 live", "del --prefix w/", "put other 1", "put w/9 'the end'")
    script = "sh -c 'echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY'"
    for command, stdin, last, meanwhile in [
        (f"watch w/1 --rev {start}", "", "DELETE", ()),
        (f"watch --prefix w/ --rev {start} --prev-kv", "", "four", ()),
        (f"watch w/1 w/3 --rev {start + 2} -w fields", "", '"Type" : DELETE', ()),
        (f"watch w/ --prefix --rev {start + 3} -w json", "", f'"revision":{start + 4}', ()),
        (f"watch --prefix w/ --rev {start + 3} --prev-kv", "", "the end", live),
        (f"watch w/1 --rev {start} -- {script}", "", ' "DELETE" ', ()),
        ("watch -i", f"watch w/2 --rev {start + 1}\n", "three", ()),
        ("watch -i", "watch nothing-there\nprogress\n", "progress notify", ()),
    ]:
        with ThreadPoolExecutor(2) as pool:
            mine, real = pool.map(lambda ctl: ctl.stream(command, last, stdin, meanwhile), ctls)  # noqa: B023
        assert mine == real


def test_a_watch_of_what_is_compacted(ctls: tuple[Ctl, Ctl]) -> None:
    received = []
    for ctl in ctls:
        for value in ("one", "two", "three"):
            ctl.do(f"put old {value}")
        revision = ctl.do("get old -w fields").lines[2].rpartition(" ")[2]
        ctl.do(f"compaction {revision}")
        received.append((revision, ctl.do("watch old --rev 2")))
    mine, real = received
    assert mine == real
    assert real[1].code


def test_a_lease_is_kept_alive(ctls: tuple[Ctl, Ctl]) -> None:
    received = []
    for ctl in ctls:
        ctl.vocabulary["kept"] = f"{ctl.json('lease grant 900')['ID']:x}"
        received.append(ctl.stream("lease keep-alive {kept}", "keepalived"))
        assert not ctl.do("lease revoke {kept}").code
    mine, real = received
    assert mine == real


def test_locks_and_elections(ctls: tuple[Ctl, Ctl]) -> None:
    """Recipes of the client: leases, transactions, watches."""
    for command in ("lock name -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'", "lock name false"):
        with ThreadPoolExecutor(2) as pool:
            mine, real = pool.map(lambda ctl: ctl.do(command), ctls)  # noqa: B023
        assert mine == real
    with ThreadPoolExecutor(2) as pool:
        mine, real = pool.map(lambda ctl: ctl.stream("elect office me", "me"), ctls)
        assert mine == real
        mine, real = pool.map(lambda ctl: ctl.do("get --prefix ''  -w json"), ctls)
        assert mine == real


def test_snapshots(ctls: tuple[Ctl, Ctl], tmp_path: Path) -> None:
    """The output is the same. Both versions' `snapshot status` accept the file and find the revision in it."""
    target, aside = tmp_path / "snapshot.db", re.compile(r'"(took|ts)":("[^"]*"|[0-9.e-]+)')
    received, found = [], []
    for ctl in ctls:
        ctl.do("put in-a-snapshot v")
        revision = json.loads(ctl._run(["get", "in-a-snapshot", "-w", "json"], "").stdout)["header"]["revision"]
        ran = ctl.do(f"snapshot save {target}")
        assert ran.code == 0, ran
        received.append([aside.sub("", line) for line in ran.lines])
        status = json.loads(ctl._run(["snapshot", "status", str(target), "-w", "json"], "").stdout)
        found.append((set(status), status["revision"] - revision, status["totalSize"] % 4096))
        target.unlink()
    assert received[0] == received[1]
    assert found[0] == found[1]
    assert found[0][1:] == (0, 0)
    assert not (tmp_path / "snapshot.db.part").exists()
    for ctl in ctls:
        assert ctl.do(f"snapshot save {target}", everywhere=True).code  # of one member only


def test_moving_the_leader(ctls: tuple[Ctl, Ctl]) -> None:
    for ctl in ctls:
        assert not ctl.do("move-leader {node1-id}", everywhere=True).code
    for to in ("{node2-id}", "{node3-id}", "1234"):
        mine, real = (ctl.do(f"move-leader {to}", everywhere=True) for ctl in ctls)
        assert mine == real
        assert bool(real.code) == (to == "1234")


def mirrored(of: Ctl, to: Ctl) -> list[str]:
    """The keys that etcdctl has copied from one cluster to another while it ran."""
    for command in ("put m/1 one", "put m/2 two", "put m/2 again", "put n not"):
        assert not of.do(command).code
    command = f"make-mirror --prefix m/ --dest-prefix copy/ {to.endpoints[0]}"
    with of.running(command):
        to.await_key("copy/2")
        for command in ("put m/3 three", "del m/1", "put m/4 four"):
            assert not of.do(command).code
        to.await_key("copy/4")
    copied = to.do("get --prefix copy/").lines
    assert not to.do("del --prefix copy/").code
    return copied


@pytest.mark.soak
def test_mirrors(ctls: tuple[Ctl, Ctl]) -> None:
    """Within each cluster, and from one to the other."""
    mine, real = ctls
    expected = mirrored(real, real)
    assert "four" in expected
    assert "one" not in expected
    assert mirrored(mine, mine) == expected
    assert mirrored(real, mine) == expected
    assert mirrored(mine, real) == expected


@pytest.mark.soak
@pytest.mark.alone
def test_much_data(begun: tuple[str, Pair]) -> None:
    """10,000 keys of a kilobyte, by fifty clients; it asks /metrics for the memory."""
    checked(begun, "datascale", "PASS: Approximate system memory used")


@pytest.mark.soak
@pytest.mark.alone
def test_a_minute_of_load(begun: tuple[str, Pair]) -> None:
    checked(begun, "perf", "PASS: Throughput is")


def checked(begun: tuple[str, Pair], kind: str, content: str) -> None:
    """Both pass, and no key is left."""
    program, both = begun
    for endpoints in (both.etcd, both.kvorum):
        ctl = Ctl(program, endpoints)
        code, received = ctl.check(kind)
        if code and endpoints == both.etcd:
            skips.lacking(f"the speed for etcd itself to pass: {received}")
        assert code == 0, received
        assert content in received, received
        assert ctl.do("get --prefix /etcdctl-check --keys-only").lines == []
