/** Calls used to hang under a test framework's fake timers: the client and undici both waited for `setImmediate`. */

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { connect, type Client } from "rondel";
import { mock, results, type Reply } from "./mock-node.js";

const RealTimeout = setTimeout(() => undefined).constructor;

const succeed: Reply = (response, body) => {
  const { keys } = JSON.parse(body) as { keys?: string[] };
  const items = keys?.map((value) => ({ status: 200, vclock: "AA==", values: [{ value }] })) ?? [{ status: 204 }];
  results(...items)(response, body);
};

/** Replaces `setImmediate` globally and in `node:timers`, as Sinon does, and `queueMicrotask`, as Jest does. */
function fakeTimers(test: TestContext): void {
  test.mock.timers.enable();
  test.mock.method(globalThis, "queueMicrotask", () => undefined);
}

/** Uses two buckets at once, so that one request waits for the connection. */
async function makeCalls(client: Client): Promise<void> {
  const [a, b] = [client.bucket("a"), client.bucket("b")];
  await a.set("x", 1);

  const entries = await Promise.all([a.get("x"), a.get("y"), b.get("z")]);
  assert.deepEqual(
    entries.map((entry) => entry?.value),
    ["x", "y", "z"],
  );
}

describe("fake timers", { timeout: 60_000 }, () => {
  for (const route of ["direct", "proxied"]) {
    it(`let ${route} calls complete and merge, also on a client that has used real timers`, async (test) => {
      const node = await mock(test, succeed);
      const proxy = route === "proxied" ? node.url : undefined;
      const client = connect(node.url, { maxConnections: 1, discover: false, proxy });
      await makeCalls(client);

      fakeTimers(test);
      const cleared = test.mock.method(globalThis, "clearTimeout").mock;
      await makeCalls(client);
      const leaked = cleared.calls.filter((call) => call.arguments[0] instanceof RealTimeout);
      assert.equal(leaked.length, 0, "a fake `clearTimeout` leaves a real timer running");

      test.mock.reset();
      await makeCalls(client);
      assert.equal(node.requests.filter(({ body }) => body.includes('["x","y"]')).length, 3);
    });
  }
});
