"""The arguments of `kvorum node`."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path
from typing import Any

from cluster import version
from cluster.cli.commands.settings import add_settings, gathered_settings
from cluster.cli.parser import Version
from cluster.config import etcd_settings, root_password
from cluster.config.groups import GROUPS
from cluster.config.settings import ConfigError
from cluster.runtime.child import die_with_parent
from cluster.runtime.exits import Exit, exit_for_setting

OWN_VERSION = f"kvorum {version.KVORUM}"
_ETCD_VERSION = f"etcd Version: {version.ETCD}"
"""The line of --version that imitates etcd's. Installers look for it, and many read only the first line."""


def add(commands: Any, *, as_etcd: bool) -> None:
    """Add the command to the subparsers of `kvorum`.

    With `as_etcd`, --version prints etcd's line first.
    """
    node = commands.add_parser(
        "node",
        help="run one member of a cluster",
        usage="%(prog)s [FLAGS]",
        description="Run one member of a cluster. Each setting is available as a flag (--data-dir), an environment "
        "variable (KVORUM_DATA_DIR) and a key in the TOML configuration file (data-dir). Flags override variables, "
        "and variables override the file. etcd's flags, variables (ETCD_DATA_DIR) and YAML file are also accepted. "
        "As in etcd, the ETCD_ variables are ignored if there is a file.",
        allow_abbrev=False,
    )
    versions = [_ETCD_VERSION, OWN_VERSION] if as_etcd else [OWN_VERSION, _ETCD_VERSION]
    node.add_argument("--version", action=Version, lines=versions)
    node.add_argument("--config-file", metavar="FILE", help="configuration file: kvorum's TOML or etcd's YAML")
    node.add_argument(
        "--check",
        action="store_true",
        help="check the settings and the files that they name, rehearse an import of etcd's data, print the errors and "
        "warnings, and exit with 0 if there is no error or 64 otherwise; this changes nothing, and is safe while the "
        "node or etcd runs",
    )
    for title, settings in GROUPS.items():
        add_settings(node.add_argument_group(title), settings)
    for flag in etcd_settings.flags():
        node.add_argument(f"--{flag}", dest=f"set:{flag}", type=str, nargs="?", const="true", help=argparse.SUPPRESS)
    node.set_defaults(run=_run, is_server=True)


def _run(arguments: dict[str, object]) -> int:
    import signal

    try:
        from cluster.config import secret_paths
        from cluster.config.initial_cluster import Unresolved
        from cluster.startup import configuration
        from cluster.supervisor import supervisor
        from cluster.supervisor.process_manager import reset_signals
    except ValueError as error:  # KVORUM_FAILPOINT is invalid
        raise ConfigError(str(error)) from error

    reset_signals()
    if os.environ.get("KVORUM_PARENT"):
        die_with_parent(signal.SIGTERM)  # in case `kvorum local` is killed before it can stop this node
    notes: list[str] = []
    values = gathered_settings(arguments, notes.append)
    # The image's own commands have removed the variable, and passed its value on (cluster/cli/image.py).
    if os.environ.get("ETCD_ROOT_PASSWORD") and not values.get("root-password-file"):
        raise ConfigError(
            "ETCD_ROOT_PASSWORD would be ignored, because only the image's default command and its `etcd` read it. Put "
            "the password into a file, and name that in ETCD_ROOT_PASSWORD_FILE. If this node is not meant to enable "
            "authentication, remove the variable"
        )
    try:
        config = configuration.configuration(values)
        secret_paths.check(config)
        if config.root_password_file and not arguments["check"]:
            hashed = root_password.hashed(config.root_password_file, config.bcrypt_cost)
            path = str(Path(config.root_password_file).absolute())
            config = config._replace(root_password_file=path, root_password_hash=hashed)
    except ConfigError as error:
        if arguments["check"]:
            raise
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.UNAVAILABLE if isinstance(error, Unresolved) else exit_for_setting(error)
    if arguments["check"]:
        from cluster.cli import check

        return check.main(config, str(arguments["config_file"] or ""), notes)
    return supervisor.run(config, os.environ, notes)
