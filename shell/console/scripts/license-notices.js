import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

const manifest = (directory) => JSON.parse(readFileSync(join(directory, "package.json"), "utf8"));

function withDependencies(directory) {
  const names = Object.keys(manifest(directory).dependencies ?? {}).filter((name) => !name.startsWith("@types/"));
  const locate = (name) => [directory, "."].map((base) => join(base, "node_modules", name)).find(existsSync);
  return [directory, ...names.map(locate).flatMap(withDependencies)];
}

function notice(directory) {
  const { name, version, license } = manifest(directory);
  const file = readdirSync(directory)
    .sort()
    .find((entry) => /^licen[cs]e/i.test(entry));
  const text = file ? readFileSync(join(directory, file), "utf8") : "The package includes no licence file.";
  return `${name} ${version} (${license})\n\n${text.replaceAll("\r", "").replaceAll("*/", "* /").trim()}`;
}

/** Vite plugin that appends the licence of every bundled package to app.js. */
export function licenseNotices() {
  return {
    name: "license-notices",
    enforce: "post",
    generateBundle(_options, bundle) {
      const script = bundle["app.js"];
      const packages = script.moduleIds.flatMap((id) => /^[^\0]*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(id) ?? []);
      // The browser build of MQTT.js already contains its dependencies.
      packages.push(...withDependencies("node_modules/mqtt"));
      const notices = [...new Set([...new Set(packages)].map(notice))].sort().join("\n\n---\n\n");
      script.code += `\n/*! Third-party licences for app.js and app.css\n\n${notices}\n*/\n`;
    },
  };
}
