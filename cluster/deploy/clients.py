"""The users of the cluster, and their credentials in the secrets directory. Pure, but for the randomness of new keys.

clients/NAME/env                             the variables of kvorumctl and etcdctl
             ca.pem, client.pem, client.key  TLS
             cluster.key, client.key_secret  CURVE
             password

The playbook works in *rounds*, each of which observes the hosts and plans the next steps. `site` is what a round knows.
`site.keyring` is the secrets directory, `site.holders` are the machines that count as present members, and `site.view`
is the state that the cluster reports, or None if no member serves.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from cluster.config import curve
from cluster.deploy import settings
from cluster.deploy.curve_keys import CurveKeys, public_key
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA, PROMETHEUS
from cluster.deploy.keyring import Keyring
from cluster.deploy.origins import random_text
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Keep, SetUser, Step
from cluster.deploy.trust import Domain, anchor, is_due, is_pair, joined, parsed


def credentials(site: Site) -> Iterator[Keep]:
    """The steps that bring each client's directory in the secrets directory up to date.

    A client that has left the inventory keeps its directory, which is still updated.
    """
    inventory = site.inventory
    keyring = site.keyring
    tls = Domain(site, CLIENTS_CA)
    keys = CurveKeys(site)
    wanted = {"root", *inventory.users}
    if inventory.monitoring:
        wanted.add(PROMETHEUS)
    for name in sorted(keyring.clients - wanted - {PROMETHEUS}):
        site.note(
            f"{name} is not in kvorum_users, but keeps its access; docs/install/deploy.md says how to remove a user"
        )
    for name in sorted(wanted | keyring.clients):
        directory = f"clients/{name}"
        changed = _changed_files(site, tls, keys, name)
        if changed:
            paths = {f"{directory}/{file}": text for file, text in changed.items()}
            yield Keep("", f"write {', '.join(changed)} in {keyring.path(directory)}", paths)


def _changed_files(site: Site, tls: Domain, keys: CurveKeys, name: str) -> dict[str, str]:
    """The texts of the files that this round must write into the directory of the user `name`, by file name: first the
    credentials, and once those are up to date, `env`."""
    keyring = site.keyring
    files = dict(_tls(site, tls, name)) if tls.machines else {}
    if name == PROMETHEUS:
        return _without_unchanged(keyring, name, files)
    if keys.machines:
        files["cluster.key"] = keys.for_clients
        if not public_key(keyring.get(f"clients/{name}/client.key_secret")):
            files["client.key_secret"] = curve.generate(name)[1]
    if _needs_password(site, name):
        files["password"] = random_text() + "\n"
    if changed := _without_unchanged(keyring, name, files):
        return changed  # env names these files, so it follows in a later round
    if site.view and keyring.record.cluster:  # the cluster serves, and the secrets directory has recorded it
        return _without_unchanged(keyring, name, {"env": _environment(site, name)})
    return {}


def _without_unchanged(keyring: Keyring, name: str, files: dict[str, str]) -> dict[str, str]:
    return {file: text for file, text in files.items() if text != keyring.get(f"clients/{name}/{file}")}


def _needs_password(site: Site, name: str) -> bool:
    """Whether a password must be generated for this user. Only a user that the playbook will create gets one, so none
    is generated while the cluster's data may already have that user."""
    is_managed = name in site.inventory.users or (name == "root" and not site.keyring.record.cluster)
    if not is_managed or site.keyring.password(name):
        return False
    if site.view:
        return name not in site.view.users
    may_have_users = bool(site.holders) or site.is_cluster_replaced or site.expects_restored_data
    return not may_have_users


def _tls(site: Site, tls: Domain, name: str) -> Iterator[tuple[str, str]]:
    """Yield the client's TLS files that must be written, as (file name, text).

    The CA bundle must cover the certificates that the members serve or will serve. If the members check client
    certificates, the client also gets a key and a certificate from the newest CA that they all trust. If the playbook
    has no CA key to sign with, a note asks the operator for the certificate instead.
    """
    keyring = site.keyring
    # ca.pem gets the configured CAs for clients (`tls.wanted`), and the CA behind each server certificate: those that
    # the members serve now, and the operator's own, which they may have yet to install.
    operator_chains = [host.supplied[CLIENTS_CA].certificate for host in site.inventory.hosts if tls.supplied]
    # The peers' CAs are searched too, because a member can use one certificate for both ports.
    known_cas = tls.wanted + "".join((*tls.bundles, *Domain(site, PEER_CA).bundles, Domain(site, PEER_CA).supplied))
    server_chains = [chain for chain in (*tls.served, *operator_chains) if parsed(chain)]
    # If no known CA has signed a chain, the client is told to trust the chain's own last certificate.
    server_cas = [anchor(chain, known_cas) or parsed(chain)[-1] for chain in server_chains]
    present_cas = parsed(keyring.get(f"clients/{name}/ca.pem"))
    if not site.is_complete:  # keep the CAs that unreachable members may use
        server_cas += parsed(keyring.get(f"clients/{name}/ca.pem") or keyring.get("clients/root/ca.pem"))
    wanted_cas = (*parsed(tls.wanted), *server_cas)
    if set(wanted_cas) != set(present_cas):
        yield "ca.pem", joined(wanted_cas)

    # The client's own certificate is needed only if a member has CAs to check it against.
    chain = keyring.get(f"clients/{name}/client.pem")
    key = keyring.get(f"clients/{name}/client.key")
    is_usable = is_pair(chain, key)
    if not any(machine.path("trusted-ca-file") for machine in tls.machines):
        return
    if tls.supplied or not any(authority.key for authority in tls.active):
        if not is_usable or is_due(site, chain):
            needed = "a new certificate" if is_usable else "a certificate"
            site.note(
                f"etcd's clients need {needed} of your CA, with the common name {name}: put "
                f"it into {keyring.path(f'clients/{name}')} as client.pem and client.key"
            )
        return
    issuer = next(
        (authority for authority in reversed(tls.active) if authority.key and tls.is_accepted(authority.chain)), None
    )
    if issuer is None:  # the members have yet to trust a CA that can sign
        return
    if not is_usable or not issuer.has_signed(chain) or (is_due(site, chain) and issuer.can_extend(chain)):
        chain, key = issuer.issue(site, name, (), chain, key)
        yield from (("client.key", key), ("client.pem", chain))


def voters(site: Site) -> list[Machine]:
    return [machine for machine in site.holders if machine.member and not machine.member.is_learner]


def endpoints(keyring: Keyring) -> list[str]:
    """The endpoints of the native API that an earlier round or run has written into the `env` file of the user root."""
    found = re.search(r"(?m)^export KVORUMCTL_ENDPOINTS='?([^'\s]+)", keyring.get("clients/root/env"))
    return found[1].split(",") if found else []


def _environment(site: Site, name: str) -> str:
    """The text of the client's file `env`, which sets the variables of kvorumctl and etcdctl."""
    keyring = site.keyring
    members = voters(site)
    values = {"KVORUMCTL_ENDPOINTS": ",".join(machine.endpoint for machine in members)}
    values["ETCDCTL_ENDPOINTS"] = ",".join(machine.client_url for machine in members)
    files = {
        "KVORUMCTL_CURVE_SERVER_KEY": "cluster.key",
        "KVORUMCTL_CURVE_CLIENT_KEY": "client.key_secret",
        "ETCDCTL_CACERT": "ca.pem",
        "ETCDCTL_CERT": "client.pem",
        "ETCDCTL_KEY": "client.key",
    }
    paths = {variable: f"clients/{name}/{file}" for variable, file in files.items()}
    values |= {variable: keyring.path(path) for variable, path in paths.items() if keyring.get(path)}
    # A tool gets the password only if a CURVE key or a client certificate does not identify the user already.
    if site.view and site.view.auth and (password := keyring.password(name)):
        if "KVORUMCTL_CURVE_CLIENT_KEY" not in values:
            values["KVORUMCTL_USER"] = f"{name}:{password}"
        if not all(settings.text_of(one.settings.get("client-cert-auth")).lower() in ("true", "1") for one in members):
            values["ETCDCTL_USER"] = f"{name}:{password}"
    lines = [f"export {variable}={shlex.quote(value)}\n" for variable, value in sorted(values.items())]
    # While a member's host is unreachable, keep the existing file: the new text would lack that member's endpoints.
    if site.absent and keyring.get(f"clients/{name}/env"):
        return keyring.get(f"clients/{name}/env")
    return f"# Source this file to use kvorumctl and etcdctl as {name}.\n" + "".join(lines)


def users(site: Site) -> Iterator[Step]:
    """The steps that create the inventory's users and correct their permissions, if the cluster serves."""
    if not site.view or not site.caller:
        return
    for name, permissions in sorted(site.inventory.users.items()):
        if name not in site.view.users.get(name, ()) or set(site.view.roles.get(name, ())) != set(permissions):
            says = f"set up the user {name}: {', '.join(permissions) or 'no permissions'}"
            yield SetUser(site.caller.alias, says, name, site.keyring.password(name), permissions)
    if site.inventory.users and not site.view.auth:
        site.note("authentication is off, so the users' permissions have no effect: `kvorumctl auth enable`")
