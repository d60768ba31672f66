/** Preloaded into Bun and Deno, which format values differently from the manual's comments. */

import { format } from "node:util";

console.log = (...values: unknown[]): void => {
  process.stdout.write(`${format(...values)}\n`);
};
