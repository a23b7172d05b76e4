import mqtt, { type MqttClient } from "mqtt";
import { credentials } from "../../api/credentials";
import { MAX_SHOWN_BYTES } from "../../ui/Payload";

export const MAX_MESSAGES = 100;
const RENDER_INTERVAL_MS = 250;
/** Browsers run the timers of a background tab only once a minute. */
const KEEP_ALIVE_SECONDS = 300;

export type QoS = 0 | 1 | 2;

interface Message {
  number: number;
  at: number;
  topic: string;
  qos: QoS;
  retain: boolean;
  /** The start of the payload, whose whole length is `size`. */
  bytes: Uint8Array;
  size: number;
}

interface State {
  status: "Disconnected" | "Connecting" | "Connected";
  error: Error | null;
  clientId?: string;
  filters: string[];
  /** Newest first. */
  messages: Message[];
}

/** An MQTT connection through the admin endpoint, as a store for `useSyncExternalStore`. */
export class Connection {
  private client?: MqttClient;
  private state: State = { status: "Disconnected", error: null, filters: [], messages: [] };
  private readonly listeners = new Set<() => void>();
  private messages: Message[] = [];
  private renderTimer?: number;

  readonly snapshot = () => this.state;

  readonly watch = (notify: () => void) => {
    this.listeners.add(notify);
    return () => this.listeners.delete(notify);
  };

  open(tenant: string) {
    const url = new URL(`api/v1/tenants/${encodeURIComponent(tenant)}/mqtt`, location.href).href.replace(/^http/, "ws");
    const client = mqtt.connect(url, {
      // MQTT.js rebuilds the URL, and loses the brackets of an IPv6 address.
      transformWsUrl: () => url,
      protocolVersion: 5,
      username: "console",
      password: credentials.csrfToken,
      keepalive: KEEP_ALIVE_SECONDS,
      reconnectPeriod: 0,
      resubscribe: false,
      // The default timer runs in a blob worker, which the CSP blocks.
      timerVariant: "native",
    });
    this.client = client;
    this.update({ status: "Connecting", error: null });
    const fail = (message: string) => this.client === client && this.close(new Error(message));
    client.on("connect", ({ properties }) =>
      this.update({ status: "Connected", clientId: properties?.assignedClientIdentifier }),
    );
    client.on("message", (topic, payload, { qos, retain }) => this.receive(topic, payload, qos, retain));
    client.on("error", (error) => fail(error.message));
    client.on("disconnect", ({ reasonCode = 0 }) =>
      fail(
        `The broker closed the connection: ${(mqtt.ReasonCodes as Record<number, string>)[reasonCode] ?? reasonCode}`,
      ),
    );
    client.on("close", () =>
      fail(
        this.state.status === "Connected"
          ? "The connection was lost."
          : "The connection failed. If there is a proxy, it must forward WebSocket upgrades.",
      ),
    );
  }

  close(error: Error | null = null) {
    const { client } = this;
    this.client = undefined;
    client?.end(true);
    this.update({ status: "Disconnected", error, clientId: undefined, filters: [] });
  }

  async subscribe(filter: string, qos: QoS) {
    await this.request((client) => client.subscribeAsync(filter, { qos }));
    this.update({ filters: [...new Set([...this.state.filters, filter])] });
  }

  async unsubscribe(filter: string) {
    await this.request((client) => client.unsubscribeAsync(filter));
    this.update({ filters: this.state.filters.filter((other) => other !== filter) });
  }

  publish(topic: string, payload: string, qos: QoS, retain: boolean) {
    return this.request((client) => client.publishAsync(topic, payload, { qos, retain }));
  }

  clear() {
    this.messages = [];
    this.update({ messages: [] });
  }

  /** Rejects if the connection closes first, where MQTT.js would wait for a reconnect. */
  private request(send: (client: MqttClient) => Promise<unknown>) {
    const { client } = this;
    return new Promise((resolve, reject) => {
      const closed = () => reject(new Error("The connection closed before the broker responded."));
      if (!client) return closed();
      client.once("close", closed);
      void send(client)
        .then(resolve, reject)
        .finally(() => client.off("close", closed));
    });
  }

  private receive(topic: string, payload: Uint8Array, qos: QoS, retain: boolean) {
    // A copy, because a view would keep the whole network buffer alive.
    const bytes = new Uint8Array(payload.subarray(0, MAX_SHOWN_BYTES));
    const number = (this.messages[0]?.number ?? 0) + 1;
    this.messages.unshift({ number, at: Date.now(), topic, qos, retain, bytes, size: payload.length });
    this.messages.splice(MAX_MESSAGES);
    this.renderTimer ??= window.setTimeout(() => {
      this.renderTimer = undefined;
      this.update({ messages: [...this.messages] });
    }, RENDER_INTERVAL_MS);
  }

  private update(change: Partial<State>) {
    this.state = { ...this.state, ...change };
    this.listeners.forEach((notify) => notify());
  }
}
