"""Command lines that kvorumctl and etcdctl both have, some with their standard input."""

from __future__ import annotations

TXN_1 = b"""mod("a") > "0"
value("a") = "2"

put c 1
get c
put "key with space" "v\\"q\\n"
del zz

put d 1

"""
TXN_2 = b"""value("a") = "nope"
create("zz") = "0"
ver("zz") != "0"

put c 1

get a
get "" --prefix --limit=2
del c --prev-kv

"""
SESSION: list[str | tuple[str, bytes]] = [
    "put a 1",
    "put a 2 --prev-kv",
    ("put from-stdin", b"two\nlines\n"),
    "get a",
    "get nope",
    "get from-stdin --print-value-only",
    "put b 1",
    "put b/1 x",
    "put b/2 y",
    "get b/ --prefix",
    "get b c",
    "get b --from-key",
    'get "" --prefix --keys-only',
    'get "" --from-key --limit 2',
    'get "" --prefix --order DESCEND',
    'get "" --prefix --order ASCEND --sort-by VALUE',
    'get "" --prefix --sort-by MODIFY --order descend',
    'get "" --prefix --sort-by CREATE --order ASCEND --limit 3',
    "get a --rev 2",
    "get a --rev 99",
    "get a --consistency s",
    "get a --prefix=true",
    'get ""',
    "get b --count-only --prefix -w fields",
    "put a 3 --ignore-value",
    "put nope --ignore-value",
    "put a --ignore-value --prev-kv",
    "put a 4 --ignore-lease",
    "put a x --lease 1f",
    r"put bin \x01\xffz",
    "get bin -w json",
    "get bin -w fields",
    "get bin --hex",
    "put ü ö€",
    "get ü",
    "get ü -w fields",
    "get ü --hex",
    "put dash -- -v",
    "get dash",
    ("txn", TXN_1),
    ("txn", TXN_2),
    ("txn -i", b'c("c") = "0"\n\nput c 1\n\nput c 2\n\n'),
    ("txn", b"\nput x 1\nput x 2\n\n\n"),
    ("txn", b"\nput x 1\n\nput x 2\n\n"),
    *(
        command
        for format in ("json", "fields")
        for command in (
            f"put a 5 -w {format}",
            f"put a 6 --prev-kv -w {format}",
            f"get a -w {format}",
            f'get "" --prefix --limit 2 -w {format}',
            f"get nope -w {format}",
            (f"txn -w {format}", TXN_1),
            (f"txn -w {format}", TXN_2),
            f"del c --prev-kv -w {format}",
            f"del c -w {format}",
        )
    ),
    "get a -w protobuf",
    "get a -w table",
    "get a -w yaml",
    "del b/ --prefix --prev-kv",
    "del nope",
    "del dash from-stdin",
    'del ""',
    "compaction 10",
    "compaction 10",
    "compaction 9999",
    "get a --rev 5",
    "watch a -w table",
    "watch",
    "put",
    "get",
    "del",
    "compaction",
    "get a --prefix --from-key",
    "get a b --prefix",
    "get a --order up",
    "get a --sort-by size",
    "get a --consistency x",
    "get a --keys-only --count-only",
    "get a --count-only",
    "get a --print-value-only -w json",
    "put a b --ignore-value",
]


USERS: list[str | tuple[str, bytes]] = [
    ("user add x", b"a\na\n"),
    ("user add y", b"a\nb\n"),
    ("user add y", b""),
    ("user add y --interactive=false", b" pw \n"),
    "user add z:pw:1",
    "user add x --new-user-password=pw",
    "user add n --no-password",
    ("user passwd x --interactive=false", b"pw\n"),
    ("user passwd x", b"pw\npw\n"),
    "role add r",
    "role add r",
    "role grant-permission r read a b",
    "role grant-permission r write p --prefix",
    "role grant-permission r readwrite k",
    "role grant-permission r write f --from-key",
    "role grant-permission none read a",
    *(f"role get r{form}" for form in ("", " -w fields", " -w json")),
    *(f"role list{form}" for form in ("", " -w fields")),
    "role get none",
    "role revoke-permission r a b",
    "role revoke-permission r a b",
    "role revoke-permission r f --from-key",
    "role revoke-permission r k -w fields",
    'role grant-permission r read ""',
    'role grant-permission r write "" --prefix',
    "role get r",
    "user grant-role x r",
    "user grant-role x none",
    *(f"user get x{form}" for form in ("", " --detail", " --detail -w fields", " -w json", " -w fields")),
    *(f"user list{form}" for form in ("", " -w json")),
    "user revoke-role x r",
    "user revoke-role x r",
    "user delete none",
    *(f"user delete {name}" for name in "xyzn"),
    "role delete r",
    *(f"auth status{form}" for form in ("", " -w json")),
    "auth enable",
    "auth disable",
    "--user=x:pw get a",
    "--user=x --password=pw get a",
    ("--user=x get a", b"pw\n"),
    "user add root:pw",
    "auth enable",  # which gives root its role
    "get a",
    "--user=root:pw get a",
    "--user=root:bad get a",
    "--user=root:pw auth disable",
    "get a",
    "user delete root",
    "role delete root",
]
