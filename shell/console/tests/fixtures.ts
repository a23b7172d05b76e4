import { test as base, expect } from "@playwright/test";
import mqtt, { type IClientOptions, type MqttClient } from "mqtt";
import { startBroker } from "../scripts/broker.js";
import { ConsolePage } from "./ConsolePage";
import { trackIntervals } from "./polling";

export type Broker = Awaited<ReturnType<typeof startBroker>> & {
  consoleUrl: string;
  connect: (options: IClientOptions) => Promise<MqttClient>;
};

interface Fixtures {
  /** Registers a cleanup for the end of the test. */
  defer: (cleanup: () => unknown) => void;
  start: (name: string, config?: string, backup?: string) => Promise<Broker>;
  broker: Broker;
  ui: ConsolePage;
}

export const test = base.extend<Fixtures>({
  async defer({ page }, use) {
    const cleanups: (() => unknown)[] = [];
    await use((cleanup) => cleanups.unshift(cleanup));
    await page.close();
    for (const cleanup of cleanups) await cleanup();
  },

  async start({ defer }, use) {
    await use(async (name, config, backup) => {
      const broker = await startBroker(name, config, backup);
      defer(broker.stop);
      // The browser loads the console from the broker, unless a local build is selected.
      let consoleUrl = `${broker.url}/`;
      const outDir = process.env.MAST_CONSOLE_DIR;
      if (outDir) {
        const { preview } = await import("vite");
        const server = await preview({
          build: { outDir },
          preview: { host: "127.0.0.1", port: 0, proxy: { "/api": { target: broker.url, ws: true } } },
        });
        defer(() => server.close());
        consoleUrl = server.resolvedUrls.local[0];
      }
      async function connect(options: IClientOptions) {
        const client = await mqtt.connectAsync({
          host: "127.0.0.1",
          port: broker.mqttPort,
          protocolVersion: 5,
          reconnectPeriod: 0,
          ...options,
        });
        defer(() => client.end(true));
        return client;
      }
      return { ...broker, consoleUrl, connect };
    });
  },

  broker: async ({ start }, use) => use(await start("single")),

  /** Fails the test on any uncaught exception or CSP violation. */
  async ui({ page }, use) {
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(error.message));
    await page.exposeFunction("reportViolation", (directive: string) => problems.push(`CSP violation: ${directive}`));
    await page.addInitScript(
      `addEventListener("securitypolicyviolation", (e) => reportViolation(e.violatedDirective))`,
    );
    await page.addInitScript(trackIntervals);
    await use(new ConsolePage(page));
    expect(problems).toEqual([]);
  },
});
