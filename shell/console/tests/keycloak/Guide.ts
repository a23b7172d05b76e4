import { execFile } from "node:child_process";
import { appendFileSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { promisify } from "node:util";
import { expect } from "@playwright/test";
import { binary } from "../../scripts/broker.js";
import type { Broker } from "../fixtures";
import type { Realm } from "./Realm";

/** The shell blocks of docs/keycloak.md, by the heading of their section. */
export const SECTIONS = new Map<string, string>();
for (const section of readFileSync(new URL("../../../../docs/keycloak.md", import.meta.url), "utf8").split(/^##+ /m)) {
  const blocks = [...section.matchAll(/^```sh\n(.*?)^```$/gms)].map(([, commands]) => commands);
  if (blocks.length > 0) SECTIONS.set(section.split("\n")[0], blocks.join(""));
}

/** The terminal of a reader of docs/keycloak.md, in the broker's directory. */
export class Guide {
  private readonly variables: NodeJS.ProcessEnv;

  constructor(
    private readonly broker: Broker,
    realm: Realm,
  ) {
    symlinkSync(binary, join(broker.directory, "mast"));
    writeFileSync(join(broker.directory, "shell-state"), "");
    this.variables = {
      PATH: [broker.directory, process.env.PATH].join(delimiter),
      HOME: broker.directory,
      KEYCLOAK_URL: process.env.KEYCLOAK_URL,
      KEYCLOAK_HOST: new URL(realm.issuer).hostname,
      KEYCLOAK_USER: process.env.KEYCLOAK_USER,
      KEYCLOAK_PASSWORD: process.env.KEYCLOAK_PASSWORD,
      REALM: realm.name,
      PERSON: "ann",
      MAST_ADMIN: broker.url,
      MAST_TOKEN: broker.token(),
      MQTT_HOST: "127.0.0.1",
      MQTT_PORT: `${broker.mqttPort}`,
    };
  }

  /** Must precede other changes to the configuration file, while that still ends in `[admin]`. */
  setConsoleUrl(url: string) {
    this.variables.CONSOLE_URL = url;
    appendFileSync(this.broker.config, `public_url = "${url}"\n`);
  }

  /** Runs the shell blocks under these headings as they are written. */
  follow(...headings: string[]) {
    expect([...SECTIONS.keys()]).toEqual(expect.arrayContaining(headings));
    return this.run(headings.map((heading) => SECTIONS.get(heading)).join(""));
  }

  /** Returns the output, and throws if any command fails. Variables and functions carry over to the next call. */
  async run(commands: string) {
    const script = `set -aeuo pipefail\nsource ./shell-state\n${commands}\n{ export -p; declare -f; } >shell-state`;
    const options = { cwd: this.broker.directory, env: this.variables };
    const { stdout } = await promisify(execFile)("bash", ["--norc", "-c", script], options);
    return stdout;
  }

  /** Replaces text in the configuration file, and reloads it. */
  async reconfigure(before: string, after: string) {
    const config = readFileSync(this.broker.config, "utf8");
    expect(config).toContain(before);
    writeFileSync(this.broker.config, config.replace(before, after));
    await this.run("mast reload");
  }
}
