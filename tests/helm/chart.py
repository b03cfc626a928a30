"""Renders the chart with the real Helm, and prepares a container's command, variables and files as a kubelet would."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests import skips
from tests.support import conda, installs

CHART = Path(__file__).parents[2] / "ops/helm/kvorum"
Object = dict[str, Any]


class Refused(Exception):
    """Helm has failed. The text is its error output."""


class Helm:
    def __init__(self, version: str) -> None:
        def install(home: Path) -> None:
            if not conda.available():
                skips.lacking("micromamba, which installs Helm")
            shutil.rmtree(home / "env", ignore_errors=True)
            try:
                conda.create(home / "env", f"kubernetes-helm={version}")
            except conda.Unavailable as failure:
                skips.lacking(f"Helm from conda-forge: {failure}")

        self._program = installs.kept(f"helm-{version}", version, install) / "env/bin/helm"

    def run(self, *words: str | Path, values: Object | None = None) -> str:
        command = [self._program, *words, "--values=-"]
        done = subprocess.run(command, input=json.dumps(values or {}), capture_output=True, text=True, check=False)
        if done.returncode:
            raise Refused(done.stdout + done.stderr)
        return done.stdout

    def render(self, values: Object | None = None, *flags: str, release: str = "kvorum") -> list[Object]:
        text = self.run("template", release, CHART, "--namespace=store", *flags, values=values)
        return list(filter(None, yaml.load_all(text, yaml.CSafeLoader)))


def only(objects: list[Object], kind: str, suffix: str = "") -> Object:
    """For a Job, that of the hook before an upgrade."""
    if kind == "Job":
        return hook(objects, "pre-upgrade")
    (found,) = (one for one in objects if one["kind"] == kind and one["metadata"]["name"].endswith(suffix))
    return found


def hook(objects: list[Object], event: str) -> Object:
    jobs = [job for job in objects if job["kind"] == "Job"]
    (job,) = (job for job in jobs if event in job["metadata"]["annotations"]["helm.sh/hook"].split(","))
    return job


def pod_of(objects: list[Object], kind: str = "StatefulSet") -> Object:
    return only(objects, kind)["spec"]["template"]


class Started(NamedTuple):
    command: list[str]
    environment: dict[str, str]


def container(
    objects: list[Object], kind: str, name: str, secrets: Mapping[str, Mapping[str, bytes]], root: Path
) -> Started:
    """The only container of the pod `name`. Its volumes are written below `root`, and its paths lead there."""
    spec = pod_of(objects, kind)["spec"]
    (found,) = spec["containers"]
    mounts = {one["name"]: one["mountPath"] for one in found.get("volumeMounts", ())}
    volumes = {one["name"]: one for one in spec.get("volumes", ())}
    claims = {one["metadata"]["name"] for one in only(objects, kind)["spec"].get("volumeClaimTemplates", ())}
    assert mounts.keys() == volumes.keys() | claims
    for volume, path in mounts.items():
        (folder := root / path.lstrip("/")).mkdir(parents=True)
        for file, content in _files(volumes.get(volume, {}), secrets).items():
            (folder / file).write_bytes(content)
    environment: dict[str, str] = {}

    def expanded(text: str) -> str:
        text = re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], text)
        return re.sub(r"(^|=)(/etc/|/var/|/backup)", rf"\1{root}\2", text)

    for variable in found.get("env") or ():
        source = variable.get("valueFrom", {})
        if field := source.get("fieldRef"):
            value = {"metadata.name": name, "status.podIP": "127.0.0.1"}[field["fieldPath"]]
        elif key := source.get("configMapKeyRef"):
            value = only(objects, "ConfigMap", key["name"])["data"][key["key"]]
        else:
            value = expanded(variable["value"])
        environment[variable["name"]] = value
    return Started([expanded(word) for word in found["command"] + found["args"]], environment)


def _files(volume: Object, secrets: Mapping[str, Mapping[str, bytes]]) -> Mapping[str, bytes]:
    if source := volume.get("secret"):
        files = secrets[source["secretName"]]
        return {item["path"]: files[item["key"]] for item in source["items"]} if "items" in source else files
    return {}
