// Playwright's global setup: starts one Keycloak for all tests, and passes its address on in the environment.
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { target } from "../../scripts/broker.js";
import { Realm } from "./Realm";

const HOME = join(target, "real-clients/keycloak");
/** This limit detects a hang, not slowness. */
const START_TIMEOUT_MS = 1_200_000;

/**
 * Runs its arguments, and kills its own process group when they end or standard input closes. Keycloak therefore stops
 * even if the test runner is killed.
 */
const SUPERVISOR = '("$@"; kill -KILL 0) & read -r; kill -KILL 0';

const OPTIONS = [
  "--optimized",
  "--cache=local",
  "--http-enabled=true",
  "--http-host=127.0.0.1",
  "--http-port=0",
  "--hostname-strict=false",
  "--proxy-headers=xforwarded",
  // Every admin request starts with a login, so password hashes must be cheap.
  "--spi-password-hashing--argon2--iterations=1",
  "--spi-password-hashing--argon2--memory=64",
];

const JAVA_OPTIONS = [
  "-Xms512m",
  "-Xmx1g",
  "-XX:MetaspaceSize=256m",
  "-XX:+UseSerialGC",
  "-XX:TieredStopAtLevel=1",
  "-XX:+UnlockDiagnosticVMOptions",
  "-XX:-BytecodeVerificationRemote",
  "-Djava.net.preferIPv4Stack=true",
];

export default async function startKeycloak() {
  if (!existsSync(join(HOME, "installed"))) throw new Error(`${HOME} has no Keycloak: run tests/setup.sh --all`);
  const directory = mkdtempSync(join(tmpdir(), "mast-keycloak-"));
  process.env.KEYCLOAK_USER = "root";
  process.env.KEYCLOAK_PASSWORD = randomUUID();
  const child = spawn("bash", ["--norc", "-c", SUPERVISOR, "keycloak", join(HOME, "bin/kc.sh"), "start", ...OPTIONS], {
    cwd: directory,
    detached: true,
    env: {
      PATH: process.env.PATH,
      JAVA_HOME: process.env.JAVA_HOME,
      JAVA_OPTS: [...JAVA_OPTIONS, `-Djava.io.tmpdir='${directory}'`].join(" "),
      KC_BOOTSTRAP_ADMIN_USERNAME: process.env.KEYCLOAK_USER,
      KC_BOOTSTRAP_ADMIN_PASSWORD: process.env.KEYCLOAK_PASSWORD,
    },
  });
  const closed = once(child, "close");
  async function stop() {
    child.stdin.destroy();
    await closed;
    rmSync(directory, { recursive: true, force: true });
  }

  let log = "";
  child.stderr.on("data", (text) => (log += text));
  const listening = new Promise<string>((resolve, reject) => {
    child.stdout.on("data", (text) => {
      log += text;
      const port = /Listening on: http:\/\/127\.0\.0\.1:(\d+)\D/.exec(log)?.[1];
      if (port) resolve(port);
    });
    child.on("close", () => reject(new Error("it exited")));
    setTimeout(() => reject(new Error("it timed out")), START_TIMEOUT_MS).unref();
  });
  try {
    // The console is at 127.0.0.1, so the browser treats the redirect back as cross-site.
    process.env.KEYCLOAK_URL = `http://localhost:${await listening}`;
    await Realm.warmUp();
  } catch (cause) {
    await stop();
    throw new Error(`Keycloak did not start:\n${log}`, { cause });
  }
  return stop;
}
