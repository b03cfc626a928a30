import { existsSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { curveKeyPair } from "zeromq";
import { checkOptions } from "../arguments";

const Z85_KEY = "[-0-9a-zA-Z.:+=^!/*?&<>()[\\]{}@%$#]{40}";

/** A plain name that is shorter than any key, or that has a suffix such as ".key". */
const HARMLESS = /^([\w./-]{1,31}|[\w./@~-]+\.[a-z_]+)$/;

/** Each key is the path of a certificate file. */
export interface CurveOptions {
  /** The cluster's public key, `NAME.key`. */
  serverKey: string;
  /** This client's key pair, `NAME.key_secret`. Without it, the client generates one. */
  clientKey?: string;
}

/** Keys in Z85. */
interface CurveKeys {
  serverKey: string;
  publicKey: string;
  secretKey: string;
}

/** Returns the keys for a new connection. */
export type CurveKeySource = () => CurveKeys;

/** Throws if a file is unusable now. The files are read again for each connection, so keys can be rotated. */
export function loadCurveKeys(options: CurveOptions): CurveKeySource {
  if (typeof options !== "object") throw new TypeError("curve must be an object with the paths of key files");
  checkOptions(options, ["serverKey", "clientKey"]);
  const server = follow(keyPath("curve.serverKey", options.serverKey), (key) => key("public"));
  const pair =
    options.clientKey === undefined
      ? generatedPair()
      : follow(keyPath("curve.clientKey", options.clientKey), (key) => ({
          publicKey: key("public"),
          secretKey: key("secret"),
        }));
  return () => ({ serverKey: server(), ...pair() });
}

/** Returns `path` if errors may repeat it. A value that names no file could be the secret key itself. */
function keyPath(name: string, path: string): string {
  if (typeof path !== "string" || !path) throw new TypeError(`${name} must be a nonempty string, the path of a file`);
  if (HARMLESS.test(path) || existsSync(path)) return path;
  const advice = "It takes the name of a file, not the key itself. The value is not shown, because it could be a key";
  throw Object.assign(new Error(`${name}: no such file. ${advice}`), { code: "ENOENT" });
}

function generatedPair(): () => Omit<CurveKeys, "serverKey"> {
  const pair = curveKeyPair();
  return () => pair;
}

type Kind = "public" | "secret";

/** Returns a function that gives what `select` took from the file when that was last usable. */
function follow<T>(path: string, select: (key: (kind: Kind) => string) => T): () => T {
  const absolute = resolve(path); // the program may change its directory
  const read = () => {
    const content = readFileSync(absolute, "utf8");
    return select((kind) => findKey(path, content, kind));
  };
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

function findKey(path: string, content: string, kind: Kind): string {
  const key = new RegExp(`^\\s*${kind}-key\\s*=\\s*["'](${Z85_KEY})["']`, "m").exec(content);
  if (!key) throw new TypeError(`${path} is not a CURVE certificate with a ${kind} key`);
  return key[1];
}
