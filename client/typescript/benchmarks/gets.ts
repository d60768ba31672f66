/**
 * Prints the client's CPU time per get, and gets a second, for this client and for ioredis.
 *
 * Usage: npm run benchmark -- RONDEL_URL REDIS_URL. It writes 1,000 keys to both servers.
 * The clients take turns, and each figure is the median of the rounds, after those that warm up.
 */

import assert from "node:assert/strict";
import { loadavg } from "node:os";
import { Redis } from "ioredis";
import { connect } from "rondel";

const VALUE = { text: "x".repeat(89) };
const KEYS = Array.from({ length: 1000 }, (_, index) => `bench-${index}`);
const WARM_UP_ROUNDS = 3;
const ROUNDS = 5;

type Get = (key: string) => Promise<typeof VALUE | undefined>;
type Sample = Record<"cpuUs" | "perSecond", number>;

async function measure(get: Get, atOnce: number): Promise<Sample> {
  const count = atOnce === 1 ? 6000 : 30_000;
  let started = 0;
  const work = async (): Promise<void> => {
    while (started < count) assert.equal((await get(KEYS[started++ % KEYS.length] as string))?.text, VALUE.text);
  };

  const startCpu = process.cpuUsage();
  const startMs = performance.now();
  await Promise.all(Array.from({ length: atOnce }, work));

  const { user, system } = process.cpuUsage(startCpu);
  return { cpuUs: (user + system) / count, perSecond: (1000 * count) / (performance.now() - startMs) };
}

function summary(samples: Sample[]): string {
  const median = (name: keyof Sample): number =>
    samples
      .slice(WARM_UP_ROUNDS)
      .map((sample) => sample[name])
      .sort((a, b) => a - b)[Math.floor(ROUNDS / 2)] as number;
  return `${median("cpuUs").toFixed(1)} µs, ${median("perSecond").toFixed(0)}/s`;
}

const [rondelUrl, redisUrl] = process.argv.slice(2);
assert.ok(rondelUrl && redisUrl, "pass the URLs of a Rondel node and of a Redis server");

const bucket = connect(rondelUrl).bucket<typeof VALUE>("bench");
const redis = new Redis(redisUrl);
await bucket.setMany(KEYS.map((key) => [key, VALUE]));
await redis.mset(KEYS.flatMap((key) => [key, JSON.stringify(VALUE)]));

const ourGet: Get = async (key) => (await bucket.get(key))?.value;
const theirGet: Get = async (key) => JSON.parse((await redis.get(key)) ?? "") as typeof VALUE;

for (const atOnce of [1, 30]) {
  const ours = [];
  const theirs = [];
  for (let round = 0; round < WARM_UP_ROUNDS + ROUNDS; round += 1) {
    ours.push(await measure(ourGet, atOnce));
    theirs.push(await measure(theirGet, atOnce));
  }
  console.log(`${atOnce} at once: Rondel ${summary(ours)}; ioredis ${summary(theirs)}`);
}

console.log(`Node.js ${process.version}, load average ${String(loadavg()[0])}`);
redis.disconnect();
