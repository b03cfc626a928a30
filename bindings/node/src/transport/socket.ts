/** Connects ZeroMQ sockets. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { isMainThread } from "node:worker_threads";
import { Dealer } from "zeromq";
import { Deadline } from "../deadline";
import { Code, messageOf, RefusedError, Text, UnavailableError } from "../errors";
import { formatAddress, type Target } from "./addresses";
import type { CurveKeySource } from "./curve";
import { PlainDealer } from "./plain-dealer";

/** ZeroMQ cannot drop the calls that it has taken, so a slow link must not let it collect many. */
const QUEUED_BATCHES = 32;

export interface Socket {
  dealer: Dealer | PlainDealer;
  /** Resolves with the reason when the connection has ended. */
  ended: Promise<Error>;
}

/** Makes the sockets of one client. */
export class Dialer {
  readonly #monitors = new Set<Promise<void>>();

  constructor(private readonly curve: CurveKeySource | undefined) {}

  /** Resolves once the ZMTP handshake has succeeded. The socket never reconnects. */
  async dial(target: Target, deadline: Deadline): Promise<Socket> {
    let dealer: Socket["dealer"] | undefined;
    try {
      return await deadline.promise((resolve, reject) => {
        let end: (reason: Error) => void = reject;
        const ended = new Promise<Error>((settle) => (end = settle));
        void ended.then(reject);
        const onHandshake = () => resolve({ dealer: socket, ended });
        const socket: Socket["dealer"] = (dealer =
          isMainThread || this.curve
            ? this.#dealer(target)
            : new PlainDealer(target.ip, target.port, onHandshake, end));
        if (socket instanceof PlainDealer) return;
        const reading = monitor(socket, onHandshake, end).catch(end);
        this.#monitors.add(reading);
        void reading.then(() => this.#monitors.delete(reading));
        socket.connect(`tcp://${formatAddress({ host: target.ip, port: target.port })}`);
      });
    } catch (error) {
      dealer?.close();
      const message = `cannot connect to ${formatAddress(target)}: ${messageOf(error)}`;
      if (error instanceof RefusedError) throw new RefusedError(error.code, message);
      throw new UnavailableError(Code.Unavailable, message);
    }
  }

  /**
   * Resolves when all sockets are closed and no read is pending. zeromq.js aborts the process if a worker thread ends
   * before that. A monitor must end by itself, because libzmq blocks on an event that nobody can receive.
   */
  async released(): Promise<void> {
    await Promise.all(this.#monitors);
    await nextTurn();
  }

  #dealer({ ip }: Target): Dealer {
    const curve = this.curve?.();
    return new Dealer({
      reconnectInterval: -1,
      immediate: true,
      linger: 0,
      sendHighWaterMark: QUEUED_BATCHES,
      receiveHighWaterMark: 0,
      heartbeatInterval: 500,
      heartbeatTimeout: 2000,
      heartbeatTimeToLive: 10_000,
      ipv6: ip.includes(":"),
      ...(curve && {
        curveServerKey: curve.serverKey,
        curvePublicKey: curve.publicKey,
        curveSecretKey: curve.secretKey,
      }),
    });
  }
}

/** Reads the socket's events until it is closed. */
async function monitor(dealer: Dealer, onHandshake: () => void, end: (reason: Error) => void): Promise<void> {
  for await (const event of dealer.events) {
    if (event.type === "handshake") {
      onHandshake();
    } else if (event.type === "handshake:error:auth" && event.error.status === 400) {
      end(new RefusedError(Code.PermissionDenied, Text.keyRefused));
    } else if (event.type.startsWith("handshake:error")) {
      end(new Error("the handshake failed; check the port and the CURVE keys"));
    } else if (event.type === "disconnect") {
      end(new Error("the connection ended"));
    } else if (event.type === "close") {
      end(new Error("the connection was refused"));
    }
  }
  end(new Error("the socket was closed"));
}
