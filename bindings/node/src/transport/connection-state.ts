/** Tells the operator and the application's listeners when a client loses or regains its connection. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { invalid } from "../arguments";
import { ClosedError, messageOf } from "../errors";
import { WatchOutages } from "./watch-outages";

type ConnectionListener = (isConnected: boolean) => unknown;

/** A listener, and how many changes it has been told. States alternate, so its backlog is just a number. */
interface Subscription {
  listener: ConnectionListener;
  told: number;
  isTelling: boolean;
}

/** Node prints these on standard error, and has options that silence or redirect them. */
function warn(message: string): void {
  process.emitWarning(message, "KvorumWarning");
}

export class ConnectionState {
  readonly watchOutages = new WatchOutages();
  /** The number of changes so far. It is odd while the client is connected. */
  #changes = 0;
  /** When the present outage was reported. */
  #lostAt?: number;
  #regainedAt = -Infinity;
  #member = "";
  #isClosed = false;
  readonly #subscriptions = new Set<Subscription>();

  get isConnected(): boolean {
    return !this.#isClosed && this.#changes % 2 === 1;
  }

  /** Adds a listener, which begins with the latest or the next change to connected. Returns what removes it. */
  listen(listener: ConnectionListener): () => void {
    if (typeof listener !== "function") throw invalid("listener", "a function", listener);
    if (this.#isClosed) throw new ClosedError("the client is closed");
    const subscription = { listener, told: this.#changes - (this.#changes % 2), isTelling: false };
    this.#subscriptions.add(subscription);
    void this.#tell(subscription);
    return () => void this.#subscriptions.delete(subscription);
  }

  gain(member: string): void {
    this.#member = member;
    if (this.#isClosed) return;
    if (this.isConnected) {
      for (const line of this.watchOutages.take(this.#regainedAt)) warn(line);
      return;
    }
    if (this.#lostAt !== undefined) {
      this.#regainedAt = performance.now();
      warn(`connected to ${member} after ${((this.#regainedAt - this.#lostAt) / 1000).toFixed(1)} s`);
    }
    this.#lostAt = undefined;
    this.#change();
  }

  /** Reports an outage, unless it has been reported. */
  lose(cause: string): void {
    if (this.#isClosed || this.#lostAt !== undefined) return;
    this.#lostAt = performance.now();
    if (!this.isConnected) return warn(`cannot connect to the cluster: ${cause}`);
    warn(`lost the connection to ${this.#member}: ${cause}`);
    this.#change();
  }

  close(): void {
    this.#isClosed = true;
    this.#subscriptions.clear();
  }

  #change(): void {
    this.#changes++;
    for (const subscription of this.#subscriptions) void this.#tell(subscription);
  }

  async #tell(subscription: Subscription): Promise<void> {
    if (subscription.isTelling) return;
    subscription.isTelling = true;
    await nextTurn(); // The listener must not run in the middle of a failover.
    const { listener } = subscription;
    while (subscription.told < this.#changes && this.#subscriptions.has(subscription)) {
      subscription.told++;
      try {
        await listener(subscription.told % 2 === 1);
      } catch (error) {
        warn(`a connection listener has failed: ${messageOf(error)}`);
      }
    }
    subscription.isTelling = false;
  }
}
