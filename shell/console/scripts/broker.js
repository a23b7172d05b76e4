// Starts real brokers on free loopback ports, for the tests and the type generator.
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const START_TIMEOUT_MS = 30_000;
const repository = resolve(import.meta.dirname, "../../..");
export const target = resolve(repository, process.env.CARGO_TARGET_DIR ?? "target");
export const binary = resolve(repository, process.env.MAST_BIN ?? join(target, "debug/mast"));

/** Runs a command of the binary and returns its output. Throws if it fails. */
export const runMast = (...args) => execFileSync(binary, args, { encoding: "utf8" });

export async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer());
  await Promise.all(servers.map((server) => new Promise((done) => server.listen(0, "127.0.0.1", done))));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => new Promise((done) => server.close(done))));
  return ports;
}

/**
 * Resolves once the broker is ready. `extraConfig` continues its configuration file, which ends in `[admin]`. With the
 * path of a `backup`, it starts as a restored copy, which has the original's tokens and no bootstrap token of its own.
 */
export async function startBroker(name, extraConfig = "", backup = "") {
  const directory = mkdtempSync(join(tmpdir(), "mast-console-"));
  const [adminPort, mqttPort] = await freePorts(2);
  const config = join(directory, "mast.toml");
  writeFileSync(
    config,
    `[node]
name = "${name}"
[listener.main]
bind = ["127.0.0.1"]
port = ${mqttPort}
allow_anonymous = true
[admin]
bind = ["127.0.0.1:${adminPort}"]
${extraConfig}`,
  );
  const storeArgs = ["-c", config, "--data-dir", join(directory, "data")];
  if (backup) runMast("restore", backup, ...storeArgs);
  // tests/setup.sh installs nats-server there.
  const env = { PATH: [join(target, "real-clients/nats/bin"), process.env.PATH].join(delimiter) };
  const child = spawn(binary, [...storeArgs, "--shards", "2"], { env });
  let log = "";
  child.stdout.on("data", (text) => (log += text));
  child.stderr.on("data", (text) => (log += text));
  child.on("error", (error) => (log += error.message));
  const closed = new Promise((done) => child.on("close", done));
  const stop = async () => {
    child.kill("SIGKILL");
    await closed;
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  };

  const url = `http://127.0.0.1:${adminPort}`;
  const deadline = Date.now() + START_TIMEOUT_MS;
  while (!(await fetch(`${url}/readyz`).catch(() => undefined))?.ok) {
    if (child.exitCode !== null || Date.now() > deadline) {
      await stop();
      throw new Error(`${binary} did not become ready:\n${log}`);
    }
    await sleep(50);
  }

  const token = () => readFileSync(join(directory, "data/bootstrap-token"), "utf8").trim();
  const api = async (method, path, body) => {
    const headers = { Authorization: `Bearer ${token()}`, "Content-Type": "application/json" };
    const response = await fetch(`${url}/api/v1${path}`, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
    return text ? JSON.parse(text) : undefined;
  };
  return { url, mqttPort, directory, config, log: () => log, token, api, stop };
}
