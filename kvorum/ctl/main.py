"""kvorumctl, the command line client of a kvorum cluster. Its commands and flags are etcdctl's."""

from __future__ import annotations

import gc
import importlib
import os
import sys
from collections import UserDict
from collections.abc import Sequence
from typing import Any

import click

from kvorum import __version__, errors
from kvorum._shared.cli import progress
from kvorum._shared.cli.interruption import signals_as_interrupts
from kvorum._shared.spelling import closest
from kvorum.ctl.base import passwords, streams
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Group, global_options

API_VERSION = "3.7"
"""The version of etcd's API and of the etcdctl that kvorumctl follows."""

_VERSIONS = f"kvorumctl version: {__version__}\nAPI version: {API_VERSION}"

COMPLETE = "_KVORUMCTL_COMPLETE"
"""The environment variable through which a shell's completion script requests completions."""

# If one of these commands or subcommands ends with an ambiguous error, the message warns that it may have written.
_CHANGES = {"put", "del", "txn", "compaction", "compact", "add", "remove", "update", "promote", "replace"}
_CHANGES |= {"delete", "passwd", "grant-role", "revoke-role", "grant-permission", "revoke-permission"}
_CHANGES |= {"enable", "disable", "grant", "revoke", "disarm", "move-leader", "make-mirror"}


_SECTIONS = {
    "Keys": {
        "put": "kv.commands:put",
        "get": "kv.commands:get",
        "del": "kv.commands:delete",
        "copy": "copying.commands:copy",
        "move": "copying.commands:move",
        "edit": "kv.edit:edit",
        "txn": "kv.commands:txn_command",
        "watch": "kv.watch:watch",
        "ls": "kv.browse:ls",
        "du": "kv.browse:du",
        "grep": "kv.grep:grep",
        "export": "files.commands:export",
        "import": "files.commands:import_keys",
    },
    "History": {
        "history": "history.history:history",
        "diff": "history.undo:diff",
        "undo": "history.undo:undo",
        "compaction": "kv.commands:compaction",
        "compact": "kv.commands:compaction",
    },
    "Leases and locks": {
        "lease": "leases.commands:lease",
        "lock": "leases.locking:lock",
        "elect": "leases.locking:elect",
    },
    "Cluster": {
        "ui": "console.ui:ui",
        "top": "cluster.top:top",
        "check": "cluster.check:check",
        "endpoint": "cluster.maintenance:endpoint",
        "member": "cluster.member:member",
        "move-leader": "cluster.maintenance:move_leader",
        "alarm": "cluster.maintenance:alarm",
        "defrag": "cluster.maintenance:defrag",
        "downgrade": "cluster.maintenance:downgrade",
    },
    "Backups and copies": {
        "snapshot": "backup.snapshot:snapshot",
        "backup": "backup.commands:backup",
        "migrate": "migration.migrate:migrate",
        "make-mirror": "migration.mirror:make_mirror",
    },
    "Access": {"auth": "auth.commands:auth", "user": "auth.commands:user", "role": "auth.commands:role"},
}
"""The sections of --help, in order. Each maps a command's name to its "module:attribute" in kvorum.ctl."""
_COMMANDS = {name: place for section in _SECTIONS.values() for name, place in section.items()}


class _Commands(UserDict[str, Any]):
    """The commands by name, each imported when it is used. Importing them all takes as long as a whole `get`."""

    def __getitem__(self, name: str) -> Any:
        found = self.data[name]
        if isinstance(found, str):
            module, _, attribute = found.partition(":")
            return getattr(importlib.import_module(f"kvorum.ctl.{module}"), attribute)
        return found


class _Program(Group):
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections = {title: list(section) for title, section in _SECTIONS.items()}
        sections["Other"] = [name for name in self.commands if name not in _COMMANDS]
        width = max(map(len, self.commands))
        for title, names in sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), self.commands[name].get_short_help_str()) for name in names])


@click.group(
    "kvorumctl",
    cls=_Program,
    params=global_options(top=True),
    commands=_Commands(_COMMANDS),
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, message=_VERSIONS)
def cli() -> None:
    """The command line client of a kvorum cluster.

    The global options can be given before or after the command. Each can also be set by an environment variable, such
    as KVORUMCTL_COMMAND_TIMEOUT for --command-timeout. etcdctl's ETCDCTL_ variables are read too, with lower
    precedence. Unlike etcdctl, kvorumctl ignores HTTPS_PROXY and always connects directly.

    An empty argument or KVORUMCTL_ variable is refused, because an unset shell variable leaves one. The exceptions are
    values, the arguments of a COMMAND, and those to which etcdctl gives a meaning, as in `get "" --prefix`.

    \b
    Exit codes: 0 success, 1 error, 2 cannot connect, 3 invalid input, 4 unsupported, 5 interrupted, 6 I/O error,
    128 bad arguments. `grep` has grep's exit codes.
    """


@cli.command("version", short_help="Prints the version of kvorumctl")
def version() -> None:
    """Prints the version of kvorumctl and of the etcd API that it implements."""
    print(_VERSIONS)


@cli.command("help", short_help="Shows the help of a command")
@click.argument("names", nargs=-1, metavar="[COMMAND]...")
def show_help(names: tuple[str, ...]) -> None:
    """Shows the help of COMMAND, as --help after it does."""
    with cli.make_context("kvorumctl", [*names, "--help"]) as context:
        cli.invoke(context)


@cli.command("completion", short_help="Generates the completion script for a shell")
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Prints a shell script for tab completion of commands and flags. To install it:

    \b
    bash   kvorumctl completion bash > ~/.local/share/bash-completion/completions/kvorumctl
    zsh    kvorumctl completion zsh > "${fpath[1]}/_kvorumctl"
    fish   kvorumctl completion fish > ~/.config/fish/completions/kvorumctl.fish
    """
    from click import shell_completion

    completion_class = shell_completion.get_completion_class(shell)
    assert completion_class is not None
    print(completion_class(cli, {}, "kvorumctl", COMPLETE).source())


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command. Returns the exit code."""
    args = list(sys.argv[1:] if argv is None else argv)
    if asked := os.environ.get(COMPLETE):
        from click import shell_completion

        return shell_completion.shell_complete(cli, {}, "kvorumctl", COMPLETE, asked)
    if argv is None:
        streams.open_missing()
        passwords.hide(args)
        gc.freeze()  # at exit, collecting the imported modules would take a sixth of a command's time
    try:
        with signals_as_interrupts(), progress.logged():
            code = _run(args)
            sys.stdout.flush()
        return code
    except KeyboardInterrupt:
        return 130  # 128 + SIGINT, as in a shell
    except BrokenPipeError:  # the reader closed the pipe, as in `kvorumctl watch | head`
        streams.drain_output()
        return 141 if _is_grep(args) else Exit.IO  # 128 + SIGPIPE
    except OSError as error:  # such as a full disk under the output
        return _print_error(args, Exit.IO, str(error))


def _run(args: list[str]) -> int:
    try:
        with cli.make_context("kvorumctl", args) as context:
            cli.invoke(context)
    except Failure as failure:
        return _print_error(args, failure.code, failure.text)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), flush=True)
        return Exit.OK
    except click.ClickException as error:
        message = _unknown_flag(error, args) if isinstance(error, click.NoSuchOption) else error.format_message()
        where = error.ctx.command_path if isinstance(error, click.UsageError) and error.ctx else "kvorumctl"
        return _print_error(args, Exit.ERROR, f"{message}\nRun '{where} --help' for usage.")
    except errors.KvorumError as error:
        return _print_error(args, Exit.ERROR, _describe(error, args))
    return Exit.OK


def _unknown_flag(error: click.NoSuchOption, args: Sequence[str]) -> str:
    """The error message for an unknown flag, with the closest known flag as a suggestion.

    For a long flag with one dash, such as -prefix, click reports only -p, so the whole word is taken from `args`.
    """
    word = error.option_name
    if not word.startswith("--"):
        word = next((arg for arg in args if arg.startswith(word)), word)
    params = error.ctx.command.get_params(error.ctx) if error.ctx else []
    flags = [flag for param in params for flag in (*param.opts, *param.secondary_opts) if flag.startswith("--")]
    meant = closest(word.partition("=")[0], flags)
    return f"{error.message} Did you mean '{meant}'?" if meant else error.message


def _describe(error: errors.KvorumError, args: Sequence[str]) -> str:
    if isinstance(error, errors.Ambiguous) and any(word in _CHANGES for word in args) and not _is_grep(args):
        return f"{error.text} (the request may have been done: read before you try again)"
    if error.text.startswith(errors.Unimplemented.text):
        return f"the node's version does not support this request ({error.text})"
    return error.text


def _is_grep(args: Sequence[str]) -> bool:
    """Whether the arguments run `grep`. This also works if click has refused a flag before it found the command."""
    options = [param for param in cli.params if isinstance(param, click.Option)]
    with_value = {name for option in options if not option.is_flag for name in option.opts}
    words = iter(args)
    for word in words:
        if word in with_value:
            next(words, None)
        elif word in cli.commands:
            return word == "grep"
    return False


def _print_error(args: Sequence[str], code: int, text: str) -> int:
    streams.drain_output()
    print(f"Error: {text}", file=sys.stderr)
    return 2 if _is_grep(args) else code  # for grep, 1 means that nothing matches


if __name__ == "__main__":
    sys.exit(main())
