"""Slips in every setting of a node, in every source. The cases come from the lists of settings."""

from __future__ import annotations

import base64
import re
from pathlib import Path

import bcrypt
import pytest

from cluster.cli import image
from cluster.cli.main import main
from cluster.config import bitnami, etcd_settings, root_password, sources
from cluster.config.settings import BY_NAME, SETTINGS, ConfigError
from cluster.runtime.exits import Exit
from cluster.supervisor import process_manager, supervisor
from tests.slips.bystander import SECRET
from tests.slips.kvorum_fixtures import built_fixture, world_fixture  # noqa: F401
from tests.slips.kvorum_world import KEY, SECRET_SETTINGS, secured

NAMES = [*BY_NAME, *etcd_settings.DEFAULTS]
"""The settings that reach a node's configuration."""

_FLAGS = Path(__file__).parents[1].joinpath("config/etcd_flags.txt").read_text().splitlines()
ETCDS = {line.partition("\t")[0] for line in _FLAGS} & set(NAMES)
ETCDS |= {"client-cert-allowed-cn", "initial-corrupt-check", "compact-hash-check-enabled", "set-member-local-addr"}
"""Those of NAMES that etcd has: as flags, in its file, or as feature gates that once were flags."""

VALUES = {"auth-token", "initial-cluster-token", "cors", "host-whitelist"}
VALUES |= {"listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"}
"""The settings for which the empty text is a value."""


def variable(prefix, name):
    return prefix + name.upper().replace("-", "_")


def from_file(path, text):
    Path(path).write_text(text)
    return sources.gather({"config-file": path}, {}, print)


def from_image(variables):
    return image._settings(variables, True, {}, {}, print)


SOURCES = {
    "flag": (lambda name: sources.gather({name: ""}, {}, print), ETCDS - {"data-dir"}),
    "KVORUM_": (lambda name: sources.gather({}, {variable("KVORUM_", name): ""}, print), VALUES),
    "TOML": (lambda name: from_file("a.toml", f'{name} = ""'), VALUES),
    "ETCD_": (lambda name: sources.gather({}, {variable("ETCD_", name): ""}, print), ETCDS),
    "ETCD_ beside a file": (
        lambda name: sources.gather({"config-file": "node.toml"}, {variable("ETCD_", name): ""}, print),
        ETCDS,
    ),
    "YAML": (lambda name: from_file("a.yml", f'{name}: ""'), ETCDS),
    "YAML's null": (lambda name: from_file("a.yml", f"{name}:"), ETCDS),
    "the image's ETCD_": (lambda name: from_image({variable("ETCD_", name): ""}), ETCDS),
    "the image's ETCD_CFG_": (lambda name: from_image({variable("ETCD_CFG_", name): ""}), ETCDS),
    "the image's _FILE": (
        lambda name: from_image({variable("ETCD_", name) + "_FILE": ""}),
        ETCDS | set(etcd_settings.DEFAULTS),
    ),
}
"""For each source, a function that gives it an empty setting, and the settings for which that is allowed."""


@pytest.fixture(autouse=True)
def _image_paths(world, monkeypatch):
    monkeypatch.setattr(image, "VOLUME", Path("bitnami"))
    monkeypatch.setattr(image, "HOMES", ())
    monkeypatch.setattr(bitnami, "CONF", Path("conf"))
    monkeypatch.setattr(supervisor, "run", lambda *_: 0)
    monkeypatch.setattr(process_manager, "reset_signals", lambda: None)


def is_refused(gather, *arguments):
    try:
        gather(*arguments)
    except ConfigError as error:
        if "is empty" not in str(error):
            raise
        return True
    return False


@pytest.mark.parametrize("source", SOURCES)
def test_an_empty_setting_is_refused_unless_it_is_a_value_or_etcd_defines_it(source):
    gather, allowed = SOURCES[source]
    assert {name for name in NAMES if not is_refused(gather, name)} == allowed


def test_an_empty_flag_has_no_other_name():
    assert is_refused(sources.gather, {"experimental-root-password-file": ""}, {}, print)


def test_an_empty_flag_does_not_cancel_the_value_of_another_source():
    def with_file(name):
        Path("a.toml").write_text(f'{name} = "1"')
        return sources.gather({"config-file": "a.toml", name: ""}, {}, print)

    def with_variable(name):
        return sources.gather({name: ""}, {variable("ETCD_", name): "1"}, print)

    def with_bitnamis_file(name):
        Path("conf/etcd.yaml").write_text(f"{name}: a")
        return image._settings({}, True, {name: ""}, {}, print)

    for gather in (with_file, with_variable):
        assert {name for name in NAMES if not is_refused(gather, name)} == VALUES
    Path("conf").mkdir()
    assert is_refused(with_bitnamis_file, "wal-dir")


@pytest.mark.parametrize("name", [name for name in NAMES if re.search("ca-file|crl|cert-allowed", name)])
def test_an_empty_flag_does_not_lift_the_restriction_of_a_tls_port(name):
    own, other = ("peer-cert-file", "cert-file") if name.startswith("peer-") else ("cert-file", "peer-cert-file")
    assert is_refused(sources.gather, {own: "a.pem", name: ""}, {}, print)
    assert not is_refused(sources.gather, {other: "a.pem", name: ""}, {}, print)


@pytest.mark.parametrize("prefix", ["ETCD_", "ETCD_PEER_"])
def test_an_empty_variable_does_not_select_the_cas_of_the_system(prefix):
    variables = {f"{prefix}CERT_FILE": "a.pem", f"{prefix}TRUSTED_CA_FILE": ""}
    assert is_refused(sources.gather, {}, variables | {f"{prefix}CLIENT_CERT_AUTH": "true"}, print)
    assert not is_refused(sources.gather, {}, variables | {f"{prefix}CLIENT_CERT_AUTH": "false"}, print)


@pytest.mark.parametrize("name", ["ETCD_DATA_DIR", "ETCD_CONFIG_FILE", "--initial-cluster"])
def test_an_empty_value_creates_no_member_but_an_existing_one_starts(world, name, monkeypatch, capsys):
    flags = [name, ""] if name.startswith("--") else []
    if not flags:
        monkeypatch.setenv(name, "")
    for command in ("node", "node --check", "snapshot restore saved.db"):
        assert main([*command.split(), *flags]) == Exit.USAGE
        assert re.search(f"{name}.* is empty", capsys.readouterr().err)
    assert not world.created()
    assert main(["node", "--data-dir=member", *flags]) == 0
    Path("member").rename("default.etcd")
    assert main(["node", *flags]) == 0


def test_an_empty_list_in_toml_is_a_value():
    lists = [setting.name for setting in SETTINGS if setting.metavar in ("URLS", "NAMES", "LIST", "ORIGINS")]
    assert from_file("a.toml", "".join(f"{name} = []\n" for name in lists)) == dict.fromkeys(lists, "")
    assert is_refused(from_file, "a.toml", "root-password-file = []")


@pytest.mark.parametrize("command", ["node --check", "snapshot restore saved.db", "can-stop", "reset-root-password"])
@pytest.mark.parametrize("name", ["KVORUM_CONFIG_FILE", "KVORUM_DATA_DIR"])
def test_no_command_takes_an_empty_variable_for_a_default(world, command, name, monkeypatch, capsys):
    monkeypatch.setenv(name, "")
    given = [] if command == "reset-root-password" else ["--config-file=node.toml"]
    assert main([*command.split(), *given]) != 0
    assert f"{name} in the environment is empty" in "".join(capsys.readouterr())
    assert not world.created()


def test_a_reset_of_the_password_ignores_the_empty_variable_that_the_image_accepts(monkeypatch, capsys):
    monkeypatch.setenv("ETCD_ROOT_PASSWORD_FILE", "")
    monkeypatch.setenv("KVORUM_DATA_DIR", "member")
    assert main(["reset-root-password"]) == 1
    assert "is not running" in capsys.readouterr().err


@pytest.mark.parametrize("name", [*bitnami._OWN, *(f"{name}_FILE" for name in bitnami._OWN)])
def test_an_empty_variable_of_bitnami_does_not_stop_a_node_with_a_password(name):
    Path("password").write_text(SECRET)
    for password in ({"ETCD_ROOT_PASSWORD": SECRET}, {"ETCD_ROOT_PASSWORD_FILE": "password"}):
        values = from_image({name: ""} | password)
        assert root_password.read(values["root-password-file"]) == SECRET.encode()


@pytest.mark.parametrize("name", ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"])
def test_the_image_starts_without_a_password_only_if_told_to(name):
    assert "root-password-file" not in from_image({name: "", "ALLOW_NONE_AUTHENTICATION": "yes"})
    for permission in ({}, {"ALLOW_NONE_AUTHENTICATION": "no"}, {"ALLOW_NONE_AUTHENTICATION": ""}):
        with pytest.raises(ConfigError, match=f"{name} in the environment is empty.*ALLOW_NONE_AUTHENTICATION=yes"):
            from_image({name: ""} | permission)


@pytest.mark.parametrize("name", ["ALLOW_NONE_AUTHENTICATION", "ALLOW_NONE_AUTHENTICATION_FILE"])
def test_an_empty_permission_to_start_without_a_password_is_none(name):
    with pytest.raises(ConfigError, match="needs a password"):
        from_image({name: ""})


@pytest.mark.parametrize("flags", [[], ["--check"], ["--config-file=node.toml"]])
def test_a_node_does_not_ignore_a_root_password(world, flags, monkeypatch, capsys):
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", SECRET)
    assert main(["node", *flags]) == Exit.USAGE
    printed = "".join(capsys.readouterr())
    assert "name that in ETCD_ROOT_PASSWORD_FILE" in printed
    world.assert_harmless(printed)


@pytest.mark.parametrize("flags", [[], ["--config-file=node.toml"]])
def test_the_root_password_takes_effect_through_a_file_and_in_the_image(flags, monkeypatch):
    hashes = []
    monkeypatch.setattr(supervisor, "run", lambda config, *_: hashes.append(config.root_password_hash) or 0)
    monkeypatch.setattr("sys.argv", ["etcd", "--bcrypt-cost=4", *flags])
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", SECRET)
    assert image.etcd() == 0
    Path("password").write_text(SECRET)
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", SECRET)
    monkeypatch.setenv("ETCD_ROOT_PASSWORD_FILE", "password")
    assert main(["node", "--bcrypt-cost=4", *flags]) == 0
    assert [bcrypt.checkpw(SECRET.encode(), base64.b64decode(text)) for text in hashes] == [True, True]


def test_the_image_refuses_an_empty_file():
    Path("conf").mkdir()
    Path("conf/etcd.yaml").touch()
    assert is_refused(from_image, {})
    assert is_refused(from_image, {"ETCD_CONF_FILE": ""})


def test_a_file_with_only_a_comment_has_no_settings():
    assert from_file("a.toml", "# No settings.\n") == from_file("a.yml", "# No settings.\n") == {}


@pytest.mark.parametrize(
    "secret", [KEY, f"/{KEY}/a", f"-----BEGIN KEY-----\n{SECRET * 20}\n"], ids=["Z85", "slashes", "PEM"]
)
@pytest.mark.parametrize("name", SECRET_SETTINGS)
def test_the_check_does_not_repeat_a_secret_in_place_of_its_path(world, name, secret, capsys):
    main(["node", "--check", *secured(name, secret)])
    printed = "".join(capsys.readouterr())
    assert f"--{name}" in printed
    world.assert_harmless(printed)


@pytest.mark.parametrize("name", ["root-password-file", "auth-token"])
def test_a_password_is_not_repeated_although_it_looks_like_a_name(world, name, capsys):
    assert main(["node", "--check", *secured(name, SECRET)]) == Exit.USAGE
    world.assert_harmless("".join(capsys.readouterr()))


@pytest.mark.parametrize("name", ["ETCD_ROOT_PASSWORD_FILE", "ETCD_NAME_FILE"])
def test_the_image_does_not_repeat_a_secret_in_place_of_its_path(world, name, monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["run.sh"])
    monkeypatch.setenv(name, SECRET)
    assert image.standalone() != 0
    world.assert_harmless("".join(capsys.readouterr()))


@pytest.mark.parametrize("text", ["{}", "jwt,{}"])
def test_a_secret_in_place_of_the_kind_of_token_is_not_repeated(world, text, capsys):
    assert main(["node", "--check", f"--auth-token={text.format(SECRET)}"]) == Exit.USAGE
    world.assert_harmless("".join(capsys.readouterr()))
