"""Resolves the configuration at startup (cluster/config/node.py), in the directories that have the data."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping

from cluster.config import node
from cluster.config.discovery import find_members
from cluster.config.initial_cluster import AddressConflict, Unresolved, check_advertised
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.datadir import data_dir, files, ownership, places
from cluster.datadir.observation import observe_node

RESOLVE_SECONDS = 30.0
"""How long a start waits for peer names to appear in DNS.

etcd waits too: the name of a new pod appears in DNS some seconds after its start.
"""
RESOLVE_RETRY_SECONDS = 1.0


def configuration(values: Mapping[str, str]) -> NodeConfig:
    """Validate the settings, and choose the data and WAL directories that they mean. This waits for peer host names to
    resolve if necessary. Raises ConfigError."""
    name = values.get("name", "default")
    given = values.get("data-dir", "")
    wal = values.get("wal-dir", "")
    directory = places.existing(given, name) or places.for_new_data(given, name)
    settings = {**values, "data-dir": str(directory)}
    if wal:
        logs = [one for one in places.candidates(wal, name) if os.path.isdir(one) and not files.is_vacant(str(one))]
        settings["wal-dir"] = str(places.only(logs, "wal-dir") or places.for_new_data(wal, name))
    config = _resolve(find_members(settings))
    # A relative or missing --data-dir can mean several directories. Refuse if another of them has data of etcd that
    # this member has not imported or replaced.
    others = [other for other in places.candidates(given, name) if other != directory]
    if others and files.has_member(directory):
        try:
            data_dir.check_etcd_data(config, others)
        except data_dir.UnusableDataDir as unusable:
            raise ConfigError(f"{unusable}. Or name the directory to use by an absolute --data-dir") from unusable
    return config


def _resolve(values: Mapping[str, str]) -> NodeConfig:
    deadline = time.monotonic() + RESOLVE_SECONDS
    is_reported = False
    while True:
        try:
            return _allowing_a_move(values)
        except Unresolved as error:
            if time.monotonic() >= deadline:
                raise
            if not is_reported:
                print(f"kvorum: {error}; trying again for {RESOLVE_SECONDS:g} s", file=sys.stderr, flush=True)
                is_reported = True
        time.sleep(RESOLVE_RETRY_SECONDS)


def _allowing_a_move(values: Mapping[str, str]) -> NodeConfig:
    """Validate the settings, but let an empty member with --auto-join advertise other addresses than --initial-cluster
    has for it. It may have moved by `member update` before it lost its data, which only its cluster can confirm
    (cluster/replica/identity/auto_join/applicant.py). Raises ConfigError."""
    try:
        config = node.resolve(values)
        is_founder = config.initial_cluster_state == "new" and not config.initial_cluster_error
        if config.auto_join and is_founder and observe_node(config).is_provisional:  # a restart, still without data
            check_advertised(ownership.own_entry(config), config.advertise_peers, values)
    except AddressConflict as conflict:
        config = node.resolve({**values, "initial-cluster-state": "existing"})  # which may have other addresses
        if not config.auto_join:
            raise
        warning = f"{conflict}. So this member founds no cluster, and joins only one that has the advertised URL"
        return config._replace(
            initial_cluster_state="new", address_conflict=str(conflict), warnings=(*config.warnings, warning)
        )
    return config
