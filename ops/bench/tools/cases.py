"""The table of cases. tests/bench/test_tools.py checks that it has each command, page and recipe.

The cases of a scene share its store, and run in this order. Those that walk the whole store come first, while both
systems have the same data.
"""

from __future__ import annotations

from ops.bench.tools.kinds import Command, Page, Recipe, archived, mirrored, printed

Case = Command | Page | Recipe

CASES: list[Case] = [
    Command("snapshot save", "{path}", "etcdctl"),
    Command("snapshot status", "{snapshot}", "etcdutl"),
    Command("snapshot rotate", "{path}"),
    Command("endpoint hashkv", etcd="etcdctl"),
    Command("defrag", etcd="etcdctl"),
    Command("get", "--prefix data/", "etcdctl", prints="data/{last}"),
    Command("get -w json", "--prefix data/", "etcdctl", prints='"count":{keys}'),
    Command("get -w fields", "--prefix data/", "etcdctl", prints="data/{last}"),
    Command("watch", "--prefix data/ --rev=1", "etcdctl", needs="{end}", until=printed("{end}")),
    Command("make-mirror", "--prefix=data/9 {empty}", "etcdctl", until=mirrored),
    Command("ls", "data/", prints="data/{last}"),
    Command("du", "data/"),
    Command("grep", "{last}"),
    Command("export", "data/", prints="{last}"),
    Command("export --format=yaml", "data/", prints="{last}"),
    Command("history", "--prefix=data/ --limit=0", prints="PUT"),
    Command("diff", "--prefix=data/ --from={before}", prints="data/{last}"),
    Command("compaction", "--physical {revision}", "etcdctl"),
    Command("backup run", "{path}", until=archived),
    Command("backup list", "{archive}"),
    Command("backup verify", "{archive}"),
    Command("undo", "--prefix=data/ --to-revision={changed} --yes", writes=True),
    Command("copy", "--prefix data/ {unused} --yes", writes=True),
    Command("move", "--prefix {fresh} {unused} --yes", writes=True),
    Command("import", "{json} --prefix={unused} --yes", writes=True),
    Command("import", "{yaml} --prefix={unused} --yes", writes=True, variant=" of YAML"),
    Command("del", "--prefix {fresh}", "etcdctl", prints="{keys}"),
    Command("put", "copied", "etcdctl", input="{document_file}", writes=True),
    Command("txn", etcd="etcdctl", input="{transaction_file}", prints="SUCCESS"),
    Command("edit", "{document}", writes=True),
    Command("lease list", etcd="etcdctl", needs="{leases}"),
    Command("lease timetolive", "--keys {lease}", "etcdctl"),
    Command("lease revoke", "{lease}", "etcdctl", writes=True),
    Command("lock", "{used_lock} true", "etcdctl"),
    Command("elect", "{used_lock} elected", "etcdctl", until=printed("elected")),
    Command("user list", etcd="etcdctl", needs="{users}"),
    Command("user get", "{users} --detail", "etcdctl"),
    Command("role list", etcd="etcdctl", needs="{users}"),
    Command("role get", "{users}", "etcdctl"),
    Command("user import", "{snapshot}", at="{empty}"),
    Command("migrate", "--from={etcd}", at="{empty}", until=printed("All keys are copied")),
    Command("top", "--once"),
    Command("check health"),
    Page("/keys", "prefix=data/"),
    Page("/key", "key={document}"),
    Page("/value", "key={document}"),
    Page("/edit", "key={document}", submits=True),
    Page("/versions", "key={document}"),
    Page("/history", "prefix=data/"),
    Page("/search", "prefix=data/&text={last}"),
    Page("/exporting", "prefix=data/&format=json"),
    Page("/export", "prefix=data/&format=json"),
    Page("/leases", needs="{leases}"),
    Page("/cluster"),
    Page("/undo", "prefix=data/&rev={changed}", submits=True),
    Page("/copy", "prefix=data/&to={unused}"),
    Page("/move", "prefix=data/&to={unused}"),
    Page("/delete", "prefix={fresh}", submits=True),
    Recipe("View", "keys"),
    *(Recipe(name, "hundredth") for name in ("Lock", "Election", "Barrier", "DoubleBarrier", "Service")),
    *(Recipe(name, "hundredth") for name in ("Counter", "Update")),
]

WITHOUT_SIZE = {
    "It makes no request.": ["version", "help", "completion", "backup keygen"],
    "It is an alias.": ["compact"],
    "Its pages are cases.": ["ui"],
    "It makes a few requests of a fixed size.": [
        *("lease grant", "lease keep-alive", "endpoint health", "endpoint status", "alarm list", "alarm disarm"),
        *("auth enable", "auth disable", "auth status", "downgrade validate", "downgrade enable", "downgrade cancel"),
        *("user add", "user delete", "user passwd", "user grant-role", "user revoke-role"),
        *("role add", "role delete", "role grant-permission", "role revoke-permission"),
    ],
    "It makes a few requests for each member. The section `large` times a new member's catch-up.": [
        *("member list", "member add", "member remove", "member update", "member promote", "member replace"),
        *("member can-stop", "member can-scale", "move-leader"),
    ],
    "It is a load generator with fixed loads.": ["check perf", "check datascale"],
    "It only redirects, after reading at most one page of the history.": [
        *("/", "/jump", "/destination", "/seek", "/seek-version", "/select", "/moment", "/newer"),
    ],
    "It is a fixed file.": ["/look.css", "/static/<path:filename>"],
}
"""The commands and pages that have no case, by the reason."""
