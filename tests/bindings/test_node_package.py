"""The npm package installs into an empty project, where its examples and the programs of the manual run."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

import kvorum
from tests.bindings.programs import NODE, ROOT, require, run
from tests.system.harness.cluster import Cluster

EXAMPLES = re.findall(r"^```js\n(.*?)^```", (ROOT / "docs/develop/node.md").read_text(), re.S | re.M)

TYPED = """
import { Client, type KeyValue, op, prefix } from "kvorum";

export async function use(client: Client): Promise<[KeyValue[], bigint]> {
  await using lock = await client.lock("name");
  await client.txn().if(lock.held).do(op.put("key", "value")).commit();
  // @ts-expect-error A value is not a number.
  await client.put("key", 1);
  return [(await client.range(prefix(""))).kvs, (await client.lease(5)).id];
}
"""

DISPOSING = """
import { Client, prefix } from "kvorum";

await using client = new Client({ endpoints: process.argv[2] });
const keys = prefix("disposed/");
let events;
try {
  await using lease = await client.lease(600);
  await client.put("disposed/leased", "", { lease });
  await using lock = await client.lock("disposed/lock");
  await using leadership = await client.election("disposed/election").campaign("ada");
  await using watch = await client.watch("disposed/quiet");
  events = Array.fromAsync(watch);
  throw new Error(`${(await client.range(keys)).count} keys`);
} catch (error) {
  console.log(error.message);
}
console.log(`${(await client.range(keys)).count} keys`, await events);
"""


@pytest.fixture(scope="package")  # a module's fixture would move its tests to another worker and cluster
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require("node")
    directory = tmp_path_factory.mktemp("node-project")
    run(["npm", "pack", "--ignore-scripts", "--pack-destination", str(directory)], NODE)
    (package,) = directory.glob("*.tgz")
    (directory / "package.json").write_text("{}")
    run(["npm", "install", "--prefer-offline", "--no-audit", "--no-fund", str(package)], directory)
    return directory


def test_the_package_has_the_version_of_the_release() -> None:
    package, lockfile = (json.loads((NODE / name).read_text()) for name in ("package.json", "package-lock.json"))
    versions = {package["version"], lockfile["version"], lockfile["packages"][""]["version"]}
    assert versions == {kvorum.__version__}


@pytest.mark.soak
def test_the_package_has_the_license(project: Path) -> None:
    assert (project / "node_modules/kvorum/LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes()


@pytest.mark.routes("native")
def test_the_examples_run(project: Path, cluster: Cluster) -> None:
    def output(name: str) -> str:
        (project / name).write_text((project / "node_modules/kvorum/examples" / name).read_text())
        return run(["node", name, ",".join(cluster.endpoints)], project)

    assert {path.name for path in (NODE / "examples").iterdir()} == {"lock-and-follow.mjs", "election.cjs"}
    first, *events = output("lock-and-follow.mjs").splitlines()
    assert re.fullmatch(r"holding the lock with token \d+", first)
    assert events == [f"put example/jobs/step = {step}" for step in (1, 2, 3)]
    assert re.fullmatch(r"process \d+ leads with token \d+\n", output("election.cjs"))


@pytest.mark.routes("native")
def test_await_using_ends_what_a_failed_block_has_begun(project, cluster):
    """The program ends only if its client is closed."""
    (project / "disposing.mjs").write_text(DISPOSING)
    assert run(["node", "disposing.mjs", cluster.endpoint(0)], project).splitlines() == ["3 keys", "0 keys []"]


@pytest.mark.soak
@pytest.mark.routes("native")
def test_the_programs_of_the_manual_print_what_their_comments_say(project: Path, cluster: Cluster) -> None:
    first, *further = EXAMPLES
    assert further
    lines = first.splitlines(keepends=True)
    start = "".join(lines[:-3])  # each further example replaces the last three lines
    for program in (first, *(start + example for example in further)):
        (project / "program.mjs").write_text(program)
        expected = re.findall(r"console\.log\(.*// (.*)", program)
        assert expected
        assert run(["node", "program.mjs", cluster.endpoint(0)], project).splitlines() == expected


@pytest.mark.soak
def test_the_types_work_from_both_module_systems(project: Path) -> None:
    names = ["typed.mts", "typed.cts"]
    for name in names:
        (project / name).write_text(TYPED)
    tools = NODE / "node_modules"
    options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "es2025", "--types", "node"]
    run([str(tools / ".bin/tsc"), *options, "--typeRoots", str(tools / "@types"), *names], project)


def test_the_lockfiles_name_no_registry() -> None:
    for folder in (NODE, ROOT / "ops/bench/node"):
        assert '"resolved"' not in (folder / "package-lock.json").read_text()
