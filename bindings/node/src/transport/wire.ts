/** Records and batches, as docs/internals/protocol.md specifies them. */

export enum Kind {
  Call = 0,
  Reply = 1,
  StreamOpen = 2,
  StreamMessage = 3,
  StreamClose = 4,
  StreamPause = 5,
  StreamResume = 6,
  Token = 8,
  Part = 10,
  Session = 11,
  RecordedError = 12,
  Chunk = 13,
}

export interface WireRecord {
  method: number;
  kind: Kind;
  status: number;
  /** The client counts IDs from 1, so they stay below 2^53. */
  id: number;
  payload: Uint8Array;
}

export const HEADER_BYTES = 16;

export function encodeBatch(records: readonly WireRecord[]): Buffer {
  const batch = Buffer.allocUnsafe(records.reduce((sum, record) => sum + HEADER_BYTES + record.payload.length, 0));
  let at = 0;
  for (const { method, kind, status, id, payload } of records) {
    batch.writeUInt32LE(payload.length, at);
    batch[at + 4] = method;
    batch[at + 5] = kind;
    batch.writeUInt16LE(status, at + 6);
    batch.writeUInt32LE(id >>> 0, at + 8);
    batch.writeUInt32LE(Math.floor(id / 2 ** 32), at + 12);
    batch.set(payload, at + HEADER_BYTES);
    at += HEADER_BYTES + payload.length;
  }
  return batch;
}

export function decodeBatch(batch: Buffer): WireRecord[] {
  const records: WireRecord[] = [];
  for (let at = 0; at < batch.length;) {
    const start = at + HEADER_BYTES;
    const end = start <= batch.length ? start + batch.readUInt32LE(at) : Infinity;
    if (end > batch.length) throw new Error("truncated record");
    records.push({
      method: batch[at + 4],
      kind: batch[at + 5],
      status: batch.readUInt16LE(at + 6),
      id: batch.readUInt32LE(at + 8) + batch.readUInt32LE(at + 12) * 2 ** 32,
      payload: batch.subarray(start, end),
    });
    at = end;
  }
  return records;
}

/** Turns the frames of a connection into records, and joins chunks and parts. */
export class FrameReader {
  #pieces: Uint8Array[] = [];
  #replies = new Map<number, { missing: number; pieces: Uint8Array[] }>();

  /** Whether a large response has arrived in part. */
  get isIncomplete(): boolean {
    return this.#pieces.length > 0 || this.#replies.size > 0;
  }

  read(frame: Buffer): WireRecord[] {
    const records = this.#joinChunks(frame);
    return records.length === 1 && records[0].kind === Kind.Part ? this.#joinParts(records[0]) : records;
  }

  #joinParts(part: WireRecord): WireRecord[] {
    let reply = this.#replies.get(part.id);
    let piece = part.payload;
    if (reply ? part.status !== 0 : part.status !== 1 || piece.length < 4) throw new Error("a malformed part");
    if (!reply) {
      reply = { missing: Buffer.from(piece.subarray(0, 4)).readUInt32LE(), pieces: [] };
      piece = piece.subarray(4);
    }
    reply.pieces.push(piece);
    reply.missing -= piece.length;
    if (reply.missing < 0) throw new Error("a malformed part");
    if (reply.missing && part.payload.length) this.#replies.set(part.id, reply);
    else this.#replies.delete(part.id);
    return reply.missing ? [] : [{ ...part, kind: Kind.Reply, status: 0, payload: Buffer.concat(reply.pieces) }];
  }

  #joinChunks(frame: Buffer): WireRecord[] {
    const records = decodeBatch(frame);
    if (records.length === 1 && records[0].kind === Kind.Chunk) {
      this.#pieces.push(records[0].payload);
      return records[0].status ? [] : decodeBatch(Buffer.concat(this.#pieces.splice(0)));
    }
    if (records.length && this.#pieces.length) throw new Error("a batch between the chunks of another");
    return records;
  }
}
