/** This client's driver for `cargo xtask histories`. xtask/netns/histories/drivers.py describes its protocol. */

import { createInterface } from "node:readline";
import { connect, newestWins, RondelError } from "rondel";

interface Command {
  id: number;
  route: string;
  store: string;
  key: string;
  operation: "get" | "put" | "delete" | "touch" | "add";
  argument: number;
}

const routes = JSON.parse(process.argv[2] ?? "") as Record<string, string[]>;
const clients = new Map(
  Object.entries(routes).map(([route, addresses]) => {
    const urls = addresses.map((address) => `http://${address}`);
    return [route, connect(urls, { discover: route === "direct" })];
  }),
);

async function call({ route, store, key, operation, argument }: Command): Promise<unknown> {
  const bucket = clients.get(route)?.bucket("histories", { type: store, resolver: newestWins });
  if (!bucket) throw new TypeError(`there is no route ${route}`);

  switch (operation) {
    case "get": {
      const entry = await bucket.get(key);
      return entry && { value: entry.value, expires_at: entry.expiresAt && entry.expiresAt.getTime() / 1000 };
    }
    case "put":
      await bucket.set(key, argument);
      return null;
    case "delete":
      await bucket.delete(key);
      return null;
    case "touch":
      return bucket.touch(key, argument);
    case "add":
      return bucket.add(key, argument, { idempotencyKey: `${key}-${argument}` });
  }
}

async function answer(command: Command): Promise<object> {
  try {
    return { id: command.id, result: await call(command) };
  } catch (error) {
    if (!(error instanceof RondelError)) throw error;
    return { id: command.id, error: String(error) };
  }
}

console.log("ready");
for await (const line of createInterface({ input: process.stdin })) {
  void answer(JSON.parse(line) as Command).then((result) => {
    console.log(JSON.stringify(result));
  });
}
