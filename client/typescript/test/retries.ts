import assert from "node:assert/strict";
import { once } from "node:events";
import type { Socket } from "node:net";
import { describe, it } from "node:test";
import { connect, OutcomeUnknownError, type Bucket, type Fetch } from "rondel";
import {
  conflict,
  found,
  hangUp,
  mock,
  noContent,
  refusal,
  results,
  silence,
  truncated,
  written,
  type MockNode,
  type Reply,
} from "./mock-node.js";

function feedPage(keys: string[], isCaughtUp = false): Reply {
  const changes = keys.map((key) => ({ type: "default", bucket: "b", key, status: 404, version: "1", receipt: key }));
  return (response) => response.end(JSON.stringify({ changes, cursor: "c", caught_up: isCaughtUp }));
}

describe("retries", () => {
  it("repeats a feed's receipts through an outage, and ends only when caught up", async (test) => {
    const outage = [hangUp, refusal("unavailable", false, true), refusal("rate_limited", false, true)];
    const node = await mock(
      test,
      feedPage(["a"]),
      ...outage,
      feedPage([]),
      feedPage(["b"]),
      feedPage([], true),
      hangUp,
    );
    const feed = connect(node.url, { attempts: 2 }).feed("f");

    const keys = [];
    for await (const change of feed.changes({ idleMs: 0 })) keys.push(change.key);

    const receipts = node.requests.map(({ body }) => (JSON.parse(body) as { ack: string[] }).ack.join());
    assert.deepEqual(keys, ["a", "b"]);
    assert.deepEqual(receipts, ["", "a", "a", "a", "a", "", "b"]);
    await assert.rejects(feed.changes({ retryForMs: 0 }).next(), { code: "connection_lost" });
  });

  it("repeats a feed's deferrals, and sends only the fields in use", async (test) => {
    const node = await mock(test, feedPage(["a"]), hangUp, feedPage(["b"]), feedPage([], true));

    for await (const change of connect(node.url).feed("f").changes({ idleMs: 0 })) {
      if (change.key === "a") change.defer({ error: "x".repeat(2000) });
    }

    const polls = node.requests.map(({ body }) => JSON.parse(body) as Record<string, unknown>);
    const deferral = [[], [{ receipt: "a", error: "x".repeat(1000) }], undefined];
    assert.deepEqual(
      polls.map(({ ack, defer, reject }) => [ack, defer, reject]),
      [[[], undefined, undefined], deferral, deferral, [["b"], undefined, undefined]],
    );
  });

  it("follows all pages when it retries dead letters", async (test) => {
    const node = await mock(
      test,
      (response) => response.end('{"retried":2,"gone":1,"next":{"base64":"/w=="}}'),
      (response) => response.end('{"retried":3,"gone":0}'),
    );

    assert.equal(await connect(node.url).feed("f").retry(), 5);
    assert.deepEqual(
      node.requests.map(({ body }) => body),
      ["{}", '{"after":{"base64":"/w=="}}'],
    );
  });

  it("repeats a put with the same request id and context", async (test) => {
    const node = await mock(test, found, hangUp, refusal("timeout", true, true), written);
    await connect(node.url).bucket("b").set("k", 2);

    const bodies = node.requests.slice(1).map(({ body }) => body);
    assert.match(bodies[0] ?? "", /"vclock":"AA==","request_id":"[0-9a-f]{32}"/);
    assert.deepEqual(bodies, Array(3).fill(bodies[0]));
  });

  it("runs an update again after a definite conflict, but not after an unknown outcome", async (test) => {
    const node = await mock(test, found, conflict, found, hangUp, conflict, found, written);
    const change = test.mock.fn(() => 2);

    await assert.rejects(connect(node.url).bucket("b").update("k", change), OutcomeUnknownError);
    assert.equal(change.mock.callCount(), 2);
  });

  it("reports an unknown outcome when the attempts of a write run out, but not of a read", async (test) => {
    const node = await mock(test, hangUp, refusal("unavailable", false, true), hangUp);
    const bucket = connect(node.url, { attempts: 2 }).bucket("b");

    await assert.rejects(bucket.set("k", 1, { context: "AA==" }), OutcomeUnknownError);
    await assert.rejects(bucket.get("k"), { code: "connection_lost", retryable: true, outcomeUnknown: false });
    assert.equal(node.requests.length, 4);
  });

  it("repeats a delete with the context of its first read", async (test) => {
    const node = await mock(test, found, hangUp, refusal("not_found", false, false));
    await connect(node.url).bucket("b").delete("k");

    assert.deepEqual(
      node.requests.map(({ context }) => context),
      [undefined, "AA==", "AA=="],
    );
  });

  it("repeats an increment only if it had no effect", async (test) => {
    const badGateway: Reply = (response) => response.writeHead(502).end();
    const node = await mock(
      test,
      refusal("new_code", false, true),
      noContent,
      hangUp,
      refusal("timeout", true, true),
      badGateway,
    );
    const counter = connect(node.url).counter("b", "k");

    await counter.increment();
    for (let round = 0; round < 3; round += 1) await assert.rejects(counter.increment(), OutcomeUnknownError);
    assert.equal(node.requests.length, 5);
  });

  it("sends only the unfinished items of a batch again", async (test) => {
    const denied = { status: 403, error: "no", code: "refused", outcome_unknown: false, retryable: false };
    const node = await mock(test, results({ status: 404 }, { ask_again: true }, denied), found);
    const read = await connect(node.url).bucket("b").getMany(["a", "b", "c"]);

    assert.deepEqual(
      read.map((result) => (result.ok ? result.entry?.value : result.error.code)),
      [undefined, 1, "refused"],
    );
    assert.equal(node.requests[1]?.body, '{"keys":["b"]}');
  });

  it("leaves a silent node, and then avoids it", async (test) => {
    const frozen = await mock(test, silence);
    const healthy = await mock(test, found);
    const bucket = connect([frozen.url, healthy.url], { timeoutMs: 2000 }).bucket("b");

    for (let round = 0; round < 6; round += 1) assert.equal((await bucket.get("k"))?.value, 1);
    assert.equal(frozen.requests.filter(({ url }) => url !== "/ping").length, 1);
  });

  it("ends a call at its deadline, or when it is aborted", async (test) => {
    const controller = new AbortController();
    const node = await mock(
      test,
      () => {
        controller.abort();
      },
      silence,
    );
    const client = connect(node.url);
    const { signal } = controller;

    await assert.rejects(client.counter("b", "k").increment(1, { signal }), OutcomeUnknownError);
    await assert.rejects(client.counter("b", "k").increment(1, { signal }), { code: "aborted", outcomeUnknown: false });
    await assert.rejects(client.bucket("b").get("k", { timeoutMs: 50 }), { code: "timeout" });
  });

  it("never returns a part of a job's result", async (test) => {
    const node = await mock(test, truncated);
    await assert.rejects(connect(node.url, { attempts: 2 }).mapReduce({ inputs: "b", query: [] }), {
      code: "connection_lost",
    });
  });

  it("sends through the caller's fetch", async (test) => {
    const node = await mock(test, found);
    const ownFetch = test.mock.fn<Fetch>(fetch);

    await connect(node.url, { fetch: ownFetch }).bucket("b").get("k");
    assert.equal(ownFetch.mock.callCount(), 1);
  });
});

describe("numbered attempts", () => {
  const attemptsOf = ({ requests }: MockNode): unknown[] => requests.map(({ attempt }) => attempt);
  const idsOf = ({ requests }: MockNode): unknown[] =>
    requests.map(({ id, body }) => id ?? /"request_id":"(\w+)"/.exec(body)?.[1]);

  const writes: Record<string, (bucket: Bucket) => Promise<unknown>> = {
    put: (bucket) => bucket.set("k", 1, { context: "AA==" }),
    delete: (bucket) => bucket.delete("k", { context: "AA==" }),
    "delete in a batch": (bucket) => bucket.delete("k".repeat(2000), { context: "AA==" }),
    touch: (bucket) => bucket.touch("k", 60),
  };
  for (const [name, write] of Object.entries(writes)) {
    it(`counts the attempts of a ${name} under one id`, async (test) => {
      const node = await mock(test, hangUp, refusal("timeout", true, true), written);
      const bucket = connect(node.url).bucket("b");
      await write(bucket);
      await write(bucket);

      const [first, second, third, ofNextCall] = idsOf(node);
      assert.deepEqual(attemptsOf(node), ["1", "2", "3", "1"]);
      assert.match(String(first), /^[0-9a-f]{32}$/);
      assert.deepEqual([second, third], [first, first]);
      assert.notEqual(ofNextCall, first);
    });
  }

  it("continues the id and numbers of a merged request in each call", async (test) => {
    const node = await mock(test, hangUp, written);
    const bucket = connect(node.url).bucket("b");
    await Promise.all([bucket.touch("a", 60), bucket.touch("b", 60)]);

    assert.deepEqual(attemptsOf(node), ["1", "2", "2"]);
    assert.equal(new Set(idsOf(node)).size, 1);
  });

  it("ends a merged put at its own deadline, while the others wait on", async (test) => {
    let answerMerged: (() => void) | undefined;
    let nowMs = performance.now();
    test.mock.method(performance, "now", () => nowMs);
    const node = await mock(test, (response, body) => {
      nowMs += 200;
      answerMerged = () => {
        results({ status: 204 }, { status: 204 })(response, body);
      };
    });
    const bucket = connect(node.url).bucket("b");

    const hurried = bucket.set("a", 1, { context: "AA==", timeoutMs: 100 });
    const patient = bucket.set("b", 1, { context: "AA==" });
    await assert.rejects(hurried, OutcomeUnknownError);
    answerMerged?.();
    await patient;
    assert.equal(node.requests.length, 1);
  });

  it("resets the connection of an abandoned request", async (test) => {
    const controller = new AbortController();
    let closed: Promise<unknown> = Promise.resolve();
    const node = await mock(test, (response) => {
      closed = once(response.socket as Socket, "end").catch((error: unknown) => error);
      controller.abort();
    });

    await assert.rejects(connect(node.url).bucket("b").touch("k", 60, { signal: controller.signal }));
    assert.equal(((await closed) as NodeJS.ErrnoException).code, "ECONNRESET");
  });
});

describe("retries of transactions", () => {
  const failed = [{ index: 0, type: "default", bucket: "b", key: "k", reason: "modified" }];
  const cancelled: Reply = (response) =>
    response.writeHead(412, { "x-rondel-error": "conflict" }).end(JSON.stringify({ error: "items[0] failed", failed }));
  const denied = refusal("permission_denied", false, false);
  const repeated: Reply = (response) => response.end(JSON.stringify({ repeated: true, results: [] }));

  /** Runs a function that reads and writes a key, and returns how often it has run. */
  function readAndPut({ url }: MockNode): Promise<number> {
    const client = connect(url, { attempts: 1 });
    let runs = 0;
    return client.transact(async (transaction) => {
      await transaction.get(client.bucket("b"), "k");
      transaction.put(client.bucket("b"), "k", 1);
      return ++runs;
    });
  }

  it("resends a lost commit unchanged", async (test) => {
    const node = await mock(test, found, hangUp, hangUp, repeated);
    assert.equal(await readAndPut(node), 1);

    const [, first, ...later] = node.requests.map(({ body, idempotencyKey }) => ({ body, idempotencyKey }));
    assert.ok(first?.idempotencyKey);
    assert.deepEqual(later, [first, first]);
  });

  it("replaces the key of an unavailable record, unless an attempt may commit", async (test) => {
    const unavailable = refusal("no majority of the replicas of the transaction's record", false, true);
    const node = await mock(test, found, unavailable, hangUp, unavailable, repeated);
    assert.equal(await readAndPut(node), 1);

    const [, first, second, ...later] = node.requests.map(({ idempotencyKey }) => idempotencyKey);
    assert.notEqual(first, second);
    assert.deepEqual(later, [second, second]);
  });

  it("runs the function again once its lost commit cannot succeed", async (test) => {
    assert.equal(await readAndPut(await mock(test, found, hangUp, cancelled, denied, found, written)), 2);
  });

  it("keeps a turn's ticket until the turn ends", async (test) => {
    const turns = [false, true].map(
      (granted): Reply =>
        (response) =>
          response.end(JSON.stringify({ ticket: "t", granted })),
    );
    for (const [last, read] of Object.entries({ put: found, end_turn: denied })) {
      const node = await mock(test, found, cancelled, ...turns, read, written);
      await Promise.allSettled([readAndPut(node)]);

      const bodies = node.requests.map(({ body }) => JSON.parse(body) as { items: [{ op: string }]; ticket?: string });
      const sent = bodies.slice(2).map(({ items, ticket = "-" }) => `${items[0].op} ${ticket}`);
      assert.deepEqual(sent, ["turn -", "turn t", "get -", `${last} t`]);
    }
  });

  it("does not resend a lost add", async (test) => {
    const node = await mock(test, hangUp);
    await assert.rejects(connect(node.url).bucket("b").add("k"), OutcomeUnknownError);
    assert.equal(node.requests.length, 1);
  });

  it("resends a lost add that has an idempotency key", async (test) => {
    const node = await mock(test, hangUp, results({ sum: "7" }), repeated);
    const bucket = connect(node.url).bucket("b");

    assert.equal(await bucket.add("k", 1, { idempotencyKey: "order-1" }), 7);
    assert.equal(await bucket.add("k", 1, { idempotencyKey: "order-1" }), null);
    assert.deepEqual(
      node.requests.map(({ idempotencyKey }) => idempotencyKey),
      Array(3).fill("order-1"),
    );
  });

  it("leaves connections for other keys while commits wait", async (test) => {
    const node = await mock(test, (response, body) => {
      if (body.includes("cold")) repeated(response, body);
    });
    const client = connect(node.url, { maxConnections: 1 });
    const abort = new AbortController();
    const commit = (key: string): Promise<unknown> =>
      client.commit([{ op: "add", bucket: client.bucket("b"), key }], { signal: abort.signal });

    const waiting = Promise.allSettled(Array.from({ length: 80 }, () => commit("hot")));
    await commit("cold");
    abort.abort();
    await waiting;
    assert.ok(node.requests.length <= 9);
  });

  it("reports a lost commit that may still succeed as unknown", async (test) => {
    for (const later of [cancelled, denied]) {
      const node = await mock(test, results({ status: 404 }), hangUp, later);
      const error = await readAndPut(node).catch((thrown: unknown) => thrown);
      assert.ok(error instanceof OutcomeUnknownError);
      assert.equal(error.idempotencyKey, node.requests[1]?.idempotencyKey);
    }
  });

  it("names a node without transactions as the cause", async (test) => {
    const node = await mock(test, (response) => response.writeHead(404).end());
    await assert.rejects(readAndPut(node), { code: "unsupported", message: /no transactions: upgrade/ });
  });
});
