"""Every text among the Helm chart's values, empty. Nothing is installed: Helm only renders the chart.

The cases are generated from the chart's schema and the list of settings, so a new value is tested without a change
here.
"""

import json
import re

import pytest

from cluster.config import etcd_settings
from cluster.config.empty_values import MEANINGFUL
from cluster.config.settings import BY_NAME
from tests.helm.chart import CHART, Helm, Refused, only, pod_of
from tests.slips.bystander import SECRET

pytestmark = pytest.mark.soak

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
BASE = {"podAnnotations": {"token": SECRET}, "rootPassword": {"secret": "root"}}
LABELS = ("monitoring.labels.a", "nodeSelector.a", "podLabels.a", "podAnnotations.a")
"""Kubernetes defines the empty value of a label."""
CLEARED = ("forceNewCluster", "settings.compatible-with")
"""The manual clears these with an empty value."""


def texts(schema, path=()):
    """The path of each value that may be a text. A path has 0 for a list's item, and "a" for a key of any name."""
    if reference := schema.get("$ref"):
        schema = SCHEMA["definitions"][reference.rpartition("/")[2]]
    if "string" in schema.get("type", "") or "enum" in schema:
        yield path
    inner = schema.get("properties", {}) | {0: schema.get("items"), "a": schema.get("additionalProperties")}
    for key, child in inner.items():
        if isinstance(child, dict):
            yield from texts(child, (*path, key))


def dotted(path):
    return ".".join(map(str, path))


def emptied(path, values):
    """`values`, with the empty text at `path`."""
    if not path:
        return ""
    key, *rest = path
    return [""] if key == 0 else values | {key: emptied(rest, values.get(key, {}))}


def refused_by_schema(helm, values):
    """The paths that Helm 3 or 4 names in its refusal."""
    with pytest.raises(Refused, match="schema") as refusal:
        helm.render(values)
    assert SECRET not in str(refusal.value)
    return {path.replace("/", ".") for path in re.findall(r"- (?:at '/)?([\w./-]+)'?:", str(refusal.value))}


@pytest.fixture(scope="module", params=["3.14", "4"])
def helm(request):
    return Helm(request.param)


@pytest.mark.parametrize("path", [one for one in texts(SCHEMA) if dotted(one) not in (*LABELS, *CLEARED)], ids=dotted)
def test_an_empty_value_is_refused(helm, path):
    assert dotted(path) in refused_by_schema(helm, emptied(path, BASE))


def test_an_empty_setting_is_refused(helm):
    names = {*BY_NAME, *etcd_settings.DEFAULTS}
    refused = refused_by_schema(helm, BASE | {"settings": dict.fromkeys(names, "")})
    assert refused - {"settings"} == {f"settings.{name}" for name in names - MEANINGFUL} - set(CLEARED)


@pytest.mark.parametrize("name", CLEARED)
def test_a_cleared_value_is_like_an_omitted_one(helm, name):
    assert helm.render(emptied(name.split("."), BASE)) == helm.render(BASE)


@pytest.mark.parametrize("name", LABELS)
def test_an_empty_label_changes_no_container_and_no_volume(helm, name):
    before, after = (pod_of(helm.render(values))["spec"] for values in (BASE, emptied(name.split("."), BASE)))
    assert (after["containers"], after["volumes"]) == (before["containers"], before["volumes"])


def test_a_setting_whose_empty_text_is_a_value_reaches_the_node(helm):
    def flags(values):
        return set(only(helm.render(values), "StatefulSet")["spec"]["template"]["spec"]["containers"][0]["args"])

    before = flags(BASE)
    names = MEANINGFUL - {flag.removeprefix("--").partition("=")[0] for flag in before}  # the chart manages those
    assert flags(BASE | {"settings": dict.fromkeys(names, "")}) == before | {f"--{name}=" for name in names}


def test_a_restore_is_cleared_only_as_a_whole(helm):
    cleared = dict.fromkeys(SCHEMA["properties"]["restore"]["properties"], "")
    assert helm.render(BASE | {"restore": cleared}) == helm.render(BASE)
    assert "restore.point" in refused_by_schema(helm, BASE | {"restore": cleared | {"from": "s3://a/b"}})
