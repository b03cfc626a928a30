/** The connections that a client shares with its views: one each for calls, renewals and watches. */
import { ClosedError, hasText, Text } from "../errors";
import type { Address } from "./addresses";
import { Channel, type ChannelOptions } from "./channel";
import { Cluster } from "./cluster";
import type { CurveKeySource } from "./curve";
import { Failover } from "./failover";
import { Dialer } from "./socket";
import { type WatchLink, WatchPorts } from "./watch-ports";

export interface TransportOptions extends ChannelOptions {
  seeds: Address[];
  discover: boolean;
  spread: boolean;
  curve: CurveKeySource | undefined;
}

export class Transport {
  readonly calls: Channel;
  /** Renewals must not wait behind a large request or response. */
  readonly renewals: Channel;
  readonly watches: Failover<WatchLink>;
  readonly #dialer: Dialer;
  readonly #closed = new AbortController();
  #closing?: Promise<void>;

  constructor(options: TransportOptions) {
    this.#dialer = new Dialer(options.curve);
    const cluster = new Cluster(options.seeds, options.discover, options.spread, this.#dialer, this.#closed.signal);
    const ports = new WatchPorts(cluster);
    this.calls = new Channel(cluster, options);
    this.renewals = new Channel(cluster, options, this.calls);
    const { watchOutages } = this.calls.health.state;
    let link: WatchLink | undefined;
    this.watches = new Failover(cluster, async (target, limit) => {
      this.calls.health.ask();
      link = await ports.connect(target, limit);
      watchOutages.served(link.connection.name);
      return link;
    });
    this.watches.onFailure = (name, error) => {
      if (link?.connection.load) watchOutages.lost(link.connection.name, error.message);
      if (hasText(error, Text.noLeader)) for (const channel of [this.calls, this.renewals]) channel.avoid(name, error);
    };
  }

  close(): Promise<void> {
    return (this.#closing ??= this.#close(new ClosedError("the client is closed")));
  }

  async #close(reason: ClosedError): Promise<void> {
    this.calls.health.stop();
    await Promise.all([this.calls.close(reason), this.renewals.close(reason)]);
    this.#closed.abort(reason);
    await this.#dialer.released();
  }
}
