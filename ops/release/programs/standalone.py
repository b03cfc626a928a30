"""The default command of the image: a node whose client ports can be published.

A container whose variables configure its client port, or name a file, gets the usual defaults instead. Open native
ports could bypass its restrictions.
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


if not any(map(_is_set, _DECISIVE)):
    os.environ.update({f"KVORUM_{name}": value for name, value in _DEFAULTS.items() if not _is_set(name)})
sys.argv.insert(1, "node")
sys.exit(main())
