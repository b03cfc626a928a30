/** The commands of views and services: tests/bindings/DRIVER.md. */
import type { Changes, Client, View } from "../src";
import { bytes, type Command, number, pair } from "./commands";

export const VIEW_OPS = ["view", "view_read", "view_get", "view_wait", "view_current", "register", "instances"];

/** What the driver does for the handle of a command. */
export interface Handle {
  /** Sends a notice, and then does what the command's `listener` says. */
  listen(notice: object): Promise<void>;
  onEnd(end: () => unknown): void;
}

const views = new Map<string, View>();

function entries(map: Changes): object[] {
  return [...map].map(([key, value]) => ({ key: key.toString("hex"), value: value?.toString("hex") }));
}

export async function executeViewOp(
  client: Client,
  command: Command & { root?: string },
  controller: AbortController,
  handle: Handle,
): Promise<object | void> {
  const call = { signal: controller.signal, timeout: command.timeout_ms };
  const root = command.root === undefined ? undefined : bytes(command.root);
  const service = () => client.service(bytes(command.name), { root });
  const view = () => views.get(command.handle)!;
  switch (command.op) {
    case "view": {
      const options = { ...call, onChange: (changes: Changes) => handle.listen({ changes: entries(changes) }) };
      const made = await (command.name === undefined
        ? client.view(bytes(command.key), options)
        : service().view(options));
      views.set(command.handle, made);
      return handle.onEnd(() => {
        controller.abort();
        made.close();
      });
    }
    case "view_read":
      return { revision: String(view().revision), entries: entries(view()) };
    case "view_get":
      return { pair: pair(view().meta(bytes(command.key))) };
    case "view_wait":
      return { reached: await view().wait(Number(command.revision), call) };
    case "view_current":
      return { current: view().isCurrent };
    case "register": {
      const options = { ...call, metadata: bytes(command.value), ttl: number(command.ttl) };
      const instance = await service().register(bytes(command.key), options);
      handle.onEnd(() => instance.close());
      return { key: instance.key.toString("hex") };
    }
    case "instances":
      return { entries: entries(await service().instances(call)) };
  }
}
