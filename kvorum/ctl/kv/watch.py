"""The `watch` command: prints events as they arrive, and optionally runs a command for each.

With -i, it reads lines from standard input and starts a watch for each. A line is
`watch [--prefix] [--rev N] [--prev-kv] [--progress-notify] KEY [RANGE_END] [-- COMMAND ARG...]`, or `progress`, which
requests a progress notification for every watch. Any other line prints an error and is skipped. An unknown flag or the
end of the input ends the program with an error. etcdctl behaves the same way.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import click

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._connections.waiting import Wakeup
from kvorum.core.watch import WatchOptions
from kvorum.ctl.base import child_command, environment, go_format
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, warn_if_given, with_settings
from kvorum.ctl.base.parameter_types import Bytes, Revision
from kvorum.ctl.base.printer import Printer
from kvorum.ctl.kv import txn_parser
from kvorum.results import PutEvent, WatchResponse
from kvorum.sync.client import Client

EMPTY_RANGE = "mvcc: watcher range is empty"
EXCLUSIVE = "`range_end` and `--prefix` are mutually exclusive"


class WatchCommand(Command):
    """The parser of `watch`, which takes everything after -- as the command to run."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        ctx.meta["command"] = args[at + 1 :]
        if at == len(args) - 1:
            raise Failure(Exit.BAD_ARGS, "bad number of arguments (found separator --, but no commands)")
        return super().parse_args(ctx, args[:at])


class _Line(WatchCommand):
    """The parser for a line of the interactive mode. It does not accept the global flags."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, add_help_option=False, **kwargs)
        self.params = [param for param in self.params if param.expose_value]


def _watch_options[F: Callable[..., Any]](function: F) -> F:
    """Add the flags and arguments of `watch` to a command."""
    for decorate in (
        click.option("--progress-notify", is_flag=True, help="Also print progress notifications."),
        click.option("--prev-kv", is_flag=True, help="Also print the key-value pair before each change."),
        click.option(
            "--rev",
            default=0,
            type=Revision(),
            help="Start at this revision, replaying the history since then.  [default: now]",
        ),
        click.option("--prefix", is_flag=True, help="Watch all keys that start with KEY."),
        click.option(
            "--interactive", "-i", is_flag=True, help="Read watch requests from standard input, one per line."
        ),
        click.argument("words", nargs=-1, type=Bytes(), metavar="[KEY] [RANGE_END] [-- COMMAND ARG...]"),
    ):
        function = decorate(function)
    return function


@click.command("watch", cls=_Line)
@_watch_options
def _line(**_: Any) -> None:
    """Parses a line of the interactive mode."""


class WatchArguments(NamedTuple):
    """What to watch, and the command to run for each event."""

    key: bytes
    options: WatchOptions
    command: Sequence[str]


def _watch_arguments(context: click.Context) -> WatchArguments:
    """The key, the options and the command of a parsed `watch`.

    Raises:
      Failure: the arguments do not name a key or a range.
    """
    params = context.params
    words = _words(params["words"])
    key = words[0]
    end = words[1] if len(words) == 2 else None
    if params["prefix"] and end is not None:
        raise Failure(Exit.BAD_ARGS, EXCLUSIVE)
    if params["prefix"]:
        key, end = txn.prefix_range(key)
    options = WatchOptions(
        range_end=end,
        start_revision=params["rev"],
        prev_kv=params["prev_kv"],
        progress_notify=params["progress_notify"],
    )
    return WatchArguments(key, options, context.meta["command"])


def _from_environment() -> tuple[bytes, bytes]:
    """The key and the range end, both from kvorumctl's variables or both from etcdctl's. Empty if not set."""
    for prefix in environment.PREFIXES:
        key, end = (os.fsencode(os.environ.get(prefix + name, "")) for name in ("WATCH_KEY", "WATCH_RANGE_END"))
        if end and not key:
            text = f"{prefix}WATCH_KEY is empty but got {prefix}WATCH_RANGE_END={go_format.quote(end)}"
            raise Failure(Exit.BAD_ARGS, text)
        if key:
            return key, end
    return b"", b""


def _words(words: Sequence[bytes]) -> Sequence[bytes]:
    """The key and perhaps the range end, from the command line or the environment."""
    key, end = _from_environment()
    if key and words:
        raise Failure(Exit.BAD_ARGS, "bad number of arguments (found conflicting environment key)")
    if key:
        return [key, end] if end else [key]
    if not words:
        raise Failure(Exit.BAD_ARGS, "bad number of arguments")
    return words if len(words) == 2 else words[:1]  # etcdctl uses the first if there are more than two


@click.command("watch", cls=WatchCommand, short_help="Watches events on keys or prefixes")
@_watch_options
@with_settings
def watch(settings: Settings, interactive: bool, **_: Any) -> None:
    """Prints each change of KEY, or of the keys in the range [KEY, RANGE_END), until interrupted.

    If COMMAND is given, it runs for each change, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and
    ETCD_WATCH_VALUE in its environment. KEY and RANGE_END can also be set by the environment variables
    KVORUMCTL_WATCH_KEY and KVORUMCTL_WATCH_RANGE_END.

    With -i, each line of standard input starts a watch: `watch [FLAGS] KEY [RANGE_END] [-- COMMAND ARG...]`. The line
    `progress` prints the revision up to which each watch has delivered all events.
    """
    printer = settings.printer()
    printer.refuse("table")
    if interactive:
        warn_if_given("prefix", "rev", "prev_kv", "progress_notify", reason="with -i: put it into the lines")
        with settings.connected() as client:
            _Session(client, printer).run()
        return
    arguments = _watch_arguments(click.get_current_context())
    with settings.connected() as client:
        try:
            responses, _cancel = client.watch_response(arguments.key, **arguments.options)
            for response in responses:
                _show(printer, response, arguments.command)
        except (ValueError, errors.Refused) as error:
            _print_cancelled(printer, error)
            raise Failure(Exit.INTERRUPTED, "watch is canceled by the server") from None


def _print_cancelled(printer: Printer, error: Exception) -> None:
    """Print why a watch ended. A ValueError means an empty range, which the client itself refuses."""
    why = error.text if isinstance(error, errors.KvorumError) else EMPTY_RANGE
    found = getattr(error, "response", None)
    response = found if isinstance(found, pb.WatchResponse) else None
    if response is not None and not isinstance(error, errors.Compacted):
        why = response.cancel_reason or why  # etcdctl prints the server's text unchanged
    print(f"watch was canceled ({why})", file=sys.stderr, flush=True)
    printer.watch_canceled(response)


def _show(printer: Printer, response: WatchResponse, command: Sequence[str]) -> None:
    """Print a response and run the command for each event. Raises click's Exit if the command fails."""
    printer.watch(response)
    if not command:
        return
    for event in response.events:
        variables = {
            "ETCD_WATCH_REVISION": str(response.header.revision),
            "ETCD_WATCH_EVENT_TYPE": '"PUT"' if isinstance(event, PutEvent) else '"DELETE"',
            "ETCD_WATCH_KEY": go_format.quote(event.key),
            "ETCD_WATCH_VALUE": go_format.quote(event.value),
        }
        error = child_command.run(command, variables).error
        if error:
            shown = " ".join(go_format.quote(os.fsencode(word)) for word in command)
            print(f"command [{shown}] error ({error})", file=sys.stderr, flush=True)
            raise click.exceptions.Exit(Exit.ERROR)


# ---- interactive


class _Session:
    """The interactive mode. The client's watch thread prints the events and runs the commands, one response at a time.
    A failure there ends the program."""

    def __init__(self, client: Client, printer: Printer) -> None:
        self._client = client
        self._printer = printer
        self._failure: BaseException | None = None
        self._failed = Wakeup()

    def run(self) -> None:
        """Run until something fails. The end of the input is a failure, too."""
        for line in _lines(sys.stdin.fileno(), self._failed.fd):
            self._do(line.decode("utf-8", "surrogateescape"))
        if self._failure is not None:
            raise self._failure
        raise Failure(Exit.INVALID_INPUT, "error reading watch request line: EOF")

    def _do(self, line: str) -> None:
        words = [os.fsdecode(word) for word in txn_parser.words(line)]
        if not words:
            _print_error(f"Invalid command: {line} (watch and progress supported)")
        elif words[0] == "progress":
            self._client.request_progress()
        elif words[0] != "watch":
            _print_error(f"Invalid command {line} (only support watch)")
        elif len(words) == 1 and not _from_environment()[0]:
            _print_error(f"Invalid command {line} (command type or key is not provided)")
        else:
            self._watch(line, words[1:])

    def _watch(self, line: str, words: list[str]) -> None:
        try:
            with _line.make_context("watch", words) as context:
                arguments = _watch_arguments(context)
        except click.UsageError as error:
            raise Failure(Exit.BAD_ARGS, error.format_message()) from None
        except Failure as failure:
            # --prefix with a range end only skips the line. Other mistakes in the arguments end the program.
            if failure.text != EXCLUSIVE:
                raise
            _print_error(f"Invalid command {line} ({failure.text})")
            return

        def on_response(what: WatchResponse | errors.KvorumError) -> None:
            try:
                if isinstance(what, errors.KvorumError):
                    _print_cancelled(self._printer, what)
                else:
                    _show(self._printer, what, arguments.command)
            except BaseException as failure:  # the thread that reads lines raises it
                self._failure = failure
                self._failed.notify()

        try:
            self._client.add_watch_callback(arguments.key, on_response, **arguments.options)
        except (ValueError, errors.Refused) as error:
            _print_cancelled(self._printer, error)


def _print_error(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _lines(fd: int, stop: int) -> Iterator[bytes]:
    """The lines that are read from `fd`, until it ends or `stop` is readable. An unfinished last line is dropped."""
    rest = b""
    while stop not in select.select([fd, stop], [], [])[0]:
        chunk = os.read(fd, 1 << 16)
        if not chunk:
            return
        *lines, rest = (rest + chunk).split(b"\n")
        yield from lines
