"""kvorumctl, the command line client of a kvorum cluster. Its commands and flags are etcdctl's."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

import click
from click import shell_completion

from kvorum import __version__, errors
from kvorum.ctl import (
    backup,
    browse,
    check,
    cluster,
    kv,
    lease,
    member,
    migrate,
    mirror,
    passwords,
    snapshot,
    top,
    undo,
    users,
    watch,
)
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.options import Command, Group, global_options

API_VERSION = "3.7"
"""The version of etcd's API and of the etcdctl that kvorumctl follows."""

COMPLETE = "_KVORUMCTL_COMPLETE"
"""The environment variable through which a shell's completion script requests completions."""

_CHANGES = {"put", "del", "txn", "compaction", "compact", "add", "remove", "update", "promote", "replace"}
_CHANGES |= {"delete", "passwd", "grant-role", "revoke-role", "grant-permission", "revoke-permission"}
_CHANGES |= {"enable", "disable"}


@click.group(
    "kvorumctl", cls=Group, params=global_options(top=True), context_settings={"help_option_names": ["-h", "--help"]}
)
def cli() -> None:
    """The command line client of a kvorum cluster.

    The global options can be given before or after the command. Each can also be set by an environment variable, such
    as KVORUMCTL_COMMAND_TIMEOUT for --command-timeout. etcdctl's ETCDCTL_ variables are read too, with lower
    precedence.

    \b
    Exit codes: 0 success, 1 error, 2 cannot connect, 3 invalid input, 4 unsupported, 5 interrupted, 6 I/O error,
    128 bad arguments.
    """


@click.command("version", cls=Command, short_help="Prints the version of kvorumctl")
def version() -> None:
    """Prints the version of kvorumctl and of the etcd API that it implements."""
    print(f"kvorumctl version: {__version__}")
    print(f"API version: {API_VERSION}")


@click.command("completion", cls=Command, short_help="Generates the completion script for a shell")
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Prints a shell script for tab completion of commands and flags. To install it:

    \b
    bash   kvorumctl completion bash > ~/.local/share/bash-completion/completions/kvorumctl
    zsh    kvorumctl completion zsh > "${fpath[1]}/_kvorumctl"
    fish   kvorumctl completion fish > ~/.config/fish/completions/kvorumctl.fish
    """
    made = shell_completion.get_completion_class(shell)
    assert made is not None
    print(made(cli, {}, "kvorumctl", COMPLETE).source())


for command in (kv.put, kv.get, kv.delete, kv.txn_command, kv.compaction):
    cli.add_command(command)
cli.add_command(kv.compaction, "compact")
for command in (watch.watch, lease.lock, lease.elect, top.top, cluster.defrag, cluster.move_leader):
    cli.add_command(command)
for command in (browse.ls, browse.du, browse.history, undo.diff, undo.undo, mirror.make_mirror, migrate.migrate):
    cli.add_command(command)
for group in (
    lease.lease,
    cluster.endpoint,
    member.member,
    cluster.alarm,
    cluster.downgrade,
    snapshot.snapshot,
    backup.backup,
    check.check,
    users.auth,
    users.user,
    users.role,
):
    cli.add_command(group)
for last in (version, completion):
    cli.add_command(last)


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command. Returns the exit code."""
    args = list(sys.argv[1:] if argv is None else argv)
    if asked := os.environ.get(COMPLETE):
        return shell_completion.shell_complete(cli, {}, "kvorumctl", COMPLETE, asked)
    if argv is None:
        passwords.hide(args)
    try:
        return _run(args)
    except KeyboardInterrupt:
        return 130  # 128 + SIGINT, as in a shell
    except BrokenPipeError:  # the reader closed the pipe, as in `kvorumctl watch | head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return Exit.IO


def _run(args: list[str]) -> int:
    try:
        with cli.make_context("kvorumctl", args) as context:
            cli.invoke(context)
        sys.stdout.flush()
    except Failure as failure:
        return _print_error(failure.code, failure.text)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), flush=True)
        return Exit.OK
    except click.ClickException as error:
        where = error.ctx.command_path if isinstance(error, click.UsageError) and error.ctx else "kvorumctl"
        return _print_error(Exit.ERROR, f"{error.format_message()}\nRun '{where} --help' for usage.")
    except errors.KvorumError as error:
        return _print_error(Exit.ERROR, _describe(error, args))
    return Exit.OK


def _describe(error: errors.KvorumError, args: Sequence[str]) -> str:
    if isinstance(error, errors.Ambiguous) and any(word in _CHANGES for word in args):
        return f"{error.text} (the request may have been done: read before you try again)"
    if error.text.startswith(errors.Unimplemented.text):
        return f"the node's version does not support this request ({error.text})"
    return error.text


def _print_error(code: int, text: str) -> int:
    sys.stdout.flush()
    print(f"Error: {text}", file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main())
