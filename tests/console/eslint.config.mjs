// Lint rules for the console, which runs in a browser, and for the tests and benchmarks, which run in Node.js.
// The patterns are relative to the top directory, where `npm run lint` starts ESLint.
import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["**/target/"] },
  js.configs.recommended,
  { rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error", "max-len": ["error", 120] } },
  { files: ["{tests,benches}/**/*.{js,cjs,mjs}"], languageOptions: { globals: globals.node } },
  {
    files: ["src/**/*.js"],
    languageOptions: { globals: globals.browser },
    rules: {
      "max-lines-per-function": ["error", 60],
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({
          property,
          message: "Names and messages must be rendered as text.",
        })),
      ],
    },
  },
];
