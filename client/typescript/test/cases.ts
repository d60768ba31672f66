/** Runs the table of client/cases, which the Python client runs too. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { connect, newestWins, RondelError, type Bucket, type Counter, type Entry } from "rondel";
import { client, collect, manualPath } from "./cluster.js";
import { mock, results } from "./mock-node.js";

interface Step {
  call: string;
  args?: unknown[];
  options?: object;
  returns?: unknown;
  raises?: string;
  message?: string;
}

interface Case {
  name: string;
  bucket?: { type?: string; resolver?: "newest_wins" };
  siblings?: { modified_at_us?: number }[];
  steps: Step[];
}

function typeScriptName(name: string): string {
  return name === "ttl" ? "ttlSeconds" : name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
}

function invoke(target: object, method: string, args: unknown[]): unknown {
  const member: unknown = Reflect.get(target, typeScriptName(method));
  assert.ok(typeof member === "function", `there is no call ${method}`);
  return Reflect.apply(member, target, args);
}

async function perform(bucket: Bucket, { call, args = [], options: given }: Step): Promise<unknown> {
  const options =
    given && Object.fromEntries(Object.entries(given).map(([name, value]) => [typeScriptName(name), value as unknown]));
  const all = options ? [...args, options] : args;

  if (["counter", "crdt_set", "gset", "hll", "map"].includes(call)) {
    return (invoke(client, call, [bucket.name, ...all]) as Counter).get();
  }

  switch (call) {
    case "get":
      return ((await invoke(bucket, call, all)) as Entry<unknown> | null)?.value ?? null;
    case "expiry":
      return (await bucket.get(args[0] as string))?.expiresAt?.getTime() ?? null;
    case "get_many":
    case "set_many":
    case "delete_many":
      return (await (invoke(bucket, call, all) as ReturnType<Bucket["getMany"]>)).map((result) => {
        if (!result.ok) throw result.error;
        return result.entry?.value ?? null;
      });
    case "keys":
      return collect(invoke(bucket, call, all) as AsyncIterable<unknown>);
    case "range":
      return (await collect(bucket.range(options))).map(({ key, value, term }) =>
        options?.index ? [key, value, term] : [key, value],
      );
    case "range_count":
      return bucket.range(options).count();
    case "range_pages": {
      const pages = [];
      let cursor: string | undefined;
      do {
        const page = await bucket.range(options).keys({ limit: args[0] as number, cursor });
        cursor = page.cursor;
        if (page.items.length > 0 || cursor) pages.push([...page]);
      } while (cursor);
      return pages;
    }
    default:
      return invoke(bucket, call, all);
  }
}

async function check(bucket: Bucket, step: Step): Promise<void> {
  if (!step.raises) {
    const returns = await perform(bucket, step);
    if ("returns" in step) assert.deepEqual({ ...step, returns }, step);
    return;
  }

  const isExpected = (error: Error): boolean =>
    error.message.includes(step.message ?? "") &&
    (step.raises === "argument"
      ? error instanceof TypeError || error instanceof RangeError
      : error instanceof RondelError && error.code === step.raises);
  await assert.rejects(perform(bucket, step), isExpected, JSON.stringify(step));
}

function batchResult(siblings: NonNullable<Case["siblings"]>): object {
  const times = siblings.flatMap((sibling) => sibling.modified_at_us ?? []);
  const values = siblings.map((sibling) => ({ ...sibling, modified_at_us: undefined }));
  return { status: 300, vclock: "AA==", values, modified_at_us: times.length > 0 ? times : undefined };
}

describe("cases for both clients", () => {
  const folder = join(manualPath, "../../../client/cases");
  const files = readdirSync(folder).filter((file) => file.endsWith(".json"));
  const cases = files.flatMap((file) => JSON.parse(readFileSync(join(folder, file), "utf8")) as Case[]);
  assert.ok(cases.length > 0);

  for (const { name, bucket: options, siblings, steps } of cases) {
    it(name, async (test) => {
      const source = siblings ? connect((await mock(test, results(batchResult(siblings)))).url) : client;
      const bucket = source.bucket(name, { ...options, resolver: options?.resolver && newestWins });

      for (const step of steps) await check(bucket, step);
    });
  }
});
