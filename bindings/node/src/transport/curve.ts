/** A client's CURVE keys, from files or from memory. The option's name says which, because a path can be valid Z85. */
import { existsSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { curveKeyPair } from "zeromq";
import { checkOptions } from "../arguments";
import { isKey, type KeyPair, parseKeyFile, parseSecretFile, publicKeyOf } from "./curve-text";

/** A plain name that is shorter than any key, or that has a suffix such as ".key". */
const HARMLESS = /^([\w./-]{1,31}|[\w./@~-]+\.[a-z_]+)$/;

/** Each key is given as a file, which is read again for each connection, or as data. The cluster's key is required. */
export interface CurveOptions {
  /** The path of the cluster's public key, `NAME.key`. */
  serverKey?: string;
  /** In place of `serverKey`: the content of that file, or the public key in Z85. */
  serverKeyData?: string | Uint8Array;
  /** The path of this client's key pair, `NAME.key_secret`. Without a key, the client generates one. */
  clientKey?: string;
  /** In place of `clientKey`: the content of that file, or the secret key in Z85. */
  clientKeyData?: string | Uint8Array;
}

/** Returns the keys for a new connection, in Z85. */
export type CurveKeySource = () => KeyPair & { serverKey: string };

/** One of the two keys: its option, and how to get it from the content of a file or from a bare key. */
interface Role<T> {
  option: "serverKey" | "clientKey";
  ofFile: (source: string, content: string) => T;
  ofKey: (key: string) => T;
}

const SERVER: Role<string> = {
  option: "serverKey",
  ofFile: (source, content) => parseKeyFile(source, content).publicKey,
  ofKey: (key) => key,
};
const CLIENT: Role<KeyPair> = {
  option: "clientKey",
  ofFile: parseSecretFile,
  ofKey: (secretKey) => ({ publicKey: publicKeyOf(secretKey), secretKey }),
};

/** Throws if a key is unusable now. */
export function loadCurveKeys(options: CurveOptions): CurveKeySource {
  if (typeof options !== "object") throw new TypeError("curve must be an object with the keys");
  checkOptions(options, ["serverKey", "serverKeyData", "clientKey", "clientKeyData"]);
  const server = load(SERVER, options);
  if (!server) throw new TypeError("curve needs the cluster's public key, as serverKey or serverKeyData");
  const pair = load(CLIENT, options) ?? constant(curveKeyPair());
  return () => ({ serverKey: server(), ...pair() });
}

function load<T>(role: Role<T>, options: CurveOptions): (() => T) | undefined {
  const name = `curve.${role.option}`;
  const path = options[role.option];
  const data = options[`${role.option}Data`];
  if (path !== undefined && data !== undefined) throw new TypeError(`give ${name} or ${name}Data, not both`);
  if (path !== undefined) return follow(keyPath(name, path), role);
  return data === undefined ? undefined : constant(parseData(name, data, role));
}

function constant<T>(value: T): () => T {
  return () => value;
}

/** `name` is that of the option for the path. */
function parseData<T>(name: string, data: string | Uint8Array, role: Role<T>): T {
  if (typeof data !== "string" && !(data instanceof Uint8Array))
    throw new TypeError(`${name}Data must be a string or Uint8Array`);
  const text = (typeof data === "string" ? data : new TextDecoder().decode(data)).trim();
  if (!text) throw new TypeError(`${name}Data is empty`);
  if (/(public|secret)-key/.test(text) && /\s/.test(text)) return role.ofFile(`${name}Data`, text);
  if (isKey(text) && !text.endsWith(".key")) return role.ofKey(text);
  const expected = "the content of a key file nor a key of 40 Z85 characters";
  throw new TypeError(`${name}Data is neither ${expected}. For a path, use ${name}`);
}

/** Returns `path` if errors may repeat it. A value that names no file could be the secret key itself. */
function keyPath(name: string, path: string): string {
  const advice = `It takes the name of a file, not the key itself, for which there is ${name}Data`;
  if (typeof path !== "string" || !path) throw new TypeError(`${name} must be a nonempty string. ${advice}`);
  if (HARMLESS.test(path) || existsSync(path)) return path;
  const message = `${name}: no such file. ${advice}. The value is not shown, because it could be a key`;
  throw Object.assign(new Error(message), { code: "ENOENT" });
}

/** Returns a function that gives the key that the file had when it was last usable. */
function follow<T>(path: string, role: Role<T>): () => T {
  const absolute = resolve(path); // the program may change its directory
  const read = () => role.ofFile(path, readFileSync(absolute, "utf8"));
  let last = read();
  return () => {
    try {
      last = read();
    } catch {
      // The file is missing or half written while it is replaced. The next connection reads it again.
    }
    return last;
  };
}
