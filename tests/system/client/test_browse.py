"""history, ls and du on a real node: their output, control characters and permissions."""

from __future__ import annotations

import json
from pathlib import Path
from unittest.mock import patch

import kvorum
from tests.support import ctl as in_process
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import Printed, kvorumctl


def test_history_ls_and_du(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster, kvorum.client(cluster.endpoints, timeout=30) as client:

        def ctl(line: str) -> Printed:
            return kvorumctl(cluster.endpoint(0), "--command-timeout=30s", *line.split())

        client.put("app/color", b"\x1b[2J")
        client.put("app/color", "x" * 101)
        client.delete_prefix("app/")
        for key in (b"app", b"app/\x07/a", b"app/\x07/b", b"secret/key"):
            client.put(key, "v")

        rows = [line.split() for line in ctl("history app/color").out.splitlines()[1:]]
        assert [[row[0], *row[2:]] for row in rows] == [
            ["4", "DELETE", "-"],
            ["3", "PUT", "2", "x" * 100 + r"\..."],
            ["2", "PUT", "1", r"\x1b[2J"],
        ]
        assert ctl("history app/color --rev 3 --limit 1 --hex").out.split()[-1] == r"\x78" * 100 + r"\..."
        assert ctl("history app/color --rev 3 --limit 1 --hex --full").out.split()[-1] == r"\x78" * 101
        newest = json.loads(ctl("history app/color --limit 1 -w json").out)
        assert ([one["type"] for one in newest["versions"]], newest["more"]) == (["DELETE"], True)

        for line in ("history app/color", "history --prefix app/", "history app/color -w json", "history never"):
            arguments = ("--endpoints", cluster.endpoint(0), "--command-timeout=30s", *line.split())
            _, piped, piped_notes = in_process.ctl(*arguments)
            with patch.object(in_process.Stream, "isatty", return_value=True):
                _, shown, notes = in_process.ctl(*arguments)
            assert shown == piped
            assert b"undo" not in piped_notes
            assert (f"--endpoints={cluster.endpoint(0)} undo --revision" in notes.decode()) == (b"REVISION" in shown)

        assert ctl("ls") == (0, "app\napp/\nsecret/\n", "")
        assert ctl("ls app") == (0, "app\napp/\\x07/\n", "")

        assert r"app/\x07/" in ctl("du app/").out.split()
        usage = json.loads(ctl("du -w json").out)
        assert {one["text"]: one["keys"] for one in usage["children"]} == {"app": 1, "app/": 2, "secret/": 1}
        total = usage["total"]
        assert total["live_bytes"] + total["history_bytes"] + usage["other_bytes"] == usage["size_in_use"]

        for line in (
            "user add root:r",
            "role add root",
            "user grant-role root root",
            "user add ada:a",
            "role add app",
            "user grant-role ada app",
            "role grant-permission app read app/ --prefix",
            "auth enable",
        ):
            assert ctl(line).code == 0
        listed = ctl("--user ada:a ls")
        assert (listed.out, "only some keys" in listed.err) == ("app/\n", True)
        usage = json.loads(ctl("--user ada:a du -w json").out)
        assert (usage["total"]["keys"], usage["partial"], "size_in_use" in usage) == (2, True, False)
        assert all(one["text"].startswith("app/") for one in usage["children"] + usage["largest"])
        for line in ("history secret/key", "ls secret/", "du secret/"):
            assert ctl(f"--user ada:a {line}") == (1, "", "Error: etcdserver: permission denied\n")
