"""What all commands share: the global flags, the connection to the cluster, and click classes that parse like etcdctl.

The global flags can be given before or after the command, as with etcdctl. They override the environment
(KVORUMCTL_ENDPOINTS, ..., then etcdctl's ETCDCTL_ENDPOINTS, ...). Without endpoints, those in
/etc/kvorum/kvorumctl.env apply with their credentials, if that file is readable. Nothing after -- is a flag.

An endpoint is a native port, which speaks kvorum's own protocol and has no TLS, or a client port with etcd's gRPC API.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, fields
from functools import cache, cached_property
from typing import Any

import click
from click.core import ParameterSource

from kvorum import errors
from kvorum._client.base import adopt_keys, unmonitored
from kvorum.core.client_urls import ClientUrl, GrpcOptions, Tls
from kvorum.core.endpoints import parse
from kvorum.core.hello import KeyRefused
from kvorum.core.login import Token
from kvorum.core.protocols import DEFAULT_CLIENT_PORT, DEFAULT_ENDPOINT, is_native
from kvorum.ctl.base import environment, passwords, unsupported_flags
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.flag_syntax import EndpointsOption, GoFlags
from kvorum.ctl.base.parameter_types import Duration, Endpoints, Revision
from kvorum.ctl.base.printer import FORMATS, Printer
from kvorum.ctl.base.protocols import Protocols
from kvorum.keys import Keyring
from kvorum.sync.client import Client

_SERVER_COMMANDS = {("snapshot", "restore"), ("backup", "restore")}
_FLAGS_GIVEN = "the global flags on the command line"
_ENDPOINTS_GIVEN = "the endpoints are given"
_TIMEOUT_GIVEN = "the command timeout is given"
_NEED_KVORUM = {"undo", "diff", "history", "ls", "du", "top", "migrate"}
_NEED_KVORUM |= {"check health", "backup run", "snapshot rotate", "member replace", "user import"}
_SECRET_FILES = ("key", "curve_server_key", "curve_client_key", "password_file")
_WITHOUT_TLS = {"cacert": "", "cert": "", "key": "", "insecure_transport": True, "insecure_skip_tls_verify": False}
"""The values that the TLS flags have on a plaintext connection. Any other value asks for TLS."""


@dataclass
class Settings:
    """The values of the global flags, with the methods that create clients and printers from them."""

    endpoints: list[str]
    command_timeout: float
    dial_timeout: float
    write_out: str
    hex: bool
    user: str
    password: str
    curve_server_key: str
    curve_client_key: str
    debug: bool
    auth_jwt_token: str = ""
    password_file: str = ""
    has_command_timeout: bool = False
    """Whether the user has set --command-timeout, by the flag or a variable."""
    protocols: Protocols = field(default_factory=Protocols)
    _has_named_endpoints: bool = True
    _login_lock: threading.Lock = field(default_factory=threading.Lock)
    _timeline_ids: dict[int, set[int]] = field(default_factory=dict)
    """The timelines that the command's clients have met at the user's endpoints, by cluster ID."""

    @cached_property
    def _login(self) -> passwords.User | None:
        """The credentials from --auth-jwt-token if it is set, otherwise from --user. None if neither is set.

        May prompt for a password.
        """
        if self.auth_jwt_token:
            if not re.fullmatch("[!-~]+", token := self.auth_jwt_token.strip()):
                raise Failure(Exit.BAD_ARGS, "--auth-jwt-token has characters that no token has")
            return passwords.User("the token's user", Token(token))
        if self.password_file and self.user and ":" not in self.user and not self.password:
            return passwords.User(self.user, passwords.from_file(self.password_file))
        return passwords.user(self.user, self.password)

    @cached_property
    def _keys(self) -> Keyring:
        """The keys for CURVE, the native protocol's encryption, which all clients of the command share.

        They are shared because a long-running command can create a client just while a key file is being replaced.
        """
        return Keyring(self.curve_server_key, self.curve_client_key)

    def printer(self, *, values_only: bool = False) -> Printer:
        return Printer(sys.stdout.buffer, self.write_out, hex=self.hex, values_only=values_only)

    def ignore_format(self) -> None:
        """Warn that --write-out has no effect on this command, unless it is a valid default from the environment."""
        given = "write_out" in click.get_current_context().meta.get(_FLAGS_GIVEN, ())
        if self.write_out != "simple" and (given or self.write_out not in FORMATS):
            warn(f"--write-out={self.write_out} has no effect on this command")

    def client(self, endpoint: str) -> Client:
        """A client that uses only this endpoint. This method is thread-safe."""
        with self._login_lock:  # prompt for the password only once
            login = self._login
        return self._open([endpoint], login)

    def working_client(self, endpoints: list[str]) -> Client:
        """A client that logs in as --user, starts at a working endpoint, and can fail over. Thread-safe."""
        with self._login_lock:
            login = self._login
        return self.client_of(login, endpoints)

    def client_of(self, login: passwords.User | None, endpoints: list[str], follows_members: bool = False) -> Client:
        """A client that starts at a working endpoint, if there is one, and can fail over to the others."""
        if len(endpoints) < 2:
            return self._open(endpoints, login, follows_members)
        from kvorum.ctl.base import failover  # imported lazily to keep startup fast

        def open(endpoints: list[str], *, log_in: bool) -> Client:
            return self._open(endpoints, login, follows_members) if log_in else self._open(endpoints, None)

        return failover.working_client(endpoints, open, self.dial_timeout)

    def _open(self, endpoints: list[str], login: passwords.User | None, follows_members: bool = False) -> Client:
        """Create a client for these endpoints. It uses no others, unless it `follows_members`.

        Raises Failure if an endpoint or a key file is unusable, or if the login would go to a URL without TLS that the
        user has not given, although the user's endpoints have TLS.
        """
        if not self._has_named_endpoints:
            environment.refuse_srv_records(os.environ)
        for endpoint in endpoints:
            if login and self.protocols.is_downgrade(endpoint, self.endpoints):
                text = f"{endpoint} has no TLS: to send it your credentials anyway, add it to --endpoints"
                raise Failure(Exit.BAD_ARGS, text)
        try:
            self._keys.reread()
            client = Client(
                map(self.protocols.endpoint, endpoints),
                timeout=self.command_timeout,
                discover=False,
                spread=False,
                dial_timeout=self.dial_timeout,
                user=login.name if login else None,
                password=login.password if login else None,
            )
        except (ValueError, OSError) as error:
            raise Failure(Exit.BAD_ARGS, str(error)) from None
        adopt_keys(client, self._keys)
        if follows_members:
            client._channel.follow_members(self.protocols.reach(self.endpoints))
        # Behind a tunnel, an advertised address can lead to a local cluster, which must get no password or request.
        named = [parse([self.protocols.endpoint(one)])[0] for one in endpoints if one in self.endpoints]
        client._channel.timelines.share(self._timeline_ids, named)
        return unmonitored(client)

    @contextmanager
    def connected(self, *, follows_members: bool = False) -> Iterator[Client]:
        """Yield a connected client. The time to connect does not count towards --command-timeout.

        With `follows_members`, the client also fails over to the members that the user has not named.

        Raises:
          Failure: no endpoint was reachable, or the password is wrong.
        """
        with ExitStack() as stack:
            try:
                client = stack.enter_context(self.client_of(self._login, self.endpoints, follows_members))
                client.hello(timeout=self.dial_timeout * len(self.endpoints))
            except (errors.Unavailable, errors.AuthFailed, KeyRefused) as error:
                # Without a login, etcdctl connects only for its request, and so reports a failed request.
                by_grpc = all(isinstance(self.protocols.endpoint(one), ClientUrl) for one in self.endpoints)
                text = error.text
                if text == errors.Unreachable.text:  # the first attempt is still waiting, as behind a firewall
                    endpoints = ",".join(map(self.protocols.shown, self.endpoints))
                    text += f": {endpoints}: no answer within {self.dial_timeout:g} s (--dial-timeout)"
                raise Failure(Exit.ERROR if by_grpc and not self._login else Exit.BAD_CONNECTION, text) from None
            except errors.DeadlineExceeded as error:  # not ambiguous: the command has sent nothing yet
                raise Failure(Exit.ERROR, error.text) from None
            if self.debug:
                print(f"connected to {client.via}", file=sys.stderr)
            yield client


class Command(GoFlags):
    """A command that also accepts the global flags, unless it has a flag of the same name."""

    def shared_params(self) -> list[click.Parameter]:
        own = {name for param in self.params for name in param.opts}
        return [param for param in _subcommand_options() if not own & set(param.opts)]


class LineCommand(GoFlags):
    """A parser for `command` in a line of standard input: its own arguments, without --help and global flags."""

    def __init__(self, command: click.Command) -> None:
        own = [param for param in command.params if param.expose_value]
        super().__init__(command.name, params=own, add_help_option=False)


class Group(GoFlags, click.Group):
    """A group of commands. --help lists them in the order of their definition."""

    command_class = Command

    def shared_params(self) -> list[click.Parameter]:
        return [] if self.name == "kvorumctl" else list(_subcommand_options())

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if (self.name, args[0]) in _SERVER_COMMANDS and not ctx.resilient_parsing:
            raise Failure(Exit.ERROR, "a restore runs on each member's machine: use `kvorum snapshot restore`")
        return super().resolve_command(ctx, args)


@cache
def _subcommand_options() -> tuple[click.Parameter, ...]:
    """The global flags after a command's name. All commands share these objects, which hold no values."""
    return tuple(global_options(top=False))


def global_options(*, top: bool) -> list[click.Parameter]:
    """The click options of the global flags. They store their values in the root context's `obj`.

    With `top`, they are for kvorumctl itself, and have the defaults and environment variables. Otherwise they are
    hidden copies for a subcommand, so that a flag can also follow the command's name, where it takes precedence.
    """

    def keep(ctx: click.Context, param: click.Parameter, value: Any) -> None:
        if top or value is not None:
            ctx.find_root().ensure_object(dict)[param.name] = value
        if ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
            ctx.meta.setdefault(_FLAGS_GIVEN, set()).add(param.name)
        if param.name == "endpoints" and ctx.get_parameter_source("endpoints") is not ParameterSource.DEFAULT:
            ctx.meta[_ENDPOINTS_GIVEN] = True
        if param.name == "command_timeout" and ctx.get_parameter_source(param.name) is not ParameterSource.DEFAULT:
            ctx.meta[_TIMEOUT_GIVEN] = True

    def option(*names: str, default: Any, **more: Any) -> click.Option:
        name = names[0].removeprefix("--").replace("-", "_")
        env: dict[str, Any] = {}
        if top:
            # ETCDCTL_ENDPOINTS names etcd's client ports, so settings() reads it separately.
            env["envvar"] = environment.variables(name)[: 1 if name == "endpoints" else 2]
        return (EndpointsOption if name == "endpoints" else click.Option)(
            [*names], default=default if top else None, expose_value=False, callback=keep, hidden=not top, **env, **more
        )

    return [
        option(
            "--endpoints",
            default=DEFAULT_ENDPOINT,
            type=Endpoints(),
            metavar="HOST:PORT,...",
            help="Comma-separated endpoints: native ones (HOST:PORT) or client URLs (http://, https://, unix://). "
            "Give it once; after the command, it overrides one before the command.  "
            f"[default: {DEFAULT_ENDPOINT}, or with TLS {DEFAULT_CLIENT_PORT}]",
        ),
        option(
            "--command-timeout",
            default="5s",
            type=Duration(),
            help="Timeout of a request, not counting the time to connect. Unless it is set, `endpoint hashkv`, "
            "`compaction --physical` and `defrag` wait for as long as the member responds.  [default: 5s]",
        ),
        option(
            "--dial-timeout",
            default="2s",
            type=Duration(),
            help="Timeout for connecting to one endpoint.  [default: 2s]",
        ),
        option(
            "--write-out",
            "-w",
            default="simple",
            metavar="|".join(FORMATS),
            help="Output format. Not every command supports every format.  [default: simple]",
        ),
        option("--hex", default=False, is_flag=True, help="Print keys and values in hexadecimal."),
        option(
            "--user",
            default="",
            metavar="NAME[:PASSWORD]",
            help="Log in as this user. Prompts for the password if none is given.",
        ),
        option(
            "--password",
            default="",
            help="The password for --user. The whole of --user is then the name, even with a colon.",
        ),
        option(
            "--password-file",
            default="",
            metavar="FILE",
            help="Read the password of --user from this file, if none is given.",
        ),
        option("--auth-jwt-token", default="", metavar="TOKEN", help="Use this auth token instead of logging in."),
        option("--cacert", default="", metavar="FILE", help="Verify the server's certificate with this CA bundle."),
        option("--cert", default="", metavar="FILE", help="Authenticate with this TLS client certificate."),
        option("--key", default="", metavar="FILE", help="The private key for --cert."),
        option(
            "--insecure-transport",
            default=True,
            is_flag=True,
            flag_value=True,
            help="With =false, use TLS for HOST:PORT, and trust the system's CAs.",
        ),
        option(
            "--insecure-skip-tls-verify",
            default=False,
            is_flag=True,
            help="Use TLS, but do not verify the server's certificate.",
        ),
        option(
            "--keepalive-time",
            default="2s",
            type=Duration(zero=True),
            help="For gRPC: ping a silent server after this time, but at least 1s. 0 turns it off.  [default: 2s]",
        ),
        option(
            "--keepalive-timeout",
            default="6s",
            type=Duration(zero=True),
            help="For gRPC: how long to wait for the response to a ping.  [default: 6s]",
        ),
        option(
            "--max-request-bytes",
            default=0,
            type=Revision(),
            help="For gRPC: the largest request.  [default: the server's limit]",
        ),
        option(
            "--max-recv-bytes", default=0, type=Revision(), help="For gRPC: the largest response.  [default: 2 GiB]"
        ),
        option(
            "--curve-server-key",
            default="",
            metavar="FILE",
            help="Encrypt the connection with CURVE, using this public key of the cluster (NAME.key).",
        ),
        option(
            "--curve-client-key",
            default="",
            metavar="FILE",
            help="The client's CURVE secret key (NAME.key_secret). Use it with --curve-server-key.",
        ),
        option("--debug", default=False, is_flag=True, help="Print the settings and the chosen endpoint to stderr."),
        *unsupported_flags.options(),
    ]


def settings(ctx: click.Context) -> Settings:
    """Build the running command's Settings from the global flags and the environment.

    The endpoints come from the first of these: --endpoints or KVORUMCTL_ENDPOINTS, ETCDCTL_ENDPOINTS, the local client
    port if a flag asks for TLS, the file of the member on this machine, and the default. Environment variables without
    an effect get a warning.
    """
    values = dict(ctx.find_root().obj)
    given = ctx.meta.get(_FLAGS_GIVEN, set())
    environment.refuse_mistakes(os.environ, values, overridden=given)
    for text in environment.unused(os.environ, values):
        warn(text)
    is_revert = bool(ctx.params.get("revisions"))  # undo --revision, which copy and move print, also works on etcd
    needs_kvorum = ctx.command_path.partition(" ")[2] in _NEED_KVORUM and not is_revert
    protocols = _protocols(values, given, needs_kvorum=needs_kvorum)
    tls_variables = environment.meant_for_kvorumctl(os.environ, _for_tls(values))
    if ctx.meta.get(_ENDPOINTS_GIVEN):
        protocols.tls_variables = tls_variables
    elif etcdctls := environment.etcdctl_endpoints(os.environ, has_tls=protocols.has_tls):
        values["endpoints"] = etcdctls
        protocols.tls_variables = tls_variables
    elif protocols.requires_tls:
        values["endpoints"] = [DEFAULT_CLIENT_PORT]
        protocols.is_default = True
    else:
        member_settings = environment.of_this_member(environment.MEMBER_FILE)  # its credentials go to no other endpoint
        values |= {name: value for name, value in member_settings.items() if not values[name]}
        values["endpoints"] = Endpoints().convert(member_settings.get("endpoints") or values["endpoints"], None, None)
        protocols.is_default = not member_settings.get("endpoints")
    protocols.has_curve = bool(values["curve_server_key"])
    may_use_grpc = protocols.is_default or protocols.requires_tls or not all(map(is_native, values["endpoints"]))
    is_own_token = "auth_jwt_token" in given or "KVORUMCTL_AUTH_JWT_TOKEN" in os.environ
    if values["auth_jwt_token"] and not is_own_token and not may_use_grpc:
        warn("ETCDCTL_AUTH_JWT_TOKEN is ignored: for a native endpoint, set KVORUMCTL_AUTH_JWT_TOKEN")
        values["auth_jwt_token"] = ""
    if {"auth_jwt_token", "user"} <= given and values["auth_jwt_token"] and values["user"]:
        raise Failure(Exit.BAD_ARGS, "give either --user or --auth-jwt-token, not both")
    if (values["user"] or protocols.has_curve) and "auth_jwt_token" not in given:  # the variable may be etcdctl's
        values["auth_jwt_token"] = ""
    if values["debug"]:
        _print_settings(values)
    kept = {each.name: values[each.name] for each in fields(Settings) if each.name in values}
    kept["has_command_timeout"] = _TIMEOUT_GIVEN in ctx.meta
    is_named = _ENDPOINTS_GIVEN in ctx.meta or bool(os.environ.get("ETCDCTL_ENDPOINTS"))
    return Settings(**kept, protocols=protocols, _has_named_endpoints=is_named)


def _protocols(values: dict[str, Any], given: set[str], *, needs_kvorum: bool) -> Protocols:
    """Build the rule that chooses between the native protocol and gRPC, from the values of the global flags.

    `given` names the flags on the command line: only those make TLS mandatory. With `needs_kvorum`, a server that lacks
    kvorum's own methods is refused.
    """
    options = GrpcOptions(
        Tls(values["cacert"], values["cert"], values["key"], verify=not values["insecure_skip_tls_verify"]),
        values["keepalive_time"],
        values["keepalive_timeout"],
        values["max_request_bytes"],
        values["max_recv_bytes"],
        needs_kvorum,
    )
    for_tls = _for_tls(values)
    return Protocols(options, has_tls=bool(for_tls), requires_tls=bool(for_tls & given))


def _for_tls(values: dict[str, Any]) -> set[str]:
    """The names of the flags whose values ask for TLS."""
    return {name for name, plain in _WITHOUT_TLS.items() if values[name] != plain}


def _print_settings(values: dict[str, Any]) -> None:
    shown = values | {name: "***" for name in ("password", "auth_jwt_token") if values[name]}
    secret_files = (name for name in _SECRET_FILES if values[name])
    shown |= {name: "***" for name in secret_files if not os.path.exists(values[name])}  # it may be the secret itself
    shown |= {"user": values["user"].partition(":")[0], "endpoints": ",".join(values["endpoints"])}
    for name, value in sorted(shown.items()):
        print(f"{environment.variables(name)[0]}={value}", file=sys.stderr)


def given_flags(ctx: click.Context) -> dict[str, Any]:
    """The global flags that are on the command line, with their values."""
    return {name: ctx.find_root().obj[name] for name in ctx.meta.get(_FLAGS_GIVEN, ())}


def is_given(name: str) -> bool:
    """Whether this parameter of the running command is on the command line."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def warn_if_given(*names: str, reason: str) -> None:
    """Warn that these parameters of the running command have no effect, if they are on the command line."""
    for param in click.get_current_context().command.params:
        if param.name in names and is_given(param.name):
            warn(f"{param.opts[0]} has no effect {reason}")


def with_settings[F: Callable[..., Any]](function: F) -> F:
    """Decorate a command's function, so that it gets the Settings as its first argument."""

    def run(*args: Any, **kwargs: Any) -> Any:
        return function(settings(click.get_current_context()), *args, **kwargs)

    run.__doc__ = function.__doc__
    run.__name__ = function.__name__
    run.__click_params__ = getattr(function, "__click_params__", [])  # type: ignore[attr-defined]
    return run  # type: ignore[return-value]
