import { readFileSync } from "node:fs";
import { curveKeyPair } from "zeromq";
import { checkOptions, text } from "../arguments";

/** Each key is the path of a certificate file. */
export interface CurveOptions {
  /** The cluster's public key, `NAME.key`. */
  serverKey: string;
  /** This client's key pair, `NAME.key_secret`. Without it, the client generates one. */
  clientKey?: string;
}

/** Keys in Z85. */
export interface CurveKeys {
  serverKey: string;
  publicKey: string;
  secretKey: string;
}

export function loadCurveKeys(options: CurveOptions): CurveKeys {
  checkOptions(options, ["serverKey", "clientKey"]);
  const serverKey = readKey(text("curve.serverKey", options.serverKey), "public");
  if (options.clientKey === undefined) return { serverKey, ...curveKeyPair() };
  const path = text("curve.clientKey", options.clientKey);
  return { serverKey, publicKey: readKey(path, "public"), secretKey: readKey(path, "secret") };
}

function readKey(path: string, kind: "public" | "secret"): string {
  const key = new RegExp(`^\\s*${kind}-key\\s*=\\s*["']([^"'\\s]{40})["']`, "m").exec(readFileSync(path, "utf8"));
  if (!key) throw new TypeError(`${path} is not a CURVE certificate with a ${kind} key`);
  return key[1];
}
