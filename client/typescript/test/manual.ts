import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { before, describe, it } from "node:test";
import { directory, manualPath, rondel, runProgram, startCluster } from "./cluster.js";

const CART = "jam, milk, rye, tea\n";

async function assertPrintsComments(path: string, cwd = directory): Promise<void> {
  const source = readFileSync(new URL(path, import.meta.url), "utf8");
  const expected = [...source.matchAll(/console\.log\(.*\/\/ (.*)/g)].map(([, line]) => line);
  assert.deepEqual((await runProgram(path, cwd)).trimEnd().split("\n"), expected);
}

describe("examples", () => {
  before(() => rondel("bucket-type", "create", "timelines", "placement=prefix", "--activate"));

  for (const page of ["clients.md", "typescript.md", "recipes.md", "transactions.md"]) {
    it(`the examples of ${page} print what their comments say`, async () => {
      const blocks = [...readFileSync(join(dirname(manualPath), page), "utf8").matchAll(/^```js\n(.*?)^```/gms)];
      writeFileSync(new URL("manual-examples.js", import.meta.url), blocks.map(([, code]) => code).join("\n"));

      await assertPrintsComments("manual-examples.js");
    });
  }

  it("the cart example keeps the items of all writers", async () => {
    assert.equal(await runProgram("../examples/cart/main.js"), CART);
  });

  // test/released is a copy from commit e978518: never edit it. It uses the manual's keys, so it gets its own node.
  it("the released examples run unchanged", async (test) => {
    const cwd = join(directory, "released");
    mkdirSync(cwd);
    await startCluster(cwd, 1, test.after.bind(test));

    await assertPrintsComments("../../test/released/typescript.mjs", cwd);
    await assertPrintsComments("../../test/released/transactions.mjs", cwd);
    assert.equal(await runProgram("released/main.js", cwd), CART);
  });
});
