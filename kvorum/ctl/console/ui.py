"""The command ui. It imports kvorum.ctl.console only when it runs, because that needs an extra and is slow to load."""

from __future__ import annotations

import html
import logging
import os
import secrets
import socket
import sys
import tempfile
import threading
import webbrowser
from contextlib import ExitStack
from pathlib import Path

import click

from kvorum import errors
from kvorum._shared.overview.addresses import is_etcd
from kvorum._shared.overview.survey import CHANGES, Surveyor
from kvorum.ctl.base import advice
from kvorum.ctl.base.connections import Connections
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.sync.client import Client

THREADS = 8
SURVEY_SECONDS_MAX = 1.0


@click.command("ui", cls=Command, short_help="Opens a console for keys, history and the cluster in your browser")
@click.option("--port", default=0, type=click.IntRange(0, 65535), help="The port on 127.0.0.1.  [default: a free one]")
@click.option("--no-browser", is_flag=True, help="Only print the URL.")
@click.option("--read-only", is_flag=True, help="Refuse all changes.")
@with_settings
def ui(settings: Settings, port: int, no_browser: bool, read_only: bool) -> None:
    """Serves a console on this machine until it is interrupted, and opens it in a browser.

    The console is a client with the endpoints and credentials of this command. It listens only on loopback. Its URL has
    a secret, and whoever knows that URL on this machine has your access to the cluster.
    """
    settings.ignore_format()
    try:
        from waitress.server import create_server

        from kvorum.ctl.console import app, review
    except ModuleNotFoundError as error:
        install = f"{advice.quoted(sys.executable)} -m pip install flask waitress"
        raise Failure(Exit.BAD_FEATURE, f"the console needs the extra `ui` ({error}). Run:\n  {install}") from None
    from kvorum.ctl.console.context import Console
    from kvorum.ctl.console.sampler import Sampler
    from kvorum.ctl.console.ticket import SOCKETS, Ticket

    with ExitStack() as stack:
        listener = stack.enter_context(_listen(port))
        client = _connect(settings, stack)
        sampler = None
        hello = client.hello()
        if not is_etcd(hello):
            connections = stack.enter_context(Connections(settings, min(SURVEY_SECONDS_MAX, settings.command_timeout)))
            surveyor = Surveyor(connections.ask, settings.endpoints, changes=CHANGES, callers=True)
            sampler = stack.enter_context(Sampler(surveyor))
            sampler.watch(settings.dial_timeout)  # from its first survey on, it too knows the other members
        endpoints = ", ".join(map(settings.protocols.shown, settings.endpoints))
        user = settings.user if settings.password else settings.user.partition(":")[0]
        secret = secrets.token_urlsafe(24)
        origin = f"http://127.0.0.1:{listener.getsockname()[1]}"
        url = f"{origin}/{secret}/"
        # Clusters with equal settings have equal IDs, and etcd and 0.8.0 report no timeline.
        identity = f"{hello.header.cluster_id} {hello.timeline.id or endpoints}"
        console = Console(client, sampler, endpoints, user, read_only, advice.standalone(settings), identity)
        application = Ticket(app.create(console, secret), url)
        logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # in an outage, it would warn of each request
        server = create_server(
            application, sockets=[listener], threads=THREADS, max_request_body_size=app.REQUEST_BYTES_MAX
        )
        print(url, flush=True)
        print(
            "The console runs at this address. Keep it secret. Ctrl-C stops the console.", file=sys.stderr, flush=True
        )
        if not no_browser and _has_browser():
            # Other users can read the browser's command line, so it gets a one-time URL or a file instead of `url`.
            address = origin + application.path if os.access(SOCKETS, os.R_OK) else _redirecting_file(url, stack)
            threading.Thread(target=webbrowser.open, args=(address,), daemon=True).start()
        server.run()  # returns at an interrupt
        if review.is_applying():
            raise Failure(
                Exit.INTERRUPTED,
                "the console has stopped in the middle of a deletion or an undo. This lists what it has written:\n"
                f"  {advice.command('history', '--limit', '0')}",
            )


def _connect(settings: Settings, stack: ExitStack) -> Client:
    """A client that learns the other members from the first one that it reaches, and fails over to them."""
    try:
        return stack.enter_context(settings.connected(follows_members=True))
    except Failure as failure:
        if not failure.text.startswith(errors.Unreachable.text):
            raise
        remedy = "The console needs one running member at its start. If there are others, add them to --endpoints."
        raise Failure(failure.code, f"{failure.text}\n{remedy}") from None


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise Failure(Exit.ERROR, f"cannot listen on port {port}: {reason}. Omit --port to get a free one") from None


def _has_browser() -> bool:
    """Whether a browser can be opened: on macOS, with a display, or with $BROWSER.

    Otherwise Python would start a text browser in this terminal.
    """
    return sys.platform == "darwin" or any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")))


def _redirecting_file(url: str, stack: ExitStack) -> str:
    """Write a temporary page that redirects to `url`, and return its file:// URL.

    This keeps the secret `url` out of the browser's command line, which other users can read. Linux uses a one-time URL
    instead (kvorum.ctl.console.ticket), which needs /proc.
    """
    page = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-ui-"))) / "open.html"
    page.write_text(f'<!DOCTYPE html><meta http-equiv="refresh" content="0; url={html.escape(url)}">')
    return page.as_uri()
