"""The default command of the image: a node whose client ports can be published.

A container whose variables configure its client port, or name a file, gets the usual defaults instead. Open native
ports could bypass its restrictions.

Compose files for Bitnami's image of etcd also have no command. They must not lose their data or their password
silently.
"""

import os
import sys

from kvorum_server import main

_DECISIVE = ("LISTEN_CLIENT_URLS", "CONFIG_FILE")
_DEFAULTS = {
    "LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
    "ADVERTISE_CLIENT_URLS": "http://localhost:2379",
    "LISTEN_NATIVE_URL": "tcp://0.0.0.0:2381",
}


def _is_set(name: str) -> bool:
    return any(os.environ.get(f"{prefix}_{name}") for prefix in ("KVORUM", "ETCD"))


if os.environ.get("ETCD_ROOT_PASSWORD"):
    print(
        "kvorum: ETCD_ROOT_PASSWORD would have no effect: remove it, and use `kvorumctl auth enable`", file=sys.stderr
    )
    sys.exit(64)
if os.path.isdir("/bitnami/etcd") and not _is_set("DATA_DIR"):
    os.environ["ETCD_DATA_DIR"] = "/bitnami/etcd/data"
if not any(map(_is_set, _DECISIVE)):
    os.environ.update({f"KVORUM_{name}": value for name, value in _DEFAULTS.items() if not _is_set(name)})
sys.argv.insert(1, "node")
sys.exit(main())
