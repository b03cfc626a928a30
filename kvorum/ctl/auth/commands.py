"""Authentication commands: auth, user and role. Their arguments and output are etcdctl's."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import click

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import progress
from kvorum.ctl.backup.snapshot import open_snapshot
from kvorum.ctl.base import go_format, passwords
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.base.printer import Printer

ROOT = "root"
PERMISSIONS = ("read", "write", "readwrite")


def _words(words: tuple[str, ...], count: int, otherwise: str) -> tuple[str, ...]:
    if len(words) != count:
        raise Failure(Exit.BAD_ARGS, otherwise)
    return words


# ---- auth


@click.group("auth", cls=Group, short_help="Enables or disables authentication")
def auth() -> None:
    """Turns authentication on and off. While it is on, clients must log in and are limited to their roles'
    permissions."""


@auth.command("enable", cls=Command, short_help="Enables authentication")
@click.argument("words", nargs=-1, metavar="")
@with_settings
def enable(settings: Settings, words: tuple[str, ...]) -> None:
    """Enables authentication. The user root must exist. It is granted the role root if necessary."""
    settings.ignore_format()
    _words(words, 0, "auth enable command does not accept any arguments")
    with settings.connected() as client:
        try:
            client.enable_auth()
        except errors.RootRoleNotExist:
            if ROOT not in client.list_roles():
                client.add_role(ROOT)
            client.grant_role(ROOT, ROOT)
            client.enable_auth()
    print("Authentication Enabled")


@auth.command("disable", cls=Command, short_help="Disables authentication")
@click.argument("words", nargs=-1, metavar="")
@with_settings
def disable(settings: Settings, words: tuple[str, ...]) -> None:
    """Disables authentication. Users and roles are kept."""
    settings.ignore_format()
    _words(words, 0, "auth disable command does not accept any arguments")
    with settings.connected() as client:
        client.disable_auth()
    print("Authentication Disabled")


@auth.command("status", cls=Command, short_help="Returns authentication status")
@click.argument("words", nargs=-1, metavar="")
@with_settings
def status(settings: Settings, words: tuple[str, ...]) -> None:
    """Prints whether authentication is enabled, and the revision of users and roles."""
    _words(words, 0, "auth status command does not accept any arguments")
    printer = settings.printer()
    printer.refuse("fields", "table")
    with settings.connected() as client:
        answer = client.auth_status()
    enabled = "true" if answer.enabled else "false"
    printer.answer(answer, f"Authentication Status: {enabled}\nAuthRevision: {answer.authRevision}")


# ---- user


@click.group("user", cls=Group, short_help="Manages users")
def user() -> None:
    """Manages users, their passwords and their roles."""


interactive_flag = click.option(
    "--interactive/--no-interactive",
    default=True,
    help="Prompt for the password twice (the default), or read it once from standard input.",
)


def _new_password(name: str, interactive: bool) -> str:
    return passwords.confirmed(name) if interactive else passwords.word()


@user.command("add", cls=Command, short_help="Adds a new user")
@click.argument("words", nargs=-1, metavar="NAME[:PASSWORD]")
@interactive_flag
@click.option(
    "--new-user-password", "given", default="", metavar="PASSWORD", help="The new user's password, instead of a prompt."
)
@click.option("--no-password", is_flag=True, help="Create a user that cannot log in with a password.")
@with_settings
def add(settings: Settings, words: tuple[str, ...], interactive: bool, given: str, no_password: bool) -> None:
    """Adds the user NAME, without any roles. Prompts for the password if none is given."""
    (name,) = _words(words, 1, "user add command requires user name as its argument")
    printer = _printer(settings)
    password = given
    if no_password and given:
        raise Failure(Exit.BAD_ARGS, "give either --new-user-password or --no-password, not both")
    if not (no_password or given):
        name, colon, password = name.partition(":")
        if colon and not name:
            raise Failure(Exit.BAD_ARGS, "empty user name is not allowed")
        if colon and not password:
            raise Failure(Exit.BAD_ARGS, "empty password: give one after the colon, or use NAME --no-password")
        if not colon:
            password = _new_password(name, interactive)
    with settings.connected() as client:
        answer = client.add_user(name, password, no_password=no_password)
    printer.answer(answer, f"User {name} created")


@user.command("delete", cls=Command, short_help="Deletes a user")
@click.argument("words", nargs=-1, metavar="NAME")
@with_settings
def delete(settings: Settings, words: tuple[str, ...]) -> None:
    """Deletes the user NAME."""
    (name,) = _words(words, 1, "user delete command requires user name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.remove_user(name), f"User {name} deleted")


@user.command("get", cls=Command, short_help="Gets detailed information of a user")
@click.argument("words", nargs=-1, metavar="NAME")
@click.option("--detail", is_flag=True, help="Show the permissions of the user's roles.")
@with_settings
def get(settings: Settings, words: tuple[str, ...], detail: bool) -> None:
    """Prints the roles of the user NAME."""
    (name,) = _words(words, 1, "user get command requires user name as its argument")
    printer = _printer(settings)
    if not detail:
        printer.refuse("fields")
    with settings.connected() as client:
        answer = client.get_user_response(name)
        if not detail:
            printer.answer(answer, f"User: {name}\nRoles:" + "".join(f" {role}" for role in answer.roles))
            return
        print(f"User: {name}", flush=True)
        for role in answer.roles:
            print(flush=True)
            _print_role(printer, role, client.get_role_response(role))


@user.command("import", cls=Command, short_help="Adds the users and roles of a snapshot")
@click.argument("filename", nargs=-1, type=click.Path(path_type=Path), metavar="FILENAME")
@with_settings
def import_users(settings: Settings, filename: tuple[Path, ...]) -> None:
    """Imports the roles and users from the etcd or kvorum snapshot FILENAME, with their permissions and passwords. An
    existing user keeps its password and is also granted its roles from the snapshot. The command is safe to repeat."""
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "user import requires the name of a snapshot file")
    printer = settings.printer()
    with open_snapshot(filename[0]) as database:
        roles, users = _auth_of(database)
    existed = 0
    refused = []
    with settings.connected() as client, progress.clock("Importing"):
        for name, permissions in roles.items():
            progress.count(1, "roles")
            with suppress(errors.RoleExists):
                client.add_role(name)
            for permission in permissions:
                client.grant_permission(name, *permission)
        for name, user in users.items():
            progress.count(1, "users")
            try:
                if user.options.no_password or not user.password:  # without a hash, nobody can log in
                    client.add_user(name, no_password=True)
                else:
                    client.add_user(name, hash=user.password)
            except errors.UserExists:
                existed += 1
            except errors.Refused as error:  # a hash that can't be used
                if name not in client.list_users():
                    refused.append(f"{name}: {error.text}")
                    continue
                existed += 1
            for role in user.roles:
                client.grant_role(name, role)
    simple = f"{len(roles)} roles and {len(users)} users, of which {existed} existed and keep their passwords"
    printer.counts({"Roles": len(roles), "Users": len(users), "Existed": existed}, simple)
    if refused:
        raise Failure(Exit.ERROR, f"these users could not be added: {'; '.join(refused)}")


def _auth_of(database: Database) -> tuple[dict[str, list[tuple[str, bytes, bytes]]], dict[str, pb.User]]:
    """The roles and the users, each by name. A role is a list of permissions as grant_permission takes them."""
    rows = {
        name: [value for _, value in database.entries(name)] for name in database.buckets if name.startswith(b"auth")
    }
    roles = [pb.Role.FromString(value) for value in rows.get(b"authRoles", ())]
    users = [pb.User.FromString(value) for value in rows.get(b"authUsers", ())]
    if any(one.permType not in pb.Permission.Type.values() for role in roles for one in role.keyPermission):
        raise Damaged("a permission has an unknown type")
    kind = pb.Permission.Type.Name
    return (
        {
            role.name.decode(): [(kind(one.permType).lower(), one.key, one.range_end) for one in role.keyPermission]
            for role in roles
        },
        {user.name.decode(): user for user in users},
    )


@user.command("list", cls=Command, short_help="Lists all users")
@click.argument("words", nargs=-1, metavar="")
@with_settings
def list_users(settings: Settings, words: tuple[str, ...]) -> None:
    """Prints the names of all users."""
    _words(words, 0, "user list command requires no arguments")
    printer = _printer(settings)
    printer.refuse("fields")
    with settings.connected() as client:
        answer = client.list_users_response()
        printer.answer(answer, "\n".join(answer.users))


@user.command("passwd", cls=Command, short_help="Changes password of user")
@click.argument("words", nargs=-1, metavar="NAME")
@interactive_flag
@with_settings
def passwd(settings: Settings, words: tuple[str, ...], interactive: bool) -> None:
    """Changes the password of the user NAME. This invalidates the user's auth tokens."""
    (name,) = _words(words, 1, "user passwd command requires user name as its argument")
    printer = _printer(settings)
    password = _new_password(name, interactive)
    with settings.connected() as client:
        printer.answer(client.change_password(name, password), "Password updated")


@user.command("grant-role", cls=Command, short_help="Grants a role to a user")
@click.argument("words", nargs=-1, metavar="USER ROLE")
@with_settings
def grant_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Grants the role ROLE to the user USER."""
    name, role = _words(words, 2, "user grant command requires user name and role name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.grant_role(name, role), f"Role {role} is granted to user {name}")


@user.command("revoke-role", cls=Command, short_help="Revokes a role from a user")
@click.argument("words", nargs=-1, metavar="USER ROLE")
@with_settings
def revoke_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Revokes the role ROLE from the user USER."""
    name, role = _words(words, 2, "user revoke-role requires user name and role name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.revoke_role(name, role), f"Role {role} is revoked from user {name}")


def _printer(settings: Settings) -> Printer:
    printer = settings.printer()
    printer.refuse("table")
    return printer


# ---- role


@click.group("role", cls=Group, short_help="Manages roles and their permissions")
def role() -> None:
    """Manages roles. A role is a set of read and write permissions for key ranges."""


@role.command("add", cls=Command, short_help="Adds a new role")
@click.argument("words", nargs=-1, metavar="NAME")
@with_settings
def add_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Adds the role NAME, without any permissions."""
    (name,) = _words(words, 1, "role add command requires role name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.add_role(name), f"Role {name} created")


@role.command("delete", cls=Command, short_help="Deletes a role")
@click.argument("words", nargs=-1, metavar="NAME")
@with_settings
def delete_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Deletes the role NAME, and revokes it from all users."""
    (name,) = _words(words, 1, "role delete command requires role name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.remove_role(name), f"Role {name} deleted")


@role.command("get", cls=Command, short_help="Gets detailed information of a role")
@click.argument("words", nargs=-1, metavar="NAME")
@with_settings
def get_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Prints the permissions of the role NAME."""
    (name,) = _words(words, 1, "role get command requires role name as its argument")
    printer = _printer(settings)
    with settings.connected() as client:
        _print_role(printer, name, client.get_role_response(name))


@role.command("list", cls=Command, short_help="Lists all roles")
@click.argument("words", nargs=-1, metavar="")
@with_settings
def list_roles(settings: Settings, words: tuple[str, ...]) -> None:
    """Prints the names of all roles."""
    _words(words, 0, "role list command requires no arguments")
    printer = _printer(settings)
    with settings.connected() as client:
        answer = client.list_roles_response()
    quoted = "".join(f" {go_format.quote(name.encode())}" for name in answer.roles)
    printer.answer(answer, "\n".join(answer.roles), f'"Roles" :{quoted}')


prefix_flag = click.option("--prefix", is_flag=True, help="The permission covers all keys that start with KEY.")
from_key_flag = click.option(
    "--from-key", is_flag=True, help="The permission covers all keys that are greater than or equal to KEY."
)


@role.command("grant-permission", cls=Command, short_help="Grants a permission to a role")
@click.argument("words", nargs=-1, type=Bytes(), metavar="ROLE read|write|readwrite KEY [END]")
@prefix_flag
@from_key_flag
@with_settings
def grant_permission(settings: Settings, words: tuple[bytes, ...], prefix: bool, from_key: bool) -> None:
    """Grants ROLE the permission to read, write or both for KEY, or for the range [KEY, END)."""
    if len(words) < 3:
        text = "role grant command requires role name, permission type, and key [endkey] as its argument"
        raise Failure(Exit.BAD_ARGS, text)
    name = words[0].decode()
    kind = words[1].decode()
    if kind.lower() not in PERMISSIONS:
        raise Failure(Exit.BAD_ARGS, f"invalid permission type: {kind}")
    key, end = _range(words[2:], prefix, from_key)
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.grant_permission(name, kind, key, end), f"Role {name} updated")


@role.command("revoke-permission", cls=Command, short_help="Revokes a permission from a role")
@click.argument("words", nargs=-1, type=Bytes(), metavar="ROLE KEY [END]")
@prefix_flag
@from_key_flag
@with_settings
def revoke_permission(settings: Settings, words: tuple[bytes, ...], prefix: bool, from_key: bool) -> None:
    """Revokes ROLE's permission for KEY, or for the range [KEY, END). The range must match the granted one exactly."""
    if len(words) < 2:
        text = "role revoke-permission command requires role name and key [endkey] as its argument"
        raise Failure(Exit.BAD_ARGS, text)
    name = words[0].decode()
    key, end = _range(words[1:], prefix, from_key)
    shown = f"range {_shown_range(words[1], end)}" if end else f"key {_text(words[1])}"
    printer = _printer(settings)
    with settings.connected() as client:
        printer.answer(client.revoke_permission(name, key, end), f"Permission of {shown} is revoked from role {name}")


def _range(words: tuple[bytes, ...], prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the range end of a permission. With --prefix or --from-key, an empty key means all keys."""
    key = words[0]
    if prefix and from_key and (len(words) == 1 or not key):
        raise Failure(Exit.BAD_ARGS, "--from-key and --prefix flags are mutually exclusive")
    if not key:
        return b"\0", b"\0" if prefix or from_key else b""
    if len(words) > 1:
        if prefix or from_key:
            flag = "--prefix" if prefix else "--from-key"
            raise Failure(Exit.BAD_ARGS, f"unexpected endkey argument with {flag} flag")
        return key, words[1]
    if prefix:
        return key, txn.prefix_range(key)[1]
    if from_key:
        return key, b"\0"
    return key, b""


def _print_role(printer: Printer, name: str, answer: pb.AuthRoleGetResponse) -> None:
    permissions = list(answer.perm)
    # The role root may do everything, without a stored permission.
    if name == ROOT and not permissions:
        permissions = [pb.Permission(permType=pb.Permission.READWRITE, range_end=b"\0")]
    simple = [f"Role {name}"]
    fields = list[str]()
    # Each section omits the permissions of only the other kind, so READWRITE appears in both.
    for title, omitted_type in (("KV Read:", pb.Permission.WRITE), ("KV Write:", pb.Permission.READ)):
        simple += [title, *(f"\t{_shown(one)}" for one in permissions if one.permType != omitted_type)]
    for one in answer.perm:
        fields.append(f'"PermType" :  {pb.Permission.Type.Name(one.permType)}')
        fields.append(f'"Key" : {go_format.quote(one.key)}')
        fields.append(f'"RangeEnd" : {go_format.quote(one.range_end)}')
    printer.answer(answer, "\n".join(simple), *fields)


def _shown(permission: pb.Permission) -> str:
    key, end = permission.key, permission.range_end
    if not end:
        return _text(key)
    is_prefix = key and txn.prefix_range(key)[1] == end
    return _shown_range(key, end) + (f" (prefix {_text(key)})" if is_prefix else "")


def _shown_range(key: bytes, end: bytes) -> str:
    return f"[{_text(key)}, <open ended>" if end == b"\0" else f"[{_text(key)}, {_text(end)})"


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")
