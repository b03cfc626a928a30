"""Creates and removes the node key: a CURVE key in the data directory, which protects the native ports by default when
etcd's API is restricted (cluster/config/exposure.py). Only clients that can read its file can connect.

The key outlives restarts, so that programs which were given its file keep working. It is not synced: a file that a
crash has damaged is replaced at the next start, and only locks clients out until they read it again.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat

from cluster.config import curve
from cluster.config.curve import Curve
from cluster.config.node import NodeConfig
from cluster.runtime import log
from kvorum.keys import NODE_KEY_NAME


def prepare(config: NodeConfig) -> NodeConfig:
    """Create the node key if `config` needs one and it is missing, or remove it if `config` needs none. Raises OSError.

    Returns `config` with the key's path. On a full disk, where a node still serves reads, a temporary key is created in
    the run directory instead.
    """
    path = os.path.join(config.data_dir, NODE_KEY_NAME)
    if config.curve is None or not config.curve.is_node_key:
        _remove(path)  # clients that have used the key keep using it while its file exists
        return config
    try:
        _create(path)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise OSError(f"cannot write the key of the native ports, {path}: {error.strerror}") from error
        log.warn(f"cannot write {path}: {error.strerror}; the native ports use a temporary key")
        _create(path := os.path.join(config.run_dir, NODE_KEY_NAME))
    log.info(
        f"etcd's API is restricted, so the native ports admit only clients that can read {path}. "
        "Set --listen-native-url to change that"
    )
    return config._replace(curve=Curve(path))


def _create(path: str) -> None:
    with contextlib.suppress(OSError):  # missing or damaged
        if os.stat(path).st_mode & stat.S_IROTH:
            log.warn(f"replacing {path}, because its mode lets every account read it")
        elif curve.read(path).secret:
            return
    _remove(path)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "w") as file:
        file.write(curve.generate()[1])


def _remove(path: str) -> None:
    if os.path.lexists(path):
        os.unlink(path)
