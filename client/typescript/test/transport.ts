import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { runInNewContext } from "node:vm";
import { connect, OutcomeUnknownError } from "rondel";
import { withVariables } from "./cluster.js";
import {
  found,
  hangUp,
  mock,
  noContent,
  refusal,
  results,
  silence,
  written,
  type MockNode,
  type Reply,
} from "./mock-node.js";

const context = "AA==";
const missingRoute: Reply = (response) => response.writeHead(404).end();

/** Answers each get with its key as the value. */
const echo: Reply = (response, body) => {
  const { keys = [] } = JSON.parse(body || "{}") as { keys?: string[] };
  results(...keys.map((value) => ({ status: 200, vclock: context, values: [{ value }] })))(response, body);
};

async function until(isDone: () => boolean, step?: () => Promise<unknown>): Promise<void> {
  const signal = AbortSignal.timeout(90_000);
  while (!isDone()) await Promise.all([step?.(), sleep(5, undefined, { signal })]);
}

describe("transport", () => {
  it("merges 3,000 gets, over a bounded pool and with one abort listener", async (test) => {
    const { signal } = new AbortController();
    const sockets = new Set();
    const listenerCounts = new Set();
    const node = await mock(test, (response, body) => {
      sockets.add(response.socket);
      listenerCounts.add(getEventListeners(signal, "abort").length);
      echo(response, body);
    });
    const bucket = connect(node.url, { maxConnections: 3 }).bucket("b");
    const keys = Array.from({ length: 3000 }, (_, index) => String(index));

    // A hedged request would replace a connection.
    test.mock.method(performance, "now", () => 0);
    const entries = await Promise.all(keys.map((key) => bucket.get(key, { signal })));

    assert.deepEqual(
      entries.map((entry) => entry?.value),
      keys,
    );
    assert.equal(node.requests.length, Math.ceil(3000 / 64));
    assert.equal(sockets.size, 3);
    assert.deepEqual([...listenerCounts, getEventListeners(signal, "abort").length], [1, 0]);
  });

  it("counts the wait for a connection, and stays usable after an abort", async (test) => {
    const node = await mock(test, silence, noContent);
    const counter = connect(node.url, { maxConnections: 1 }).counter("b", "k");
    const controller = new AbortController();
    const holder = counter.increment(1, { signal: controller.signal });
    await until(() => node.requests.length === 1);

    await assert.rejects(counter.increment(1, { timeoutMs: 20 }), { code: "timeout", outcomeUnknown: false });
    controller.abort();
    await assert.rejects(holder, OutcomeUnknownError);
    await counter.increment();
    assert.equal(node.requests.length, 2);
  });

  it("aborts one merged put without the others, and never sends one aborted before", async (test) => {
    const controller = new AbortController();
    const node = await mock(test, (response, body) => {
      controller.abort();
      results({ status: 204 }, { status: 204 })(response, body);
    });
    const bucket = connect(node.url).bucket("b");

    await Promise.all([
      assert.rejects(bucket.set("early", 1, { context, signal: AbortSignal.abort() }), { code: "aborted" }),
      assert.rejects(bucket.set("late", 1, { context, signal: controller.signal }), OutcomeUnknownError),
      bucket.set("kept", 1, { context }),
    ]);
    assert.deepEqual(
      node.requests.map(({ body }) => body.match(/early|late|kept/g)),
      [["late", "kept"]],
    );
  });

  for (const [cause, reply, code] of [
    ["refused", refusal("refused", false, false), "refused"],
    ["lost", hangUp, "outcome_unknown"],
  ] as const) {
    it(`repeats each put of a ${cause} batch alone, with its request id`, async (test) => {
      const node = await mock(test, reply, (response, body) => {
        (body.includes("wrong") ? refusal("refused", false, false) : written)(response, body);
      });
      const bucket = connect(node.url).bucket("b");
      await Promise.all([
        bucket.set("right", 1, { context }),
        assert.rejects(bucket.set("wrong", 1, { context }), { code }),
      ]);

      const [merged, ...alone] = node.requests.map(({ body }) => body.match(/[0-9a-f]{32}/g));
      assert.deepEqual(alone.flat().sort(), merged?.sort());
    });
  }

  it("does not let a slow key hold up a get that was merged with it", async (test) => {
    const node = await mock(test, (response, body) => {
      if (!body.includes("slow")) echo(response, body);
    });
    const bucket = connect(node.url).bucket("b");
    const controller = new AbortController();
    const slow = bucket.get("slow", { signal: controller.signal });

    assert.equal((await bucket.get("quick"))?.value, "quick");
    controller.abort();
    await assert.rejects(slow, { code: "aborted" });
  });

  it("sends a failed node only probes until it answers one", async (test) => {
    const failed = await mock(test, hangUp, hangUp, hangUp, echo);
    const healthy = await mock(test, echo);
    const bucket = connect([failed.url, healthy.url]).bucket("b");
    let nowMs = performance.now();
    test.mock.method(performance, "now", () => nowMs);

    await until(
      () => failed.requests.length >= 5,
      () => {
        nowMs += 60_000;
        return bucket.get("k");
      },
    );
    assert.deepEqual(
      failed.requests.slice(0, 4).map(({ url }) => url === "/ping"),
      [false, true, true, true],
    );
  });

  it("discovers the members of its own cluster, unless that is turned off", async (test) => {
    const [seed, member, foreign] = await Promise.all([mock(test, echo), mock(test, echo), mock(test, echo)]);
    const listed = ({ url }: MockNode): object => ({ address: new URL(url).host });
    seed.members = { cluster: "a", members: [listed(member), listed(foreign), null, { address: 7 }] };
    member.members = { cluster: "a", members: [] };
    foreign.members = { cluster: "b", members: [] };

    const fixed = [connect(seed.url, { discover: false }), connect(seed.url, { fetch })];
    for (const client of fixed) await client.bucket("b").get("k");
    const client = connect(seed.url);
    await until(
      () => member.requests.length > 0,
      () => client.bucket("b").get("k"),
    );

    assert.deepEqual(client.urls, [seed.url, member.url]);
    for (const { urls } of fixed) assert.deepEqual(urls, [seed.url]);
  });

  it("uses a proxy only when asked to", async (test) => {
    const node = await mock(test, found);
    const proxy = await mock(test, found);

    await withVariables({ HTTP_PROXY: proxy.url, http_proxy: proxy.url }, () =>
      connect(node.url).bucket("b").getMany(["k"]),
    );
    await connect(node.url, { proxy: proxy.url }).bucket("b").get("k");

    assert.equal(node.requests.length, 1);
    assert.deepEqual(
      proxy.requests.map(({ url }) => url),
      [`${node.url}/types/default/buckets/b/batch/get`],
    );
  });

  it("offers only HTTP/1.1 over TLS, to a node, through a proxy and to a proxy", async (test) => {
    const alpnExtension = "\x00\x10\x00\x0b\x00\x09\x08http/1.1";
    const hellos: string[] = [];
    const server = createServer((socket) => {
      socket.setEncoding("latin1").on("data", (received: string) => {
        if (received.startsWith("CONNECT")) {
          socket.write("HTTP/1.1 200 OK\r\n\r\n");
          return;
        }
        hellos.push(received);
        socket.destroy();
      });
    });
    test.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;

    for (const proxy of [undefined, `http://${address}`, `https://${address}`]) {
      const client = connect(`https://${address}`, { proxy, attempts: 1, discover: false });
      await assert.rejects(client.bucket("b").get("k"), { code: "unreachable" });
      assert.ok(hellos.splice(0)[0]?.includes(alpnExtension), `with the proxy ${String(proxy)}`);
    }
  });

  it("recognizes a refused connection in another realm's error, as under Jest", async (test) => {
    const error = runInNewContext(
      'new Error("", { cause: Object.assign(new Error(), { code: "ECONNREFUSED" }) })',
    ) as Error;
    const client = connect((await mock(test)).url, { attempts: 1, fetch: () => Promise.reject(error) });

    await assert.rejects(client.counter("b", "k").increment(), { code: "unreachable", outcomeUnknown: false });
  });

  it("fills a page of a range from short and empty responses", async (test) => {
    const page =
      (cursor: string, ...keys: string[]): Reply =>
      (response) =>
        response.end(JSON.stringify({ results: keys.map((key) => ({ key })), cursor }));
    const node = await mock(test, page("1", "a"), page("2"), page("3", "b", "c"));
    const { items, cursor } = await connect(node.url).bucket("b").range().keys({ limit: 3 });

    assert.deepEqual([items, cursor], [["a", "b", "c"], "3"]);
    assert.match(node.requests[2]?.body ?? "", /"limit":2,"cursor":"2"/);
  });

  it("passes over a node that lacks a route, or asks for an upgrade", async (test) => {
    const old = await mock(test, missingRoute);
    const mixed = connect([old.url, (await mock(test, written)).url], { attempts: 1 }).bucket("b");

    await until(
      () => old.requests.length > 0,
      () => mixed.touch("k", 1),
    );
    await assert.rejects(connect(old.url).bucket("b").range().count(), { code: "unsupported", message: /upgrade/ });
  });

  it("deletes keys one by one on a node without batch deletes", async (test) => {
    const old = await mock(test, echo, missingRoute, noContent);

    assert.ok((await connect(old.url).bucket("b").deleteMany(["x", "y"])).every(({ ok }) => ok));
    assert.deepEqual(
      old.requests.slice(2).map((request) => request.context),
      [context, context],
    );
  });
});
