"""The controller's side of the task kvorum.cluster.converge. It decides nothing: `kvorum deploy` does.

Facts and steps contain keys and passwords. They travel through files in the run's private temporary directory and
through standard input, and never become a variable or a result, so no level of verbosity shows them.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import subprocess
import sys
import tarfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from ansible import constants, context
from ansible.errors import AnsibleConnectionFailure, AnsibleError, AnsiblePromptInterrupt, AnsiblePromptNoninteractive
from ansible.plugins.action import ActionBase
from ansible.utils.display import Display
from ansible.utils.vars import load_extra_vars

Json = dict[str, Any]
_DISPLAY = Display()


class Failure(Exception):
    """The text is for the operator."""


class ActionModule(ActionBase):  # type: ignore[misc]
    _VALID_ARGS = frozenset({"phase", "package", "began"})

    def run(self, tmp: None = None, task_vars: Json | None = None) -> Json:
        super().run(tmp, task_vars)
        self._variables = task_vars or {}
        self._alias = str(self._variables["inventory_hostname"])
        phases = {"begin": self._begin, "observe": self._observe, "plan": self._plan, "act": self._act}
        try:
            return phases[self._task.args["phase"]]()
        except (Failure, AnsibleError, OSError) as failure:
            text = str(failure)
            if full := re.search(r".*(No space left on device|No usable temporary directory).*", text):
                text = f"a disk is full, so free some space and run this again. {self._alias}: {full[0].strip()}"
            if self._task.args["phase"] in ("observe", "act") and _load("response")["progress"]["may_fall_back"]:
                _store(f"failure of {self._alias}", text)  # the next plan starts etcd again, and then reports it
                return {}
            return {"failed": True, "msg": text}
        finally:
            self._remove_tmp_path(self._connection._shell.tmpdir)

    def _begin(self) -> Json:
        variables = self._variables
        groups = {str(name): _plain(hosts) for name, hosts in variables["groups"].items()}
        aliases = (groups.get("kvorum") or groups["all"]) + groups.get("kvorum_monitoring", [])
        of_hosts = {alias: _ours(variables["hostvars"][alias]) for alias in aliases}
        given = {
            "source": os.path.abspath(variables["ansible_inventory_sources"][0]),
            "groups": groups,
            "playing": _plain(variables["ansible_play_hosts_all"]),
            "variables": of_hosts,
            "stored": sorted(set().union(*of_hosts.values()) - load_extra_vars(self._loader).keys()),
            "package": str(self._task.args.get("package", "")),
            "began": float(self._task.args.get("began", 0)) or time.time(),
            "arguments": _plain(context.CLIARGS),
        }
        _store("given", given)
        _store("response", _ask({"given": given}))
        _store("shown", [])
        return {}

    def _observe(self) -> Json:
        """An unreachable host is a fact. It is not tried again in this run, because each attempt takes long."""
        name, last = f"facts of {self._alias}", _load("response")
        if (_load(name) or {}).get("unreachable") or last["verifying"] or self._alias not in last["hosts"]:
            return {}
        asked = last["hosts"][self._alias]
        try:
            before = time.time()
            facts = self._on_host({})["facts"]
            began, ended = facts["system"]["clock"]
            facts["system"]["clock"] = [ended - time.time(), began - before]
            _store(name, facts)
            if "backup" in asked or (asked.get("fetches_etcd") and (facts["etcd"] or {}).get("is_final")):
                self._fetch()
        except AnsibleConnectionFailure as error:
            _store(name, {"unreachable": " ".join(str(error).split())})
        return {}

    def _fetch(self) -> None:
        """Copy the host's backup, or its database of etcd, to the controller, once in a run."""
        target = _path(f"backup of {self._alias}")
        if not target.exists():
            self._on_host({"copy": self._remote_file("backup"), "steps": []})
            self._connection.fetch_file(self._remote_file("backup"), f"{target}.part")
            os.rename(f"{target}.part", target)

    def _plan(self) -> Json:
        last, check = _load("response"), bool(self._task.check_mode)
        response = _ask(_request(last, check))
        if response["question"]:
            answer = _prompt(response["question"])
            response["progress"] |= {"answer": answer, "is_unattended": answer is None}
            if answer is not None:  # the operator may have taken long, so the hosts are observed again
                _store("response", response)
                return {"hosts": [], "goes_on": True}
            response = _ask(_request(response, check))
        steps = response["steps"]
        if steps and steps == last["steps"]:
            raise Failure(f"{steps[0]['host']}: this step has had no effect: {steps[0]['says']}")
        _store("response", response)
        if any(map(_needs_backup, steps)) and os.path.isdir(path := response["progress"]["source"]["path"]):
            with tarfile.open(_path("packed"), "w", dereference=True) as packed:
                packed.add(path, ".")
        color = constants.COLOR_OK if response["verifying"] else constants.COLOR_CHANGED
        for step in steps:
            _DISPLAY.display(f"{step['host']}: {step['says']}", color=color)
        if check:
            _DISPLAY.display("That is the plan. Nothing was changed." if response["done"] else "Nothing to change.")
        elif not steps:
            _DISPLAY.display("\n".join(response["summary"]), color=constants.COLOR_OK)
        return {
            "changed": bool(response["done"]),
            "hosts": sorted({step["host"] for step in steps}),
            "goes_on": bool(steps),
        }

    def _act(self) -> Json:
        response = _load("response")
        request: Json = {"steps": [step for step in response["steps"] if step["host"] == self._alias]}
        try:
            if any(step["kind"] == "Install" or step.get("install") or step.get("unpack") for step in request["steps"]):
                request["file"] = self._transfer_file(response["package"]["path"], self._remote_file("package"))
            if any(map(_needs_backup, request["steps"])):
                path = response["progress"]["source"]["path"]
                request["is_archive"] = os.path.isdir(path)
                backup = str(_path("packed")) if request["is_archive"] else path
                request["sent_backup"] = self._transfer_file(backup, self._remote_file("backup"))
            output = self._on_host(request)["output"]
        except AnsibleConnectionFailure as error:
            raise Failure(f"lost the connection to {self._alias}; the next run continues here: {error}") from error
        if output:
            _DISPLAY.display(output)
        return {"changed": not response["verifying"]}

    def _remote_file(self, name: str) -> str:
        return f"{self._connection._shell.tmpdir or self._make_tmp_path()}/{name}"

    def _on_host(self, request: Json) -> Json:
        request = request | _load("response")["hosts"][self._alias]
        # From -vvv on, ssh logs the module's output. no_log prevents that, but also hides why a connection fails.
        play = self._connection._play_context
        was_quiet = play.no_log
        play.no_log = was_quiet or max(_DISPLAY.verbosity, constants.LOG_VERBOSITY or 0) >= 3
        try:
            result = self._execute_module(
                module_name="kvorum.cluster.converge",
                module_args={"request": json.dumps(request)},
                task_vars=self._variables,
            )
        finally:
            play.no_log = was_quiet
        if result.get("failed"):
            raise Failure(f"{self._alias}: {result.get('msg')} {result.get('module_stderr', '')}".strip())
        answer: Json = json.loads(result["answer"])
        return answer


def _needs_backup(step: Json) -> bool:
    return bool(step["kind"] == "Prepare" and not step["location"])


def _request(last: Json, check: bool) -> Json:
    """For the round after the response `last` (cluster/deploy/rounds.py)."""
    aliases = last["hosts"]
    return {
        "given": _load("given"),
        "facts": {alias: _load(f"facts of {alias}") for alias in aliases},
        "check": check,
        "package": last["package"],
        "progress": last["progress"],
        "fetched": {alias: str(path) for alias in aliases if (path := _path(f"backup of {alias}")).exists()},
        "scratch": str(_path("scratch")),
        "failure": "\n".join(filter(None, (_load(f"failure of {alias}") for alias in aliases))),
        "verified": last["verifying"],
    }


def _prompt(question: str) -> str | None:
    """The operator's answer, or None without a terminal."""
    if terminal := os.environ.get("DEPLOY_TERMINAL_FD"):  # ops/deploy.sh has found the output redirected
        with open(int(terminal), "w", encoding="utf-8", closefd=False) as file:
            print(question, file=file)
        question = ""
    try:
        return str(_DISPLAY.prompt_until(question).decode(errors="replace"))
    except AnsiblePromptNoninteractive:
        return None
    except AnsiblePromptInterrupt:
        raise Failure("interrupted. Nothing was changed") from None


def _ask(request: Json) -> Json:
    """Run `kvorum deploy`, and show what it has to say."""
    beside = Path(sys.executable).with_name("kvorum")
    command = [str(beside) if beside.exists() else "kvorum", "deploy"]
    try:
        done = subprocess.run(command, input=json.dumps(request), capture_output=True, text=True, check=False)
    except OSError as error:
        raise Failure(f"the controller needs the command kvorum, which `make deploy` installs: {error}") from error
    if done.returncode:
        raise Failure(f"`kvorum deploy` has failed: {done.stderr}")
    response: Json = json.loads(done.stdout)
    for line in response["done"]:
        _DISPLAY.display(line, color=constants.COLOR_CHANGED)
    shown = _load("shown") or []
    for note in (note for note in response["notes"] if note not in shown):
        _DISPLAY.display(f"Note: {note}", color=constants.COLOR_WARN)
    _store("shown", shown + response["notes"])
    if response["problems"]:
        raise Failure("\n".join(response["problems"]))
    return response


def _ours(variables: Mapping[str, Any]) -> Json:
    names = [name for name in variables if name.lower().startswith("kvorum") or name == "ansible_host"]
    return {str(name): _plain(variables[name]) for name in names}


def _plain(value: object) -> Any:
    """Without Ansible's lazy containers. This renders templates and decrypts vaulted strings."""
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, Sequence) and not hasattr(value, "encode"):
        return [_plain(item) for item in value]
    return value if value is None or isinstance(value, int | float) else str(value)


def _path(name: str) -> Path:
    return Path(constants.DEFAULT_LOCAL_TMP, f"kvorum-{hashlib.sha256(name.encode()).hexdigest()}")


def _store(name: str, value: object) -> None:
    _path(name).write_text(json.dumps(value), encoding="ascii")


def _load(name: str) -> Any:
    return json.loads(_path(name).read_text(encoding="ascii")) if _path(name).exists() else None
