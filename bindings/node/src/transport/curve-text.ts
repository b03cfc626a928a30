/** Finds CURVE keys in text. No error repeats any of it. */
import { createPrivateKey, createPublicKey } from "node:crypto";

const Z85_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";
const KEY_BYTES = 32;
const KEY_CHARACTERS = 40;
/** What precedes a raw X25519 private key in PKCS #8 (RFC 8410). */
const PKCS8_HEAD = Buffer.from("302e020100300506032b656e04220420", "hex");

/** Keys in Z85. */
export interface KeyPair {
  publicKey: string;
  secretKey: string;
}

/** The keys in the content of a key file. `source` names it in errors. */
export function parseKeyFile(source: string, content: string): { publicKey: string; secretKey?: string } {
  const damaged = (cause: string) => new TypeError(`${source} is damaged, or is not a file of CURVE keys: ${cause}`);
  const [publicKey, secretKey] = ["public", "secret"].map(
    (kind) => new RegExp(`^[ \\t]*${kind}-key[ \\t]*=[ \\t]*["']?([^"'\\s]*)`, "m").exec(content.trim())?.[1],
  );
  if (publicKey === undefined) throw damaged("it has no public key");
  if (!isKey(publicKey) || (secretKey !== undefined && !isKey(secretKey)))
    throw damaged("a key is not 40 characters of Z85");
  if (secretKey !== undefined && publicKeyOf(secretKey) !== publicKey)
    throw damaged("its two keys do not belong together");
  return { publicKey, secretKey };
}

/** The key pair in the content of a secret key file. */
export function parseSecretFile(source: string, content: string): KeyPair {
  const { publicKey, secretKey } = parseKeyFile(source, content);
  if (secretKey === undefined) throw new TypeError(`${source} has no secret key: the file NAME.key_secret is needed`);
  return { publicKey, secretKey };
}

/** Whether the text is 32 bytes in Z85. A group of five digits that exceeds 32 bits does not survive the round trip. */
export function isKey(text: string): boolean {
  return text.length === KEY_CHARACTERS && encode(decode(text)) === text;
}

export function publicKeyOf(secretKey: string): string {
  const secret = createPrivateKey({
    key: Buffer.concat([PKCS8_HEAD, decode(secretKey)]),
    format: "der",
    type: "pkcs8",
  });
  return encode(createPublicKey(secret).export({ format: "der", type: "spki" }).subarray(-KEY_BYTES));
}

function decode(text: string): Buffer {
  const key = Buffer.alloc(KEY_BYTES);
  for (let group = 0; group < KEY_BYTES / 4; group++) {
    const digits = [...text.slice(5 * group, 5 * group + 5)];
    const value = digits.reduce((sum, digit) => sum * 85 + Z85_DIGITS.indexOf(digit), 0);
    key.writeUInt32BE(value >>> 0, 4 * group);
  }
  return key;
}

function encode(key: Buffer): string {
  let text = "";
  for (let at = 0; at < KEY_BYTES; at += 4) {
    const value = key.readUInt32BE(at);
    for (let power = 4; power >= 0; power--) text += Z85_DIGITS[Math.floor(value / 85 ** power) % 85];
  }
  return text;
}
