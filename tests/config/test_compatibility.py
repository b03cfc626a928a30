"""--compatible-with as people write it, and the table of releases."""

import pytest

from cluster import version
from cluster.config import compatibility, node, sources
from cluster.config.identity import Node
from cluster.config.settings import ConfigError
from storage import formats


@pytest.fixture(params=["flag", "variable", "toml", "quoted toml", "yaml", "quoted yaml"])
def configured(request, tmp_path):
    def resolve(text):
        flags = {}
        variables = {}
        if request.param == "flag":
            flags["compatible-with"] = text
        elif request.param == "variable":
            variables["KVORUM_COMPATIBLE_WITH"] = text
        else:
            value = f'"{text}"' if "quoted" in request.param else text
            file = tmp_path / "settings"
            file.write_text(f"compatible-with{'=' if 'toml' in request.param else ':'} {value}\n")
            flags["config-file"] = str(file)
        return node.resolve(sources.gather(flags, variables, pytest.fail))

    return resolve


def test_the_member_publishes_the_level_of_that_release(configured, monkeypatch):
    monkeypatch.setitem(compatibility.RELEASES, "0.6", compatibility.RELEASES["0.6"]._replace(feature_level=4))
    assert Node(configured("0.6")).publication.feature_level == 4


@pytest.mark.parametrize("text", ["0.1", "0.2", "0.3", "0.4", "0.5"])
def test_a_release_before_compression_is_refused_with_the_step(configured, text):
    with pytest.raises(ConfigError, match=r"Finish that upgrade first: with kvorum 0\.8\.0 on all members"):
        configured(text)


@pytest.mark.parametrize("text", ["0.10", "0.50"])
def test_a_release_is_not_a_number(configured, text):
    with pytest.raises(ConfigError, match=f"--compatible-with '{text}': expected one of"):
        configured(text)


@pytest.mark.parametrize("text", ["0.8.0", "v0.8.0", "v0.8", "0.8.1"])
def test_spellings(text):
    assert compatibility.parse(text) == "0.8"


@pytest.mark.parametrize("text", ["v0.5.0", "3.6", "5", "0.5x", "previous", " "])
def test_other_values_are_refused(text):
    with pytest.raises(ConfigError):
        compatibility.parse(text)


@pytest.mark.parametrize("text", ["", version.KVORUM])
def test_this_release_holds_nothing_back(text):
    release = compatibility.parse(text)
    assert compatibility.feature_level(release) == version.FEATURE_LEVEL
    assert compatibility.store_format(release) == max(formats.STORES)
