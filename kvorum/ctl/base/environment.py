"""The KVORUMCTL_ and ETCDCTL_ environment variables.

An empty variable of kvorumctl's own is refused. So is a misspelled one if the default that it leaves can be another
server, another user, or no encryption. Another variable without an effect causes a warning. No message shows a value.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping

from kvorum._shared import host_port
from kvorum._shared.go_syntax import BOOLEANS
from kvorum._shared.spelling import closest
from kvorum.core.endpoints import ETCD_PORT
from kvorum.ctl.base import unsupported_flags
from kvorum.ctl.base.errors import Exit, Failure

PREFIXES = ("KVORUMCTL_", "ETCDCTL_")
"""The prefixes of the variables that kvorumctl reads. The first has precedence."""
MEMBER_FILE = "/etc/kvorum/kvorumctl.env"
_OF_MEMBER = ("endpoints", "user", "curve_server_key", "curve_client_key")
_NOT_ETCDCTLS = ("password_file", "curve_server_key", "curve_client_key")
_OF_ACCESS = (*_OF_MEMBER, "password", "password_file", "auth_jwt_token", "cacert", "cert", "key", "insecure_transport")
"""The settings that choose the server, the user and the encryption."""
_COMMAND_VARIABLES = ("CLUSTER", "WATCH_KEY", "WATCH_RANGE_END")


def variables(name: str) -> list[str]:
    """The names of the environment variables for a setting such as "write_out"."""
    return [prefix + name.upper() for prefix in PREFIXES]


def etcdctl_endpoints(environment: Mapping[str, str], *, has_tls: bool) -> list[str]:
    """The endpoints in ETCDCTL_ENDPOINTS, which name etcd client ports and not kvorum's native port.

    Without TLS, an address without a scheme gets http://. With TLS it only gets etcd's default port if it has none, and
    kvorum.ctl.base.protocols chooses the scheme. Raises Failure if the variable is not empty, but names no endpoint.
    """
    listed = environment.get("ETCDCTL_ENDPOINTS", "")
    found = []
    for text in filter(None, map(str.strip, listed.split(","))):
        if "://" in text or text.startswith(("unix:", "unixs:")):
            found.append(text)
        elif has_tls:
            found.append(text if host_port.split(text).port.isdigit() else f"{text}:{ETCD_PORT}")
        else:
            found.append(f"http://{text}")
    if listed and not found:  # as from "$A,$B". The default would be another server
        raise Failure(Exit.BAD_ARGS, f"ETCDCTL_ENDPOINTS={listed!r} names no endpoint. Give it a value, or unset it")
    return found


def of_this_member(path: str = MEMBER_FILE) -> dict[str, str]:
    """The connection settings for the member on this machine, from its file of KVORUMCTL_ variables.

    The keys are names such as "endpoints". Empty if the file is missing or unreadable, as it is for all users but root.
    """
    try:
        with open(path, encoding="utf-8-sig") as file:
            words = shlex.split(file.read(), comments=True)
    except FileNotFoundError, PermissionError:
        return {}
    except (OSError, ValueError) as error:
        raise Failure(Exit.BAD_ARGS, f"cannot read {path}: {error}") from None
    pairs = (word.removeprefix(PREFIXES[0]).partition("=") for word in words if word.startswith(PREFIXES[0]))
    found = {name.lower(): value for name, _, value in pairs if name.lower() in _OF_MEMBER}
    for name, value in found.items():
        if not value:
            raise Failure(Exit.BAD_ARGS, f"{path}: {variables(name)[0]} is empty. Give it a value, or remove the line")
    return found


def meant_for_kvorumctl(environment: Mapping[str, str], settings: Iterable[str]) -> list[str]:
    """The names of the environment variables that are set for `settings`, such as ETCDCTL_CACERT for "cacert".

    If KVORUMCTL_ENDPOINTS is set, the ETCDCTL_ variables are left out: they may belong to etcdctl's endpoints.
    """
    prefixes = PREFIXES[:1] if environment.get("KVORUMCTL_ENDPOINTS") else PREFIXES
    return sorted(filter(environment.get, (prefix + name.upper() for prefix in prefixes for name in settings)))


def refuse_mistakes(environment: Mapping[str, str], settings: Iterable[str], overridden: Collection[str]) -> None:
    """Raise Failure if a variable of kvorumctl's own is empty, or is a misspelling that leaves one of _OF_ACCESS unset.

    For etcdctl's variables, empty means unset.
    `settings` are the names of the supported global flags, and `overridden` those on the command line.
    """
    known = [*settings, *map(str.lower, _COMMAND_VARIABLES)]
    for name in known:
        own = variables(name) if name in _NOT_ETCDCTLS else variables(name)[:1]
        for variable in own:
            if environment.get(variable) == "" and name not in overridden:
                raise Failure(Exit.BAD_ARGS, f"{variable} is empty. Give it a value, or run: unset {variable}")
    for variable in environment:
        if not variable.startswith(PREFIXES[0]):
            continue
        meant = closest(variable.removeprefix(PREFIXES[0]), known)
        if meant in _OF_ACCESS and meant not in overridden and variables(meant)[0] not in environment:
            raise Failure(Exit.BAD_ARGS, f"there is no variable {variable}. Did you mean {variables(meant)[0]}?")


def refuse_srv_records(environment: Mapping[str, str]) -> None:
    """Raise Failure if a variable names the cluster by SRV records. The default endpoint would be another server."""
    for variable in filter(environment.get, variables("discovery_srv")):
        raise Failure(Exit.BAD_FEATURE, f"{variable}: {unsupported_flags.FLAGS['--discovery-srv']}")


def unused(environment: Mapping[str, str], settings: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each variable without effect. `settings` are the names of the supported global flags."""
    names = [name.upper() for name in (*settings, *_COMMAND_VARIABLES)]
    known = {variable for name in names for variable in variables(name)}
    for variable, value in sorted(environment.items()):
        if not value or not variable.startswith(PREFIXES) or variable in known:
            continue
        program, _, name = variable.partition("_")
        flag = "--" + name.lower().replace("_", "-")
        # An unsupported boolean that is set to its default needs no warning.
        if flag in unsupported_flags.BOOLEANS and BOOLEANS.get(value) == unsupported_flags.BOOLEANS[flag]:
            continue
        if flag in unsupported_flags.FLAGS:
            yield f"{variable} is ignored: {unsupported_flags.FLAGS[flag]}"
        elif (variable, value) != ("ETCDCTL_API", "3"):
            meant = closest(name, names)
            advice = f" (did you mean {program}_{meant}?)" if meant else ""
            yield f"{variable} is ignored: kvorumctl has no such variable{advice}"
