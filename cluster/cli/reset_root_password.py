"""`kvorum reset-root-password`: gives root a new password without the old one.

It makes an ordinary UserChangePassword call through the local socket of the running node, with that node's own token
(cluster/cli/running_node.py). So it needs nothing from the other members but a quorum, and no port offers anything new.

The change is one log entry, so a crash leaves either the old password or the new one, and the command can be repeated.
"""

from __future__ import annotations

import getpass
import os
import sys
import time

from google.protobuf.message import Message

from cluster.cli import running_node
from cluster.cli.running_node import RunningNode
from cluster.config import root_password, sources
from cluster.config.settings import ConfigError
from cluster.runtime import running
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.state.auth import ROOT

QUORUM_SECONDS = 15.0
HASH_SECONDS = 120.0
"""The timeout of a call for which the member hashes a password."""
_OTHER_SOURCES = "Give the new password with --password-file or --prompt"


class _Failure(Exception):
    """The password cannot be reset. The exception's text is the complete message for the user."""


def main(data_dir: str, config_file: str, password_file: str, *, prompt: bool) -> int:
    """Read the new password, and give it to root. Returns the exit code. Raises ConfigError.

    With `prompt`, the password is asked for at the terminal. Otherwise it is read from `password_file`, which is "-"
    for standard input, and "" for the member's own root-password-file.
    """
    try:
        node = _find_node(data_dir, config_file)
        _require_authentication(node)
        own_file = node.settings.get("root_password_file", "")
        if prompt:
            password = _prompted()
            source = "the one that you typed"
        elif password_file == "-":
            password = root_password.read_from(sys.stdin.buffer, "standard input")
            source = "the one on standard input"
        else:
            path = password_file or _readable_again(own_file)
            password = root_password.read(path, "the password file")
            source = f"the one in {path}"
        _change(node, password.decode())
    except _Failure as failure:
        print(f"kvorum: {failure}", file=sys.stderr)
        return 1
    print(f"The password of root in the cluster of member {node.settings['name']} is now {source}.")
    if own_file and (prompt or password_file):
        print("Put it into the root-password-file of every member, too.")
    return 0


def _find_node(data_dir: str, config_file: str) -> RunningNode:
    try:
        data_dir = data_dir or _default_data_dir(config_file)
        if not running_node.runs(data_dir):
            raise _Failure(f"the member in {data_dir} is not running. Start it, or run this on another member")
        return RunningNode(data_dir)
    except PermissionError as error:
        raise _Failure(f"{error}. Run this as root or as the node's user") from None
    except (OSError, ValueError, KeyError) as error:
        raise _Failure(f"cannot find the running member: {error}") from None


def _default_data_dir(config_file: str) -> str:
    """The member's data directory if --data-dir is not given.

    It comes from the environment, the configuration file or the systemd unit. If there is none of these, exactly one
    node must be running on this machine, and its directory is used.
    """
    sources.check_variables({name: text for name, text in os.environ.items() if name.startswith("KVORUM_")})
    if variable := os.environ.get("KVORUM_DATA_DIR"):
        return variable
    config_file = config_file or os.environ.get("KVORUM_CONFIG_FILE", "")
    if config_file or running_node.has_unit():
        return running_node.find_data_dir(config_file)
    directories = [str(running_node.saved_settings(run_dir)["data_dir"]) for run_dir in running.run_dirs()]
    if not directories:
        raise _Failure("no member is running here. Start it, and run this as root or as the node's user")
    if len(directories) > 1:
        raise _Failure(f"several members are running here. Choose one with --data-dir: {', '.join(directories)}")
    return directories[0]


def _require_authentication(node: RunningNode) -> None:
    """Raise _Failure unless authentication is enabled.

    AuthStatus is linearizable, so this also shows that the member has a quorum.
    """
    failure, body = _call(node, Method.AUTH_STATUS, pb.AuthStatusRequest(), QUORUM_SECONDS)
    if failure:
        raise _Failure(
            f"the member does not reach a quorum ({failure}), so nothing was changed. Start a majority of the members, "
            "and try again"
        )
    if not pb.AuthStatusResponse.FromString(body).enabled:
        raise _Failure(
            "authentication is off, so nothing was changed. Any client can run `kvorumctl user passwd root`, or "
            "`kvorumctl user add root` if there is no such user"
        )


def _readable_again(own_file: str) -> str:
    """Return the path of the member's root-password-file. Raises ConfigError if it is unset or cannot be reread."""
    if not own_file:
        raise ConfigError(f"the member has no root-password-file. {_OTHER_SOURCES}")
    if not root_password.can_read_again(own_file):
        raise ConfigError(f"the member's root-password-file, {own_file}, cannot be read again. {_OTHER_SOURCES}")
    return own_file


def _prompted() -> bytes:
    if not sys.stdin.isatty():
        raise ConfigError("--prompt needs a terminal. To read standard input, use --password-file=-")
    try:
        text = getpass.getpass("New password of root: ")
        password = root_password.checked(text, "--prompt")
        if getpass.getpass("Type it again: ") != text:
            raise ConfigError("--prompt: the passwords differ")
    except UnicodeError:
        raise ConfigError("--prompt: expected text in UTF-8") from None
    except EOFError, KeyboardInterrupt:
        raise _Failure("cancelled, so nothing was changed") from None
    return password


def _change(node: RunningNode, password: str) -> None:
    """Change root's password, and verify it by a login. Raises _Failure.

    The login is needed because a change succeeds without effect for a user who was added with --no-password.
    """
    change = pb.AuthUserChangePasswordRequest(name=ROOT, password=password)
    failure, _ = _call(node, Method.USER_CHANGE_PASSWORD, change, HASH_SECONDS)
    if failure:
        raise _Failure(f"the member did not confirm the change ({failure}). It is safe to try again")
    failure, _ = _call(node, Method.AUTHENTICATE, pb.AuthenticateRequest(name=ROOT, password=password), HASH_SECONDS)
    if failure == errors.NoPasswordUser.text:
        raise _Failure(
            "root was added with --no-password, so it cannot have one. Connect with a client certificate for the name "
            "root: `kvorum cert issue --help`"
        )
    if failure:
        raise _Failure(f"the password was changed, but a login with it has failed: {failure}")


def _call(node: RunningNode, method: Method, request: Message, seconds: float) -> tuple[str, bytes]:
    return node.caller.call(method, request.SerializeToString(), time.monotonic() + seconds)
