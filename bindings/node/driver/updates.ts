/** The functions of the driver's updates, which do what the commands `in_update` say. */
import type { Update } from "../src";
import { bytes, type Command, pair, putOptions } from "./commands";

const runs = new Map<string, { update: Update; outcome: PromiseWithResolvers<string> }>();

/** The function for an update. `announce` gets the name of each run. */
export function driven(announce: (run: string) => void): (update: Update) => Promise<string> {
  return (update) => {
    const name = `run${runs.size}`;
    const outcome = Promise.withResolvers<string>();
    runs.set(name, { update, outcome });
    announce(name);
    return outcome.promise;
  };
}

export async function inUpdate(command: Command & { run?: string; do?: string }): Promise<object | void> {
  const { update, outcome } = runs.get(command.run!)!;
  switch (command.do) {
    case "get":
      return { pair: pair(await update.get(bytes(command.key))) };
    case "put":
      return update.put(bytes(command.key), bytes(command.value), { lease: putOptions(command).lease });
    case "delete":
      return update.delete(bytes(command.key));
    case "return":
      return outcome.resolve(command.value ?? "");
    case "raise":
      return outcome.reject(new Error("the function fails"));
    default:
      throw new Error(`unknown do ${command.do}`);
  }
}
