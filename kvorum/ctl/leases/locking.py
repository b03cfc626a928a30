"""The commands lock and elect, which hold a lease until they are interrupted or a command has ended.

As in etcdctl, SIGINT and SIGTERM end a wait, and have no effect at other times. So they cut short neither the command
that runs under a lock, nor the release.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType

import click

from kvorum import errors
from kvorum.ctl.base import child_command
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.base.printer import Printer
from kvorum.recipes import Election, Hold, Lock, LockLost, NotLeading
from kvorum.sync.client import Client

LOCK_TTL_SECONDS = 10
ELECT_TTL_SECONDS = 60

_INTERRUPTS = (signal.SIGINT, signal.SIGTERM)
_FROM_TERMINAL = [number for number in signal.Signals if number.name in ("SIGHUP", "SIGQUIT")]  # Windows has neither


class _Interrupted(BaseException):
    """Raised by SIGINT or SIGTERM during a wait."""


@contextmanager
def _handling(numbers: Iterable[int], handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    """Call `handler` for these signals while the block runs."""
    before = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, earlier in before.items():
            signal.signal(number, earlier)


def _ignore(number: int, frame: FrameType | None) -> None:
    """Do nothing. Unlike SIG_IGN, a handler is not inherited by a child process."""


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Raise _Interrupted, and ignore further signals while the stack unwinds."""
    for each in _INTERRUPTS:
        signal.signal(each, _ignore)
    raise _Interrupted


@contextmanager
def _until_interrupted() -> Iterator[None]:
    """Let SIGINT and SIGTERM end the block without an error."""
    with suppress(_Interrupted), _handling(_INTERRUPTS, _interrupt):
        yield


@contextmanager
def _failing_if_interrupted() -> Iterator[None]:
    """Let SIGINT and SIGTERM end the block with etcdctl's error."""
    try:
        with _handling(_INTERRUPTS, _interrupt):
            yield
    except _Interrupted:
        raise Failure(Exit.ERROR, "context canceled") from None


class _WithCommand(Command):
    """The parser of `lock`, which takes everything after the lock's name as the command to run.

    As with etcdctl, kvorumctl's own flags are recognised anywhere before a --. Other flags, which etcdctl refuses,
    belong to the command.
    """

    ignore_unknown_options = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        after_dashes = args[args.index("--") + 1 :] if "--" in args else []
        rest = super().parse_args(ctx, args)
        name = ctx.params.get("name") or ""
        is_before_dashes = len(ctx.params.get("command") or ()) >= len(after_dashes)
        if is_before_dashes and name.startswith("--"):  # a mistyped flag is not the name of a lock
            raise click.NoSuchOption(name, ctx=ctx)
        return rest


@click.command("lock", cls=_WithCommand, short_help="Acquires a named lock")
@click.option(
    "--ttl",
    default=LOCK_TTL_SECONDS,
    show_default=True,
    help="TTL of the lock's lease in seconds: a crashed holder loses the lock after this time.",
)
@click.argument("name", required=False, metavar="LOCKNAME")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[COMMAND ARG...]")
@with_settings
def lock(settings: Settings, ttl: int, name: str | None, command: tuple[str, ...]) -> None:
    """Acquires the lock LOCKNAME, prints its key, and holds the lock until interrupted. An interruption during the wait
    for the lock is an error.

    With COMMAND, holds the lock until COMMAND has ended, and exits with its exit code, or with 1 if COMMAND has
    succeeded but the lock was lost meanwhile. Signals are not passed on: to stop COMMAND, signal it or the process
    group, as Ctrl-C does. COMMAND has no standard input. It finds the lock's key in the environment variable
    ETCD_LOCK_KEY and the fencing token in ETCD_LOCK_REV.
    """
    if name is None:
        raise Failure(Exit.BAD_ARGS, "lock takes a lock name argument and an optional command to execute")
    printer = settings.printer()
    with settings.connected() as client, _handling(_INTERRUPTS, _ignore):
        wanted = Lock(client, os.fsencode(name), ttl, on_lost=_warn_of_loss if command else None)
        try:
            with _failing_if_interrupted():
                hold = wanted.take()
        except LockLost as lost:
            raise Failure(Exit.ERROR, str(lost)) from None
        if command:
            _run(hold, command)
            return
        with hold, _until_interrupted():
            printer.get(client.get_response(hold.key))
            hold.wait_lost()
            raise Failure(Exit.ERROR, "session expired")


def _warn_of_loss(_: Hold) -> None:
    warn("the lock is lost, but the command is still running")


def _run(hold: Hold, command: tuple[str, ...]) -> None:
    """Run the command, and then release the lock. Returns only if it has succeeded with the lock held throughout."""
    variables = {"ETCD_LOCK_KEY": hold.key.decode("utf-8", "surrogateescape"), "ETCD_LOCK_REV": str(hold.token)}
    # The command may outlive a hangup, which ends etcdctl and so frees its lock. Under nohup, it inherits SIG_IGN.
    fatal = [number for number in _FROM_TERMINAL if signal.getsignal(number) != signal.SIG_IGN]
    with _handling(fatal, _ignore):
        code, error = child_command.run(command, variables)
        try:
            was_held = hold.release()
        except errors.KvorumError as failure:
            if not error:
                raise Failure(Exit.ERROR, f"the command has ended, but the release failed: {failure.text}") from None
    if error:
        print(f"Error: {error}", file=sys.stderr)
        raise click.exceptions.Exit(code)
    if not was_held:
        raise Failure(Exit.ERROR, "the lock was lost before the command ended")


@click.command("elect", cls=Command, short_help="Observes and participates in leader election")
@click.option("--listen", "-l", is_flag=True, help="Do not campaign; print the current leader and each new one.")
@click.argument("name", required=False, type=Bytes(), metavar="ELECTION-NAME")
@click.argument("proposal", nargs=-1, type=Bytes(), metavar="[PROPOSAL]")
@with_settings
def elect(settings: Settings, listen: bool, name: bytes | None, proposal: tuple[bytes, ...]) -> None:
    """Campaigns in the election ELECTION-NAME with the value PROPOSAL. After winning, prints the leader key and the
    proposal, and remains the leader until interrupted. An interruption before it has won is an error."""
    if name is None or len(proposal) > 1:
        text = "elect takes one election name argument and an optional proposal argument"
        raise Failure(Exit.BAD_ARGS, text)
    if listen and proposal:
        raise Failure(Exit.BAD_ARGS, "proposal given but -l is set")
    if not listen and not proposal:
        raise Failure(Exit.BAD_ARGS, "no proposal argument but -l not set")
    printer = settings.printer()
    with settings.connected() as client, _handling(_INTERRUPTS, _ignore):
        if listen:
            with _until_interrupted():
                for leader in Election(client, name).observe_response():
                    printer.get(leader)
        else:
            _lead(client, printer, name, proposal[0])


def _lead(client: Client, printer: Printer, name: bytes, proposal: bytes) -> None:
    """Win the election, and lead until interrupted."""
    with Election(client, name, ELECT_TTL_SECONDS) as election:
        try:
            with _failing_if_interrupted():
                election.campaign(proposal)
        except NotLeading as lost:
            raise Failure(Exit.ERROR, str(lost)) from None
        with _until_interrupted():
            printer.get(election.leader_response())
            election.wait_lost()
            raise Failure(Exit.ERROR, "elect: session expired")
