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
  return {
    get: (id) => call(id, client.get("key")),
    put: (id) => call(id, client.put("key").value("v")),
    watch() {
      const watcher = client.watch().key("clock").watcher();
      watcher.on("connected", () => report("created"));
      watcher.on("put", (pair) => report("event", pair.value));
      watcher.on("disconnected", (error) => report("interrupted", error));
      watcher.on("error", (error) => report("ended", error));
    },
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
