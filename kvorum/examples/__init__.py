"""Small programs that show how to use a cluster of kvorum or etcd. Each can be read in a minute.

    python -m kvorum.examples.NAME [ENDPOINTS] [--cacert FILE] [--cert FILE --key FILE] [--user NAME[:PASSWORD]]

session     keys that disappear when their owner dies
lock        one process at a time, with a fencing token
leader      leader election: when the leader goes, the next candidate takes over
discovery   service discovery
config      a program that follows its configuration while it runs
counter     compare-and-swap
tasks       the recipes in asyncio

Copy a program to start your own: it uses only public names. The programs themselves are not there to be imported.
"""

from __future__ import annotations

import argparse
import getpass
import inspect
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import kvorum
from kvorum.core.protocols import DEFAULT_ENDPOINT

__all__ = ["run"]


def run(main: Callable[..., None]) -> None:
    """Call a program with the client's arguments from the command line. An error ends the program with one line.

    Args:
      main: either `main(**options)`, which gets the keyword arguments for kvorum.client(), or `main(endpoints)`.
    """
    options = _client_options()
    program = _with_arguments(main, options)
    try:
        with kvorum.client(**options) as client:
            client.hello(timeout=2)  # a call would wait 10 s for a node
        program()
    except kvorum.errors.Unreachable as error:
        sys.exit(f"{error} (`make up` starts a cluster on this machine)")
    except (kvorum.KvorumError, ValueError) as error:
        sys.exit(str(error))


def _with_arguments(main: Callable[..., None], options: dict[str, Any]) -> Callable[[], None]:
    try:
        inspect.signature(main).bind(**options)
    except TypeError:
        if any(value is not None for name, value in options.items() if name != "endpoints"):
            sys.exit("for TLS or a user, define main(**options) and call kvorum.client(**options)")
        return partial(main, options["endpoints"])
    return partial(main, **options)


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
