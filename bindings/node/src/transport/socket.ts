/** Connects ZeroMQ sockets. */
import { lookup } from "node:dns/promises";
import { Dealer } from "zeromq";
import { Deadline } from "../deadline";
import { Code, messageOf, RefusedError, UnavailableError } from "../errors";
import { type Address, formatAddress } from "./addresses";
import type { CurveKeys } from "./curve";

export interface Socket {
  dealer: Dealer;
  /** Resolves with the reason when the connection has ended. */
  ended: Promise<Error>;
}

/** Resolves once the ZMTP handshake has succeeded. The socket never reconnects. */
export async function dial(address: Address, curve: CurveKeys | undefined, deadline: Deadline): Promise<Socket> {
  let dealer: Dealer | undefined;
  try {
    // libzmq would resolve the name on its only I/O thread, and delay the heartbeats of all connections.
    const found = await deadline.wait(() => lookup(address.host, { all: true }));
    const { address: host, family } = found.find((each) => each.family === 4) ?? found[0];
    dealer = new Dealer({
      reconnectInterval: -1,
      immediate: true,
      linger: 0,
      receiveHighWaterMark: 0,
      heartbeatInterval: 500,
      heartbeatTimeout: 2000,
      heartbeatTimeToLive: 10_000,
      ipv6: family === 6,
      ...(curve && {
        curveServerKey: curve.serverKey,
        curvePublicKey: curve.publicKey,
        curveSecretKey: curve.secretKey,
      }),
    });
    const socket = dealer;
    return await deadline.promise((resolve, reject) => {
      const ended = monitor(socket, () => resolve({ dealer: socket, ended }));
      void ended.then(reject);
      socket.connect(`tcp://${formatAddress({ host, port: address.port })}`);
    });
  } catch (error) {
    dealer?.close();
    const message = `cannot connect to ${formatAddress(address)}: ${messageOf(error)}`;
    if (error instanceof RefusedError) throw new RefusedError(error.code, message);
    throw new UnavailableError(Code.Unavailable, message);
  }
}

/** Reads the socket's events until it is closed. */
function monitor(dealer: Dealer, onHandshake: () => void): Promise<Error> {
  const { events } = dealer;
  return new Promise((end) => {
    const read = async () => {
      for await (const event of events) {
        if (event.type === "handshake") {
          onHandshake();
        } else if (event.type === "handshake:error:auth" && event.error.status === 400) {
          end(new RefusedError(Code.PermissionDenied, "the node does not allow this client's CURVE key"));
        } else if (event.type.startsWith("handshake:error")) {
          end(new Error("the handshake failed; check the port and the CURVE keys"));
        } else if (event.type === "disconnect") {
          end(new Error("the connection ended"));
        } else if (event.type === "close") {
          end(new Error("the connection was refused"));
        }
      }
    };
    read().then(() => end(new Error("the socket was closed")), end);
  });
}
