"""Resolves the configuration at startup (cluster/config/node.py), and adds the checks for a first start."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping

from cluster.config import node
from cluster.config.initial_cluster import Unresolved
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.startup import data_dir, etcd_data

RESOLVE_SECONDS, RESOLVE_RETRY_SECONDS = 30.0, 1.0
"""As in etcd: the name of a new pod appears in DNS some seconds after its start."""


def configuration(values: Mapping[str, str]) -> NodeConfig:
    """Validate the settings, waiting for peer host names to resolve if necessary. Raises ConfigError."""
    if values.get("data-dir"):
        return _resolve(values)
    name = values.get("name", "default")
    has_member, etcds = data_dir.has_member(f"{name}.kvorum"), os.path.abspath(f"{name}.etcd")
    try:
        restored = etcd_data.restored(etcds, values.get("wal-dir", "")) if os.path.isdir(etcds) else None
    except OSError as error:
        if not has_member:
            raise ConfigError(f"cannot use {error.filename}: {error.strerror}") from error
        restored = None  # etcd's files may belong to another user
    if not has_member and (restored or data_dir.has_member(etcds)):
        return _resolve({**values, "data-dir": etcds})  # in place, so that a restore script's next run replaces it
    config = _resolve(values)
    if restored and etcd_data.is_newer_than_member(restored, config.data_dir):
        raise ConfigError(etcd_data.second_restore_refusal(restored, config))
    if not has_member and (reason := etcd_data.default_dir_refusal(config)):
        raise ConfigError(reason)
    return config


def _resolve(values: Mapping[str, str]) -> NodeConfig:
    deadline, is_reported = time.monotonic() + RESOLVE_SECONDS, False
    while True:
        try:
            return node.resolve(values)
        except Unresolved as error:
            if time.monotonic() >= deadline:
                raise
            if not is_reported:
                print(f"kvorum: {error}; trying again for {RESOLVE_SECONDS:g} s", file=sys.stderr, flush=True)
                is_reported = True
        time.sleep(RESOLVE_RETRY_SECONDS)
