"""Executes the checks that end a run."""

from __future__ import annotations

import glob
import json
import os
import re
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    AGENT,
    HOME,
    Failure,
    attempt,
    is_restarting,
    log,
    read,
    units,
)

Json = dict[str, Any]
_DAILY = "kvorum-backup.service"
_DAILY_SECONDS_MAX = 26 * 3600
"""The timer fires once a day, up to an hour late."""


def snapshots(request: Json, step: Json) -> None:
    newest = max(map(os.path.getmtime, glob.glob(f"{HOME}/backups/*.db")), default=0.0)
    is_current = units(_DAILY)[_DAILY].get("Result") == "success" and time.time() - newest < _DAILY_SECONDS_MAX
    if not is_current and attempt("systemctl", "start", _DAILY).returncode:
        raise Failure(f"there is no current snapshot.\n{log(_DAILY)}")


def agent(request: Json, step: Json) -> None:
    began = time.time()

    def problem() -> str:
        if is_restarting(units(AGENT)[AGENT]):
            raise Failure(f"the backup agent keeps exiting.\n{log(AGENT)}")
        found = re.search(r"(?m)^kvorum_backup_restorable_timestamp_seconds (\S+)", _get(step["address"], "/metrics"))
        return "" if found and float(found[1]) >= began - 1 else f"the archive lacks the last writes.\n{log(AGENT)}"

    _wait(request, problem)


def targets(request: Json, step: Json) -> str:
    """Only new scrapes count: this run may have broken what the last one found."""
    earlier: dict[str, str] = {}

    def problem() -> str:
        active = json.loads(_get(_address_of_prometheus(), "/api/v1/targets?state=active"))["data"]["activeTargets"]
        found = {one["discoveredLabels"].get("__address__"): one for one in sorted(active, key=_is_up)}
        problems = []
        for address in step["addresses"]:
            target = found.get(address, {"health": "down", "lastError": "not a target", "lastScrape": ""})
            if earlier.setdefault(address, target["lastScrape"]) == target["lastScrape"] or not _is_up(target):
                problems.append(f"{address}: {target['lastError'] or 'not scraped yet'}")
        return "; ".join(problems)

    try:
        _wait(request, problem)
    except urllib.error.HTTPError as error:  # the operator has given it a password, TLS or a path
        return f"The targets are not checked, because Prometheus responds with {error}\n"
    return ""


def _is_up(target: Json) -> bool:
    return bool(target["health"] == "up")


def _address_of_prometheus() -> str:
    pid = attempt("systemctl", "show", "--property=MainPID", "--value", "prometheus").stdout.strip()
    found = re.search(r"--web\.listen-address[=\0]([^\0]+)", read(f"/proc/{pid}/cmdline") or "")
    return found[1] if found else ":9090"


def _get(address: str, path: str) -> str:
    local = re.sub(r"^(0\.0\.0\.0|\[::\]|):", "127.0.0.1:", address)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{local}{path}", timeout=10) as page:
        return str(page.read().decode(errors="replace"))


def _wait(request: Json, problem: Callable[[], str]) -> None:
    deadline = time.monotonic() + request["wait_seconds"]
    while True:
        try:
            reason = problem()
        except urllib.error.HTTPError:
            raise
        except OSError as error:
            reason = str(error)
        if not reason:
            return
        if time.monotonic() > deadline:
            raise Failure(f"after {request['wait_seconds']} s (kvorum_wait_seconds): {reason}")
        time.sleep(1)
