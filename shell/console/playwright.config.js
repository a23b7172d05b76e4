import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { defineConfig } from "@playwright/test";

const findProgram = (name) =>
  process.env.PATH.split(delimiter)
    .map((directory) => join(directory, name))
    .find(existsSync);

// The full browser needs much more CPU time, because it builds its own user interface for every test.
const executablePath = findProgram("chromium-headless-shell") ?? findProgram("chromium");
if (!executablePath) throw new Error("chromium is not on PATH: run tests/setup.sh --all");

export default defineConfig({
  testDir: "tests",
  testIgnore: "**/tests/keycloak/**",
  // Each suite empties its own directory when it starts.
  outputDir: "test-results/console",
  // One test can use the CPU while the other waits for a timer of its broker.
  workers: 2,
  fullyParallel: true,
  forbidOnly: true,
  reporter: "list",
  // These limits detect hangs, not slowness.
  timeout: 600_000,
  expect: { timeout: 60_000 },
  use: { actionTimeout: 60_000, launchOptions: { executablePath, args: ["--disable-gpu", "--disable-quic"] } },
});
