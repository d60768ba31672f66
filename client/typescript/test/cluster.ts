/** The three-node `rondel dev` cluster that the suites share. */

import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { promisify } from "node:util";
import { connect } from "rondel";

const PORTS_PER_CLUSTER = 30;
const [firstPort = 20_000, lastPort = 32_000] = process.env.RONDEL_TEST_PORTS?.split("-").map(Number) ?? [];

export const binary = process.env.RONDEL ?? "../../target/debug/rondel";
export const manualPath = process.env.RONDEL_MANUAL ?? "../../docs/using/typescript.md";
export const incrementCount = Number(process.env.RONDEL_TEST_INCREMENTS ?? 500);

// A developer's own settings must not lead a test to another cluster.
for (const name of Object.keys(process.env)) {
  if (name.startsWith("RONDEL_")) Reflect.deleteProperty(process.env, name);
}

export const directory = mkdtempSync(join(tmpdir(), "rondel-typescript-"));
export const urls = await startCluster();
export const client = connect(urls);

await rondel("bucket-type", "create", "locks", "consistent=true", "--activate");
await rondel("bucket-type", "create", "strong", "consistent=true", "--activate");
for (const kind of ["counter", "set", "gset", "hll", "map"]) {
  await rondel("bucket-type", "create", `${kind}s`, `datatype=${kind}`, "--activate");
}

/** Runs the `rondel` command against the cluster, and returns its output. */
export function rondel(...args: string[]): Promise<string> {
  return run(binary, args);
}

/** Runs a program in the cluster's directory, and returns its output. */
export async function run(program: string, args: string[], input = ""): Promise<string> {
  const running = promisify(execFile)(program, args, { cwd: directory });
  if (input !== "") running.child.stdin?.write(input);
  running.child.stdin?.end();
  return (await running).stdout;
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const collected = [];
  for await (const item of items) collected.push(item);
  return collected;
}

/** Runs `body` with these environment variables. */
export function withVariables<R>(variables: Record<string, string>, body: () => R): R {
  Object.assign(process.env, variables);
  try {
    return body();
  } finally {
    for (const name of Object.keys(variables)) Reflect.deleteProperty(process.env, name);
  }
}

async function startCluster(): Promise<string[]> {
  const args = ["dev", "--base-port", String(await freeBasePort()), "--format", "json"];
  const supervisor = spawn(binary, args, { cwd: directory, stdio: ["ignore", "pipe", "inherit"] });
  const exit = once(supervisor, "exit");
  process.on("exit", () => supervisor.kill());
  after(async () => {
    supervisor.kill();
    await exit;
    rmSync(directory, { recursive: true });
  });

  for await (const line of createInterface(supervisor.stdout)) {
    const { nodes } = JSON.parse(line) as { nodes?: { http: string }[] };
    if (nodes) return nodes.map((node) => `http://${node.http}`);
  }
  throw new Error("rondel dev ended before its nodes were ready");
}

async function freeBasePort(): Promise<number> {
  for (;;) {
    const base = randomInt(firstPort, lastPort - PORTS_PER_CLUSTER);
    const checks = Array.from({ length: PORTS_PER_CLUSTER }, (_, offset) => canListen(base + offset));
    if ((await Promise.all(checks)).every(Boolean)) return base;
  }
}

async function canListen(port: number): Promise<boolean> {
  const server = createServer().listen(port, "127.0.0.1");
  try {
    await once(server, "listening");
  } catch {
    return false;
  }

  await once(server.close(), "close");
  return true;
}
