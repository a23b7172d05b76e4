import { join } from "node:path";
import { defineConfig } from "vite";
import { licenseNotices } from "./scripts/license-notices.js";

/** The policy that the broker sends with the console. */
const CSP =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const JSX_RUNTIME = join(import.meta.dirname, "src/ui/jsxRuntime.ts");

export default defineConfig({
  base: "./",
  plugins: [licenseNotices()],
  resolve: { alias: { "react/jsx-runtime": JSX_RUNTIME, "react/jsx-dev-runtime": JSX_RUNTIME } },
  build: {
    emptyOutDir: true,
    cssCodeSplit: false,
    modulePreload: false,
    chunkSizeWarningLimit: 1500,
    rolldownOptions: {
      // The libraries' "use client" directives matter only to server rendering.
      onwarn: (warning, warn) => warning.code === "MODULE_LEVEL_DIRECTIVE" || warn(warning),
      output: { entryFileNames: "app.js", assetFileNames: "app[extname]" },
    },
  },
  server: { proxy: { "/api": { target: process.env.MAST_ADMIN_URL ?? "http://127.0.0.1:18083", ws: true } } },
  preview: { headers: { "Content-Security-Policy": CSP } },
});
