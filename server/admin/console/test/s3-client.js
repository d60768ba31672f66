// Sends signed S3 and DynamoDB requests as the user `dev` of `rondel dev --s3`, so that the tests need no AWS CLI.

import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { setTimeout } from "node:timers/promises";
import { shell } from "./cluster.js";

/** On a busy machine a node may answer 503. */
const ATTEMPTS_MAX = 30;

const variables = "$AWS_ENDPOINT_URL $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY $AWS_REGION";
const [endpoint = "", keyId, secret, region = ""] = (await shell(`. rondel-dev/s3.env; echo ${variables}`))
  .trim()
  .split(" ");

/**
 * Sends a request with AWS Signature Version 4, and expects success.
 * @param {string} method
 * @param {string} path the bucket and key, not encoded
 * @param {{ body?: string, query?: string, target?: string }} [options] `query` is in canonical form, and a
 *   `target` passes the request on to DynamoDB's API
 */
export async function s3(method, path, { body = "", query = "", target } = {}) {
  const encodeByte = (/** @type {number} */ byte) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  const encodedPath = `/${path.replace(/[^\w.~/-]/gu, character => [...Buffer.from(character)].map(encodeByte).join(""))}`;
  const time = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  const headers = {
    ...(target && { "content-type": "application/x-amz-json-1.0" }),
    host: new URL(endpoint).host,
    "x-amz-content-sha256": sha256(body),
    "x-amz-date": time,
    ...(target && { "x-amz-target": target }),
  };

  const names = Object.keys(headers).join(";");
  const headerLines = Object.entries(headers).map(([name, value]) => `${name}:${value}`);
  const request = [method, encodedPath, query, ...headerLines, "", names, sha256(body)].join("\n");
  const scope = [time.slice(0, 8), region, target ? "dynamodb" : "s3", "aws4_request"];
  const signed = ["AWS4-HMAC-SHA256", time, scope.join("/"), sha256(request)].join("\n");

  let signature = Buffer.from(`AWS4${secret}`);
  for (const part of [...scope, signed]) signature = Buffer.from(createHmac("sha256", signature).update(part).digest());

  const authorization = `AWS4-HMAC-SHA256 Credential=${keyId}/${scope.join("/")}, SignedHeaders=${names}, Signature=${signature.toString("hex")}`;
  const send = () =>
    fetch(`${endpoint}${encodedPath}${query && "?"}${query}`, {
      method,
      body,
      headers: { ...headers, authorization },
    });
  let response = await send();
  for (let attempt = 1; response.status === 503 && attempt < ATTEMPTS_MAX; attempt += 1)
    response = await setTimeout(1000).then(send);
  assert.ok(response.ok, await response.text());
}

/**
 * @param {string} operation
 * @param {object} request
 */
export function dynamodb(operation, request) {
  return s3("POST", "", { body: JSON.stringify(request), target: `DynamoDB_20120810.${operation}` });
}

/** @param {string} text */
function sha256(text) {
  return createHash("sha256").update(text).digest("hex");
}
