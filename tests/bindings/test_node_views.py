"""What Node's views and services need from its runtime."""

import pytest

from tests.bindings.programs import NODE, require, run

pytestmark = pytest.mark.routes("native")

START = """
const { Client, op, prefix } = (await import(process.argv[1])).default;
await using root = new Client({ endpoints: process.argv[2], timeout: 60_000 });
const client = root.namespace(process.argv[3]);
"""

DISPOSING = """
const mail = client.service("mail");
let left;
{
  await using instance = await mail.register("a", { ttl: 600 });
  await using view = await mail.view();
  left = view;
  console.log(view, view.isCurrent);
}
console.log(await mail.instances(), left.isCurrent);
"""

BACKLOG = """
const fill = (first) => {
  const puts = Array.from({ length: 100 }, (_, number) => op.put(`p/${first + number}`, "v"));
  return client.txn().do(...puts).commit();
};
await Promise.all(Array.from({ length: 500 }, (_, number) => fill(100 * number)));
await using lease = await client.lease(2);
await using view = await client.view("p/");
const written = Promise.withResolvers();
view.onChange(async () => {
  await written.promise;
  for (const until = performance.now() + 20; performance.now() < until; );
});
let revision;
for (let count = 0; count < 200; count++) ({ revision } = await client.put("p/0", `${count}`));
written.resolve();
await view.wait(revision);
await view.waitFor(() => view.isCurrent);
console.log(view.size, lease.signal.aborted);
await client.delete(prefix("p/"));
"""


def output(program, cluster, prefix):
    require("node")
    arguments = [str(NODE / "build/src/index.js"), ",".join(cluster.endpoints), prefix.decode()]
    return run(["node", "--input-type=module", "--eval", START + program, *arguments], NODE).splitlines()


def test_await_using_closes_views_and_instances(cluster, prefix):
    assert output(DISPOSING, cluster, prefix) == ["View(1) { 'a' => '' } true", "BytesMap(0) {} false"]


@pytest.mark.soak
@pytest.mark.alone
def test_a_views_load_and_backlog_do_not_cost_a_lease(cluster, prefix):
    """The callbacks for the backlog compute for twice the TTL."""
    assert output(BACKLOG, cluster, prefix) == ["50000 false"]
