import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, it } from "node:test";
import { fileURLToPath } from "node:url";
import { manualPath, run } from "./cluster.js";

// The programs run in the cluster's directory, where `connect()` finds rondel-dev/cluster.json.
describe("examples", () => {
  for (const page of ["typescript.md", "transactions.md"]) {
    it(`the examples of ${page} print what their comments say`, async () => {
      const blocks = [...readFileSync(join(dirname(manualPath), page), "utf8").matchAll(/^```js\n(.*?)^```/gms)];
      const source = blocks.map(([, code]) => code).join("\n");
      const expected = [...source.matchAll(/console\.log\(.*\/\/ (.*)/g)].map(([, line]) => line);
      const program = fileURLToPath(new URL("manual-examples.js", import.meta.url));
      writeFileSync(program, source);

      assert.deepEqual((await run(process.execPath, [program])).trimEnd().split("\n"), expected);
    });
  }

  it("the cart example keeps the items of all writers", async () => {
    const program = fileURLToPath(new URL("../examples/cart/main.js", import.meta.url));
    assert.equal(await run(process.execPath, [program]), "jam, milk, rye, tea\n");
  });
});
