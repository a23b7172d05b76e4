import { defineConfig } from "@playwright/test";
import base from "./playwright.config.js";

export default defineConfig(base, {
  testDir: "tests/keycloak",
  testIgnore: [],
  outputDir: "test-results/keycloak",
  globalSetup: "./tests/keycloak/server.ts",
  // mast gives Keycloak only seconds to respond, so no other test may keep it busy.
  workers: 1,
  // Keycloak compiles each page when it is first requested.
  expect: { timeout: 180_000 },
  use: { actionTimeout: 180_000 },
});
