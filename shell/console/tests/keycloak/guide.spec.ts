import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "@playwright/test";
import { SECTIONS } from "./Guide";

test("a test follows every section of the guide that has commands", () => {
  const { testDir } = test.info().project;
  const sources = readdirSync(testDir).map((file) => readFileSync(join(testDir, file), "utf8"));
  const calls = sources.flatMap((source) => source.match(/\.follow\([^)]*\)/g) ?? []).join();
  expect([...SECTIONS.keys()].filter((heading) => !calls.includes(`"${heading}"`))).toEqual([]);
});
