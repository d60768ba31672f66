/** A scripted HTTP server in place of a node. */

import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";

export type Reply = (response: ServerResponse, body: string) => void;

export interface MockNode {
  url: string;
  requests: { url: string; body: string; context: unknown; idempotencyKey: unknown; id: unknown; attempt: unknown }[];
  /** The answer to `GET /members`, which is not among the `requests`. */
  members?: object;
}

export const results =
  (...items: object[]): Reply =>
  (response) =>
    response.end(JSON.stringify({ results: items }));
export const found = results({
  status: 200,
  vclock: "AA==",
  token: 1,
  values: [{ value: "1", content_type: "application/json" }],
});
export const written = results({ status: 204 });
export const conflict = results({
  status: 412,
  error: "failed",
  code: "conflict",
  outcome_unknown: false,
  retryable: false,
});
export const noContent: Reply = (response) => response.writeHead(204).end();
export const hangUp: Reply = (response) => response.destroy();
export const truncated: Reply = (response) => response.write("[1,", () => response.destroy());
export const silence: Reply = () => undefined;

export function refusal(code: string, outcomeUnknown: boolean, retryable: boolean): Reply {
  const headers = {
    "x-rondel-error": code,
    "x-rondel-outcome-unknown": String(outcomeUnknown),
    "x-rondel-retryable": String(retryable),
  };
  return (response) => response.writeHead(503, headers).end(code);
}

/** Starts a server that gives these replies in order, and then repeats the last. */
export async function mock(test: TestContext, ...replies: Reply[]): Promise<MockNode> {
  const requests: MockNode["requests"] = [];
  const node: MockNode = { url: "", requests };
  const server = createServer((request, response) => {
    if (request.url === "/members") {
      response.end(JSON.stringify(node.members));
      return;
    }

    void text(request).then((body) => {
      const { "x-riak-vclock": context, "idempotency-key": idempotencyKey } = request.headers;
      const url = request.url ?? "";
      const id = request.headers[url.includes("/batch/") ? "x-rondel-batch-id" : "x-rondel-request-id"];
      requests.push({ url, body, context, idempotencyKey, id, attempt: request.headers["x-rondel-attempt"] });
      (replies[requests.length - 1] ?? replies.at(-1))?.(response, body);
    });
  });
  test.after(() => {
    server.close().closeAllConnections();
  });

  await once(server.listen(0, "127.0.0.1"), "listening");
  node.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return node;
}
