"""The arguments of ansible-playbook to repeat in a `make deploy` command that the playbook prints for the operator:
those that choose the hosts and connect to them."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Any

from cluster.deploy.inventory import OF_RUN

_SWITCHES = {"ask_pass": "--ask-pass", "become_ask_pass": "--ask-become-pass", "ask_vault_pass": "--ask-vault-pass"}
_VALUES = {
    "remote_user": "--user",
    "private_key_file": "--private-key",
    "connection": "--connection",
    "connection_password_file": "--connection-password-file",
    "become_user": "--become-user",
    "become_method": "--become-method",
    "become_password_file": "--become-password-file",
}
_DEFAULTS = {"connection": "ssh", "become_method": "sudo"}
_SSH_OPTIONS = ("ssh_common_args", "ssh_extra_args", "scp_extra_args", "sftp_extra_args")
_NOT_REPEATED = (*OF_RUN, "built_package", "command_began")
_SECRET = re.compile(r"(?i)pass|pwd|secret|token|credential|vault|key")
_PATH_VARIABLE = re.compile(r"kvorum_(secrets|peer_key|server_key)|.*_file")


def repeated(parsed: Mapping[str, Any]) -> Iterator[str]:
    """Yield the arguments of this run that a printed command must repeat, with absolute paths.

    `parsed` is Ansible's CLIARGS, in which the paths of its own options are absolute.
    """
    inventories = parsed.get("inventory") or []
    if isinstance(inventories, list):
        yield from (f"--inventory={_inventory(source)}" for source in inventories[1:])  # INVENTORY= has the first
    yield from (flag for name, flag in _SWITCHES.items() if parsed.get(name))
    for name, flag in _VALUES.items():
        if parsed.get(name) and parsed[name] != _DEFAULTS.get(name):
            yield f"{flag}={parsed[name]}"
    for name in _SSH_OPTIONS:
        if parsed.get(name):
            yield f"--{name.replace('_', '-')}={_ssh_arguments(parsed[name])}"
    yield from (f"--vault-password-file={path}" for path in parsed.get("vault_password_files", ()))
    yield from (f"--vault-id={_vault_id(text)}" for text in parsed.get("vault_ids", ()))
    for text in parsed.get("extra_vars", ()):
        yield from (f"--extra-vars={value}" for value in _extra_variables(text))


def _inventory(source: str) -> str:
    is_list_of_hosts = "," in source
    return source if is_list_of_hosts else os.path.abspath(source)


def _ssh_arguments(text: str) -> str:
    """The ssh arguments in `text`, with absolute paths for a configuration file (-F) and a key (-i)."""
    return re.sub(r"(?<!\S)(-[Fi] *)([\w.][^\s'\"]*)", lambda match: match[1] + _ssh_path(match[2]), text)


def _ssh_path(path: str) -> str:
    return path if path == "none" else shlex.quote(os.path.abspath(path))


def _vault_id(text: str) -> str:
    """The vault ID `[LABEL@]SOURCE`, with an absolute path as its source. Ansible ends the label at the first @."""
    label, at, source = text.partition("@") if "@" in text else ("", "", text)
    if source.startswith(("prompt", "~")):
        return text
    return label + at + os.path.abspath(source)


def _extra_variables(text: str) -> Iterator[str]:
    """The values of --extra-vars that repeat `text`, without the variables that belong to this run alone.

    A variable that may be a secret is not shown. The name of a file that does not exist takes its place, so that
    Ansible refuses the command until the operator has supplied it.
    """
    if text.startswith("@"):
        yield "@" + os.path.abspath(os.path.expanduser(text[1:]))
        return
    try:
        variables = _variables_in(text)
    except ValueError:  # YAML, or a template with spaces
        yield "@FILE-WITH-YOUR-VARIABLES"
        return
    for name, value in variables.items():
        if name in _NOT_REPEATED:
            continue
        if _may_be_secret(name, value):
            yield f"@FILE-WITH-{name}"
        elif isinstance(value, str) and re.fullmatch(r"[\w@%+:,./-]+", value):
            yield f"{name}={value}"
        else:
            yield json.dumps({name: value})


def _variables_in(text: str) -> dict[str, Any]:
    """Parse a JSON object, or words of the form NAME=VALUE. Raises ValueError."""
    if text.startswith("{"):
        return dict(json.loads(text))
    return dict(word.split("=", 1) for word in shlex.split(text))


def _may_be_secret(name: str, value: object) -> bool:
    if _PATH_VARIABLE.fullmatch(name):
        return False
    return bool(_SECRET.search(json.dumps({name: value})))
