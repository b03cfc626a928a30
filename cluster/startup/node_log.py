"""Sets up logging in the supervisor. The other processes inherit the result (log.inherit)."""

from __future__ import annotations

import os
from collections.abc import Sequence

from cluster.config.node import NodeConfig
from cluster.runtime import log


def start(config: NodeConfig, warnings: Sequence[str]) -> NodeConfig:
    """Open the log, write `warnings` to it, and start its rotation.

    Returns `config` with the outputs that are in use. As etcd does, a node with --enable-log-rotation creates the
    directory of its log, and serves even if it can't write the file: then it logs to stderr. Without rotation a file
    that can't be opened raises OSError.
    """
    all_warnings = list(warnings)
    if config.log_rotation is not None:
        outputs = dict.fromkeys(_usable(output, all_warnings) for output in config.log_outputs)
        config = config._replace(log_outputs=tuple(outputs))
    log.setup(config.name, config.log_level, config.log_format, config.log_outputs)
    for warning in all_warnings:
        log.warn(warning)
    files = [output for output in config.log_outputs if output not in log.STANDARD]
    if config.log_rotation is not None and files:
        from cluster.startup import log_rotation

        log_rotation.start(files, config.log_rotation)
    return config


def _usable(output: str, warnings: list[str]) -> str:
    if output in log.STANDARD:
        return output
    try:
        os.makedirs(os.path.dirname(output), mode=0o755, exist_ok=True)
        log.Output(output).close()
    except OSError as error:
        warnings.append(f"cannot write the log to {output} (--log-outputs): {error.strerror}; it goes to stderr")
        return "stderr"
    return output
