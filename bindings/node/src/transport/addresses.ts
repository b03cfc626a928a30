import { lookup } from "node:dns/promises";
import { invalid } from "../arguments";

export interface Address {
  host: string;
  port: number;
}

/** An endpoint, and one of the IP addresses of its host. */
export interface Target extends Address {
  ip: string;
}

const DEFAULT_PORT = 2381;

export function parseAddress(endpoint: string): Address {
  const match =
    typeof endpoint === "string" && /^(?:tcp:\/\/)?(?:\[([\w:.%]+)\]|([\w.*-]+))(?::(\d+))?$/.exec(endpoint.trim());
  const port = match ? Number(match[3] ?? DEFAULT_PORT) : 0;
  if (!match || port < 1 || port > 65535) throw invalid("an endpoint", "host:port of a node's request port", endpoint);
  return { host: match[1] ?? match[2], port };
}

export function formatAddress({ host, port }: Address): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/** The address at which to reach an endpoint that the node at `source` has advertised. */
export function reachable(advertised: string, source: Address): Address {
  const { host, port } = parseAddress(advertised);
  const unusable = ["*", "0.0.0.0", "::"].includes(host) || (isLoopback(host) && !isLoopback(source.host));
  return { host: unusable ? source.host : host, port };
}

/**
 * All addresses of the host, IPv4 first. libzmq would take one, and look it up on its only I/O thread, which delays the
 * heartbeats of all connections.
 */
export async function resolve(address: Address, spread: boolean): Promise<Target[]> {
  const found = await lookup(address.host, { all: true });
  return (spread ? shuffled(found) : found)
    .sort((a, b) => a.family - b.family)
    .map((each) => ({ ...address, ip: each.address }));
}

export function shuffled<T>(items: readonly T[]): T[] {
  const rest = [...items];
  return items.map(() => rest.splice(Math.floor(Math.random() * rest.length), 1)[0]);
}

export function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || /^127(\.\d+){3}$/.test(host);
}
