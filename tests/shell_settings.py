"""Keeps the settings of the contributor's shell away from the tests and the benchmarks.

These settings are for another cluster: with ETCD_WAL_DIR, a test's node would write into that cluster's folder.
Importing the package `tests` or `ops.bench` removes them from the environment, before any other module reads it. Only
the first process does so, because the variables of its descendants are those that a test has chosen.

What describes the machine stays, because builds and downloads need it: PATH, TMPDIR, compilers, proxies and the
trusted certificates.
"""

from __future__ import annotations

import os

PREFIXES = (
    *("KVORUM_", "KVORUMCTL_", "_KVORUMCTL_", "ETCD_", "ETCDCTL_", "ETCDUTL_"),
    "CHECK_",  # kvorumctl's check of a StatefulSet
    *("AWS_", "BOTO_", "GRPC_", "OTEL_"),
)
NAMES = {
    "ALLOW_NONE_AUTHENTICATION",  # Bitnami's other variables begin with ETCD_
    *("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "RUNTIME_DIRECTORY", "STATE_DIRECTORY"),  # systemd
    *("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "VISUAL", "EDITOR", "BROWSER", "DISPLAY", "WAYLAND_DISPLAY"),
    *("GOMAXPROCS", "GOGC", "GOMEMLIMIT", "GODEBUG"),  # etcd's runtime
}
SWITCHES = {"KVORUM_PYTHON", "KVORUM_BROWSER", "KVORUM_TEST_PACKAGES", "KVORUM_SEQUENCES"}
"""They look like settings, but are meant for the tests."""
NO_AWS_ACCOUNT = {
    "AWS_EC2_METADATA_DISABLED": "true",
    **dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"), os.devnull),
}
"""Without any variables, boto3 would fall back to the account of the user or the machine."""
REMOVED = "TEST_KVORUM_SHELL_SETTINGS_REMOVED"


def is_setting(name: str) -> bool:
    return (name.startswith(PREFIXES) or name in NAMES) and name not in SWITCHES


def remove() -> None:
    if os.environ.get(REMOVED):
        return
    for name in filter(is_setting, list(os.environ)):
        del os.environ[name]
    os.environ.update(NO_AWS_ACCOUNT)
    os.environ[REMOVED] = "1"
