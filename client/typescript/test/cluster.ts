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
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { connect } from "rondel";

const PORTS_PER_CLUSTER = 30;
const [firstPort = 20_000, lastPort = 32_000] = process.env.RONDEL_TEST_PORTS?.split("-").map(Number) ?? [];
const [runtime = process.execPath, ...runtimeFlags] = process.env.RONDEL_TEST_RUNTIME?.split(" ") ?? [];

export const binary = process.env.RONDEL ?? "../../target/debug/rondel";
export const manualPath = process.env.RONDEL_MANUAL ?? "../../docs/using/typescript.md";
export const incrementCount = Number(process.env.RONDEL_TEST_INCREMENTS ?? 500);

// A developer's own settings must not lead a test to another cluster.
for (const name of Object.keys(process.env)) {
  if (name.startsWith("RONDEL_")) Reflect.deleteProperty(process.env, name);
}

export const directory = mkdtempSync(join(tmpdir(), "rondel-typescript-"));
process.env.XDG_CONFIG_HOME = directory;

export const urls = await startCluster(directory, 3, after);
export const client = connect(urls);

/** Runs the `rondel` command against the cluster, and returns its output. */
export function rondel(...args: string[]): Promise<string> {
  return run(binary, args);
}

/** Runs a program in the cluster's directory, and returns its output. */
export async function run(program: string, args: string[], input = "", cwd = directory): Promise<string> {
  const running = promisify(execFile)(program, args, { cwd });
  if (input !== "") running.child.stdin?.write(input);
  running.child.stdin?.end();
  return (await running).stdout;
}

/** Runs a JavaScript program in a cluster's directory, where `connect()` finds rondel-dev/cluster.json. */
export function runProgram(path: string, cwd = directory): Promise<string> {
  return run(runtime, [...runtimeFlags, fileURLToPath(new URL(path, import.meta.url))], "", cwd);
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

/** Starts a cluster with the usual bucket types, and returns its URLs. Its end removes `cwd`. */
export async function startCluster(
  cwd: string,
  size: number,
  atEnd: (stop: () => Promise<void>) => void,
): Promise<string[]> {
  const args = ["dev", "--nodes", String(size), "--base-port", String(await freeBasePort()), "--format", "json"];
  const supervisor = spawn(binary, args, { cwd, stdio: ["ignore", "pipe", "inherit"] });
  const exit = once(supervisor, "exit");
  process.on("exit", () => supervisor.kill());
  atEnd(async () => {
    supervisor.kill();
    await exit;
    rmSync(cwd, { recursive: true });
  });

  for await (const line of createInterface(supervisor.stdout)) {
    const { nodes } = JSON.parse(line) as { nodes?: { http: string }[] };
    if (!nodes) continue;

    await createBucketTypes(cwd);
    return nodes.map((node) => `http://${node.http}`);
  }
  throw new Error("rondel dev ended before its nodes were ready");
}

async function createBucketTypes(cwd: string): Promise<void> {
  const consistent = ["locks", "strong"].map((name) => [name, "consistent=true"]);
  const crdts = ["counter", "set", "gset", "hll", "map"].map((kind) => [`${kind}s`, `datatype=${kind}`]);

  for (const type of [...consistent, ...crdts])
    await run(binary, ["bucket-type", "create", ...type, "--activate"], "", cwd);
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
