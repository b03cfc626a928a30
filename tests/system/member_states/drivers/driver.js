// The driver for npm's etcd3. __init__.py has the protocol.
const readline = require("node:readline");
const { Etcd3 } = require("etcd3");

function open(name, endpoints) {
  // grpc-js shares a connection among the clients of a process, unless their options differ.
  const client = new Etcd3({ hosts: endpoints.split(","), grpcOptions: { "grpc.primary_user_agent": name } });
  const report = (...words) => console.log(name, words.join(" ").replace(/\s+/g, " "));
  const call = (id, request) =>
    request.exec().then(
      () => report("done", id),
      (error) => report("failed", id, error),
    );
  const watch = (key, ...label) => {
    const watcher = client.watch().key(key).watcher();
    watcher.on("connected", () => report(...label, "created"));
    watcher.on("put", (pair) => report(...label, "event", pair.value));
    watcher.on("disconnected", (error) => report(...label, "interrupted", error));
    watcher.on("error", (error) => report(...label, "ended", error));
  };
  return {
    get: (id) => call(id, client.get("key")),
    put: (id) => call(id, client.put("key").value("v")),
    watch: () => watch("clock"),
    quiet: () => watch("quiet", "quiet"),
    lease(ttl) {
      const lease = client.lease(Number(ttl));
      lease.grant().then(
        (id) => report("granted", id),
        (error) => report("refused", error),
      );
    },
  };
}

const clients = new Map();
const lines = readline.createInterface({ input: process.stdin });
lines.on("close", () => process.exit());
lines.on("line", (line) => {
  const [name, command, argument] = line.split(" ");
  if (command === "open") clients.set(name, open(name, argument));
  else clients.get(name)[command](argument);
});
