// Builds in memory and checks that dist/ is identical and within the size limit.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { build } from "vite";

const EMBEDDED_FILES = ["app.css", "app.js", "index.html"];
const MAX_GZIPPED_BYTES = 500_000;

const { output } = await build({ logLevel: "error", build: { write: false, emptyOutDir: false } });
assert.deepEqual(output.map((file) => file.fileName).sort(), EMBEDDED_FILES);
assert.deepEqual(readdirSync("dist").sort(), EMBEDDED_FILES);

let gzippedBytes = 0;
for (const { fileName, code, source } of output) {
  const built = Buffer.from(code ?? source);
  assert(built.equals(readFileSync(`dist/${fileName}`)), `dist/${fileName} is out of date: run \`npm run build\``);
  gzippedBytes += gzipSync(built).length;
}
assert(gzippedBytes < MAX_GZIPPED_BYTES, `dist/ is ${gzippedBytes} bytes gzipped; the limit is ${MAX_GZIPPED_BYTES}`);
console.log(`dist/ is current: ${gzippedBytes} bytes gzipped`);
