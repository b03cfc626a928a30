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
const computed = () => process.threadCpuUsage().user / 1000;
let tickedAt = computed();
let longest = 0;
const tick = () => {
  longest = Math.max(longest, computed() - tickedAt);
  tickedAt = computed();
};
setInterval(tick, 1).unref();
await using view = await client.view("p/");
const written = Promise.withResolvers();
view.onChange(async () => {
  await written.promise;
  for (const until = computed() + 20; computed() < until; );
});
let revision;
for (let count = 0; count < 100; count++) ({ revision } = await client.put("p/0", `${count}`));
written.resolve();
await view.wait(revision);
tick();
await view.waitFor(() => view.isCurrent);
console.log(view.size);
console.log(longest);
await client.delete(prefix("p/"));
"""


def output(program, cluster, prefix):
    require("node")
    arguments = [str(NODE / "build/src/index.js"), ",".join(cluster.endpoints), prefix.decode()]
    return run(["node", "--input-type=module", "--eval", START + program, *arguments], NODE).splitlines()


def test_await_using_closes_views_and_instances(cluster, prefix):
    assert output(DISPOSING, cluster, prefix) == ["View(1) { 'a' => '' } true", "BytesMap(0) {} false"]


@pytest.mark.soak
def test_a_views_load_and_backlog_let_the_timers_of_leases_run(cluster, prefix):
    """The callbacks for the backlog compute for 2 s. CPU time is measured, because the machine may be busy."""
    size, longest_milliseconds = output(BACKLOG, cluster, prefix)
    print(f"at most {longest_milliseconds} ms between two timers")
    assert size == "50000"
    assert float(longest_milliseconds) < 600, "a third of the shortest TTL"
