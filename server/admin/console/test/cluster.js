// A cluster of three nodes, started with `rondel dev`, and the means to run commands against it.

import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { promisify } from "node:util";

/** `rondel dev` takes ten ports for each node, and leaves the last ones unused. */
const PORT_COUNT = 30;
const [firstPort = 20_000, lastPort = 32_000] = process.env.RONDEL_TEST_PORTS?.split("-").map(Number) ?? [];

export const directory = mkdtempSync(join(tmpdir(), "rondel-console-"));
mkdirSync(join(directory, "bin"));
symlinkSync(resolve(process.env.RONDEL ?? "../../../target/debug/rondel"), join(directory, "bin/rondel"));

/**
 * The environment of commands. It has none of the developer's settings, which could name another cluster.
 * @type {Record<string, string>}
 */
export const environment = { PATH: `${directory}/bin:${process.env.PATH}`, HOME: directory };

const basePort = await freeBasePort();
export const consoleUrl = `http://127.0.0.1:${basePort + 1}/`;
export const sparePort = basePort + PORT_COUNT - 1;
await startCluster();

/**
 * Runs a `rondel` command, and returns its output.
 * @param {string[]} args
 */
export function rondel(...args) {
  return run("rondel", args);
}

/**
 * Runs a command line as if it were pasted into a shell, and returns its output.
 * @param {string} line
 */
export function shell(line) {
  return run("sh", ["-c", line]);
}

/** @param {string} name */
export function killNode(name) {
  return shell(`rondel dev kill ${name}`);
}

/**
 * @param {string} program
 * @param {string[]} args
 */
async function run(program, args) {
  const running = promisify(execFile)(program, args, { cwd: directory, env: environment });
  running.child.stdin?.end();
  return (await running).stdout;
}

async function startCluster() {
  const args = ["dev", "--s3", "--dynamodb", "--base-port", String(basePort), "--format", "json"];
  const supervisor = spawn("rondel", args, { cwd: directory, env: environment, stdio: ["ignore", "pipe", "inherit"] });
  const exit = once(supervisor, "exit");
  process.on("exit", () => supervisor.kill());
  after(async () => {
    supervisor.kill();
    await exit;
    rmSync(directory, { recursive: true });
  });

  for await (const line of createInterface(supervisor.stdout)) {
    if (JSON.parse(line).nodes) return;
  }
  throw new Error("rondel dev ended before its nodes were ready");
}

async function freeBasePort() {
  for (;;) {
    const base = randomInt(firstPort, lastPort - PORT_COUNT);
    const checks = Array.from({ length: PORT_COUNT }, (_, offset) => canListen(base + offset));
    if ((await Promise.all(checks)).every(Boolean)) return base;
  }
}

/** @param {number} port */
async function canListen(port) {
  const server = createServer().listen(port, "127.0.0.1");
  try {
    await once(server, "listening");
  } catch {
    return false;
  }

  await once(server.close(), "close");
  return true;
}
