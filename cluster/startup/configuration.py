"""Resolves the configuration at startup (cluster/config/node.py), and adds the checks for a first start."""

from __future__ import annotations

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
    config = _resolve(values)
    if values.get("data-dir"):
        return config
    etcds = str(etcd_data.default_dir(config))
    try:
        restored = etcd_data.restored(etcds, config.wal_dir)
        if data_dir.has_member(config.data_dir):
            if restored and etcd_data.is_newer_than_member(restored, config.data_dir):
                raise ConfigError(etcd_data.second_restore_refusal(restored, config))
            return config
    except OSError as error:
        if data_dir.has_member(config.data_dir):
            return config  # etcd's files may belong to another user
        raise ConfigError(f"cannot use {error.filename}: {error.strerror}") from error
    if restored or data_dir.has_member(etcds):  # in place, so that the next run of a restore script replaces the data
        return _resolve({**values, "data-dir": etcds})
    if reason := etcd_data.default_dir_refusal(config):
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
