"""The arguments of `kvorum local`."""

from __future__ import annotations

from typing import Any

from cluster.cli.commands.settings import add_settings, given_settings
from cluster.config.settings import BY_NAME

_LOCAL_SETTINGS = (
    "heartbeat-interval",
    "election-timeout",
    "quota-backend-bytes",
    "auto-reclaim",
    "auto-reclaim-min-age",
    "max-request-bytes",
    "max-txn-ops",
    "gateway-processes",
    "initial-cluster-token",
    "log-level",
    "log-format",
)
"""The settings that can be given for all nodes of a local cluster."""


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    local = commands.add_parser(
        "local",
        help="run a whole cluster on this machine, in the foreground",
        description="Run a whole cluster on this machine, in the foreground, for development and tests. A node that "
        "is killed is restarted. By default the nodes serve etcd's API on ports 2379, 22379, 32379 and so on. Each "
        "node uses six consecutive ports: etcd client, peer, native, watch, broadcast, metrics.",
        allow_abbrev=False,
    )
    local.add_argument("--nodes", type=int, default=3, metavar="N", help="number of nodes (default: 3)")
    local.add_argument(
        "--data-dir",
        metavar="DIR",
        help="parent directory of the nodes' data directories (default: a temporary one, which is removed at the end)",
    )
    local.add_argument(
        "--base-port",
        type=int,
        metavar="P",
        help="first port of the first node; each further node starts 20 ports higher; 0 chooses free ports "
        "(default: 2379, 22379, ...)",
    )
    local.add_argument(
        "--control",
        action="store_true",
        help="read the commands `stop NAME` and `start NAME` from standard input, and stop the cluster at end of file",
    )
    add_settings(local, (BY_NAME[name] for name in _LOCAL_SETTINGS), are_gathered=False)
    local.set_defaults(run=_run, is_server=True)


def _run(arguments: dict[str, Any]) -> int:
    from cluster.cli import local
    from cluster.supervisor.process_manager import reset_signals

    reset_signals()
    settings = given_settings(arguments)
    return local.main(arguments["nodes"], arguments["data_dir"], arguments["base_port"], settings, arguments["control"])
