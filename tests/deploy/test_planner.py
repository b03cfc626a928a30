"""What the planner does and refuses, on the model of tests/deploy/world.py."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from cluster.certificates import issuing
from cluster.deploy import settings
from cluster.deploy.curve_keys import public_file
from cluster.deploy.facts import CONFIG, Data, Unit
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA, Host, Supplied
from cluster.deploy.steps import File, Remove
from cluster.deploy.trust import anchor, parsed
from tests.deploy.world import DAY, World, refused, restarts

pytestmark = pytest.mark.xdist_group("planner")


@pytest.mark.parametrize(
    ("system", "text"),
    [
        ({"lacks": ("systemd",)}, "h2 lacks systemd"),
        ({"architecture": "arm64"}, "h2 is arm64"),
        ({"glibc": "2.17"}, "h2 has glibc 2.17, but the package needs 2.28"),
        ({"programs": ()}, "h2 lacks dpkg, which this Debian package needs"),
        ({"program_bytes": 1 << 20}, "h2 has 1 MiB free in /opt"),
        ({"busy_ports": (22, 2380)}, "h2: another program listens on port 2380;"),
        ({"free_bytes": 1 << 29}, "h2 has 0.5 GiB free"),
        ({"fsync_seconds": 0.7}, "h2: an fsync takes up to 700 ms"),
        ({"clock": (4.0, 4.5)}, "^the clock of h2 is 4 s or more from that of h1, h3: run NTP$"),
        ({"addresses": ("10.0.0.1",)}, "h1 and h2 have the same peer URL"),
    ],
)
def test_an_unsuitable_host_is_refused(system, text):
    world = World()
    world.want(package=replace(world.package, glibc="2.28", programs=("dpkg",)))
    world.change("h2", system=replace(world.facts["h2"].system, **system))
    refused(world, text)


def test_a_monitoring_host_needs_prometheus_or_apt():
    world = World()
    world.want(monitoring=("h9",))
    world.change("h9", system=replace(world.facts["h9"].system, programs=()))
    refused(world, "h9 has no apt-get, so install Prometheus")


def test_no_cluster_is_founded_beside_an_unknown_one():
    world = World()
    world.dead.add("h3")
    refused(world, "not founded while a host is unreachable")
    world.dead.clear()
    world.change("h3", data=Data("/var/lib/kvorum/data"))
    refused(world, "has data, but not a member's")


def test_no_cluster_is_founded_after_the_loss_of_all_data(world):
    for alias in world.aliases:
        world.change(alias, data=None)
    refused(world, "no host has its data")


def test_the_secrets_must_be_the_clusters(world):
    own, other = world.secrets, World()
    other.run()
    world.secrets = other.secrets | {"cluster.json": other.secrets["cluster.json"].replace('"new"', '"other"')}
    refused(world, "belongs to another cluster")
    world.secrets = own | {name: other.secrets[name] for name in ("peer-ca.pem", "peer-ca.key")}
    refused(world, "the members do not trust /hosts.secrets/peer-ca.pem")
    world.secrets = own | {"cluster.key_secret": other.secrets["cluster.key_secret"]}
    refused(world, "another CURVE key")
    world.secrets = own | {"peer-ca.key": other.secrets["peer-ca.key"]}
    refused(world, "does not belong to the CA's certificate")
    world.secrets = {}
    refused(world, "is missing")


def test_lost_secrets_are_replaced_only_on_request(world):
    world.copies, world.secrets, bundle = world.credentials(), {}, world.file("h1", "peer-ca.pem")
    old_key = public_file(world.copies["client.key_secret"])
    world.run(take_over=True)
    assert (world.secrets["peer-ca.pem"], "peer-ca.key" in world.secrets) == (bundle, False)
    assert old_key in world.facts["h1"].files.values()
    world.now += 300 * DAY
    world.run()
    assert any("expires in 65 days, but the CA's key is missing" in note for note in world.notes)
    world.run(rotate=("ca",))
    world.copies = {}
    world.run(retire=True)
    world.check_converged()


def test_members_restart_one_at_a_time_and_the_leader_last(world):
    world.view = replace(world.view, leader=world.facts["h2"].data.member)
    world.set_hosts(settings={"auto-reclaim": False})
    world.run()
    assert restarts(world) == ["h1", "h3", "h2"]
    world.set_hosts(settings={})
    world.stop("h3")
    world.run()
    assert restarts(world)[0] == "h3"
    assert settings.parse(world.facts["h3"].files[CONFIG])["auto-reclaim"] is True


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"settings": {"election-timeout": 200}}, "election-timeout"),
        ({"settings": {"quota-backend-bytes": "8G"}}, "quota-backend-bytes"),
        ({"settings": {"data-dir": "/srv/kvorum"}}, "data-dir and wal-dir cannot change"),
        ({"settings": {"listen-peer-urls": "https://10.0.0.1:9"}}, "its address cannot change"),
        ({"settings": {"listen-client-urls": "http://0.0.0.0:2379"}}, "would turn TLS off"),
        ({"settings": {"listen-client-urls": "http://127.0.0.1:2379"}}, "would turn TLS off"),
        ({"settings": {"advertise-client-urls": ["https://h1:2379", "http://h1:2378"]}}, "would turn TLS off"),
        ({"address": "10.0.1.1"}, "its address cannot change"),
        ({"name": "other"}, "cannot rename"),
    ],
)
def test_a_wrong_change_is_refused(world, changes, text):
    world.want(hosts=(Host("h1", **changes), *world.inventory.hosts[1:]))
    refused(world, text)


def test_no_member_restarts_that_the_quorum_needs(world):
    world.dead.add("h1")
    assert world.run() == ("h1 is unreachable: no route",)
    world.set_hosts(settings={"max-txn-ops": 200})
    refused(world, "the quorum needs it while h1 is down")
    refused(world, "also take it out of the inventory", remove=("h1",))


def test_a_removal_needs_the_flag(world):
    world.run(remove=("h1",))
    assert world.said == []
    world.want(hosts=(Host("h4"), *world.inventory.hosts[1:]))
    refused(world, "REMOVE=h1")
    refused(world, "REMOVE=h1", remove=("h2",))
    world.run(remove=("h1",))
    changes = [line.split()[1] for line in world.said if line.split()[1] in ("add", "promote", "remove")]
    assert changes == ["add", "promote", "remove"]
    assert not world.file("h2", "clients/deploy-member-h1.key")
    assert "10.0.0.1" not in world.credentials()["env"]


@pytest.mark.parametrize(("removed", "guards"), [(("h1",), [False]), (("h3",), [True]), (("h1", "h3"), [False, False])])
def test_the_leaders_removal_is_guarded_if_the_others_need_links(world, removed, guards, monkeypatch):
    leader = next(id for id, alias in world.members().items() if alias == "h3")
    world.view = replace(world.view, leader=leader)
    world.want(hosts=tuple(host for host in world.inventory.hosts if host.alias not in removed))
    monkeypatch.setattr(world, "execute", execute := Mock(wraps=world.execute))
    world.run(remove=removed)
    executed = [call.args[0] for call in execute.call_args_list]
    assert [step.guarded for step in executed if isinstance(step, Remove)] == guards


def test_a_member_without_its_data_needs_the_flag(world):
    world.stop("h1")
    world.change("h1", data=None)
    refused(world, "missing or unusable")
    world.run(remove=("h1",))
    world.check_converged()


def test_expired_certificates_are_renewed_without_a_quorum(world):
    world.now += 400 * DAY
    for alias in world.aliases:
        world.stop(alias)
    world.run()
    world.check_converged()
    assert parsed(world.credentials()["client.pem"])[0].ends > world.now + 300 * DAY


def test_a_rotation_is_granted_once_and_waits_for_the_clients(world):
    world.copies = world.credentials()
    world.run(rotate=("ca", "curve"))
    assert (restarts(world), sum("both valid" in note for note in world.notes)) == ([], 2)
    world.run(rotate=("ca", "curve"))
    assert world.said == []
    old, world.copies = world.copies, {}
    world.run(retire=True)
    assert not anchor(old["client.pem"], world.file("h1", "clients-ca.pem"))
    assert old["cluster.key"] != world.file("h1", "cluster.key")
    world.check_converged()


def supplied(world, name):
    ca = issuing.make_ca(name, world.now)

    def own(host):
        pair = issuing.issue(ca, host.alias, [host.alias], now=world.now)
        return Supplied(ca.certificate.decode(), pair.certificate.decode(), pair.key.decode())

    return {host.alias: own(host) for host in world.inventory.hosts}


def test_the_operators_certificates_are_installed_and_rotated():
    world = World()
    clients = supplied(world, "clients")
    for name in ("first", "second"):
        peers = supplied(world, name)
        world.want(hosts=tuple(Host(a, supplied={PEER_CA: peers[a], CLIENTS_CA: clients[a]}) for a in peers))
        world.run()
        assert restarts(world) == []
        assert all(world.file(alias, "peer.pem") == peers[alias].certificate for alias in peers)
        world.check_converged()
    assert world.view.members[0].peer_urls == ("https://h1:2380",)  # the certificates have no addresses
    assert not [name for name in world.secrets if name.endswith("-ca.key")]


def test_a_plain_cluster_is_taken_over_as_it_is():
    world, texts = World(), {}
    members = ",".join(f"n{n}=http://10.0.0.{n}:2380" for n in (1, 2, 3))
    for n in (1, 2, 3):
        texts[f"h{n}"] = text = (
            f'\ufeffname = "n{n}" # mine\r\nlisten-peer-urls = "http://10.0.0.{n}:2380"\r\nmax-txn-ops = 7\r\n'
            f'listen-native-url = "tcp://0.0.0.0:2381"\r\ninitial-cluster = "{members}"'
        )
        world._write(f"h{n}", [File(CONFIG, text)])
        world.change(f"h{n}", version="0.8.0")
    for alias in texts:
        world._start(alias)
    world.want(hosts=(*world.inventory.hosts, Host("h4")))
    world.run()
    assert sorted(restarts(world)) == ["h1", "h2", "h3"]
    assert all(settings.parse(world.facts[one].files[CONFIG]) == settings.parse(text) for one, text in texts.items())
    joined = settings.parse(world.facts["h4"].files[CONFIG])
    assert (joined["max-txn-ops"], joined["listen-peer-urls"]) == (7, "http://10.0.0.4:2380")
    assert (joined["listen-native-url"], joined["advertise-native-url"]) == (
        "tcp://0.0.0.0:2381",
        "tcp://10.0.0.4:2381",
    )
    assert (sorted(world.secrets), world.view.auth) == (
        [".gitignore", "clients/root/env", "cluster.json", "versions"],
        False,
    )


def test_users_backups_and_monitoring_follow_the_inventory(world):
    world.want(users={"app": ("read /a/",)}, monitoring=("h9",))
    world.set_hosts(daily_backups=False, backup_agent={"AWS_SECRET_ACCESS_KEY": 'a"$b'})
    world.run()
    assert (world.view.roles["app"], restarts(world)) == (("read /a/",), [])
    assert public_file(world.credentials("app")["client.key_secret"]) in world.facts["h2"].files.values()
    assert 'AWS_SECRET_ACCESS_KEY="a\\"\\$b"\n' in world.file("h1", "continuous-backup.env")
    assert world.facts["h1"].unit("kvorum-backup.timer") == Unit()
    assert world.credentials("prometheus")["client.pem"] in world.facts["h9"].files.values()
    world.check_converged()


def test_the_inventorys_settings_come_and_go():
    own = 'name = "a"\nlog-outputs = [\n  "stderr", # first\n]\n# the end\n'
    text = settings.render(own, {"log-outputs": ['/a "b"\\'], "max-txn-ops": 5})
    assert settings.parse(text) == {"name": "a", "log-outputs": ['/a "b"\\'], "max-txn-ops": 5}
    assert settings.own_part(text) == own


def test_a_lost_ca_is_copied_from_the_members_although_a_retired_one_remains(world):
    world.run(rotate=("ca",))
    world.run(retire=True)
    lost = world.secrets["clients-ca.2.pem"]
    world.secrets = {name: text for name, text in world.secrets.items() if not name.startswith("clients-ca.2.")}
    world.run()
    assert parsed(world.secrets["clients-ca.2.pem"]) == parsed(lost)
