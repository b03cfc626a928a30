"""Small programs that show how to use a cluster of kvorum or etcd. Each can be read in a minute.

    python -m kvorum.examples.NAME [ENDPOINTS] [--cacert FILE] [--cert FILE --key FILE] [--user NAME[:PASSWORD]]

session     keys that disappear when their owner dies
lock        one process at a time, with a fencing token
leader      leader election: when the leader goes, the next candidate takes over
discovery   service discovery
config      a program that follows its configuration while it runs
counter     compare-and-swap
tasks       the recipes in asyncio

Private: the programs are there to be run and read, not imported (docs/reference/python.md).
"""

from __future__ import annotations

import argparse
import getpass
import sys
from collections.abc import Callable
from typing import Any

import kvorum
from kvorum.core.protocols import DEFAULT_ENDPOINT

__all__: list[str] = []


def run(main: Callable[..., None]) -> None:
    """Call an example with the client's arguments from the command line. An error ends the program with one line."""
    options = _client_options()
    try:
        with kvorum.client(**options) as client:
            client.hello(timeout=2)  # a call would wait 10 s for a node
        main(**options)
    except kvorum.errors.Unreachable as error:
        sys.exit(f"{error} (`make up` starts a cluster on this machine)")
    except (kvorum.KvorumError, ValueError) as error:
        sys.exit(str(error))


def _client_options() -> dict[str, Any]:
    parser = argparse.ArgumentParser()
    parser.add_argument(
        "endpoints", nargs="?", default=DEFAULT_ENDPOINT, help="HOST:PORT or client URLs (default: %(default)s)"
    )
    parser.add_argument("--cacert", dest="ca_cert", metavar="FILE", help="the CA of the server's certificate")
    parser.add_argument("--cert", dest="cert_cert", metavar="FILE", help="the client's certificate")
    parser.add_argument("--key", dest="cert_key", metavar="FILE", help="the private key for --cert")
    parser.add_argument("--user", metavar="NAME[:PASSWORD]", help="log in as this user")
    options = vars(parser.parse_args())
    if options["user"]:
        options["user"], has_password, password = options["user"].partition(":")
        options["password"] = password if has_password else getpass.getpass()
    return options
