// typescript-eslint and openapi-typescript need the compiler API that TypeScript 7 removed. package.json therefore
// installs TypeScript 6 as `typescript`, and TypeScript 7, which provides `tsc`, as `@typescript/native`.
import js from "@eslint/js";
import hooks from "eslint-plugin-react-hooks";
import { defineConfig } from "eslint/config";
import globals from "globals";
import ts from "typescript-eslint";

export default defineConfig(
  { ignores: ["dist", "test-results", "src/api/schema.d.ts"] },
  js.configs.recommended,
  ts.configs.strict,
  { files: ["*.js", "scripts/**"], languageOptions: { globals: globals.node } },
  {
    files: ["src/**/*.{ts,tsx}"],
    extends: [hooks.configs.flat.recommended],
    rules: {
      "no-restricted-syntax": [
        "error",
        {
          selector: "JSXAttribute[name.name='dangerouslySetInnerHTML'], MemberExpression[property.name='innerHTML']",
          message: "Clients control IDs, topics and payloads: render them as text.",
        },
      ],
      "no-restricted-imports": [
        "error",
        {
          name: "@mantine/core",
          importNames: ["AppShell", "Grid", "SimpleGrid", "ScrollArea"],
          message: "It injects a <style> element, which the Content-Security-Policy blocks.",
        },
      ],
    },
  },
);
