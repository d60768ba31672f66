/** A cart API on Express 5. Run it beside `rondel dev`, or with RONDEL_URL. */

import express, { type Request } from "express";
import { connect, newestWins } from "rondel";

const carts = connect().bucket("carts", { resolver: newestWins });
const app = express().use(express.json());

app.put("/cart", async (request, response) => {
  await carts.set(customerOf(request), request.body);
  response.sendStatus(204);
});

app.get("/cart", async (request, response) => {
  const entry = await carts.get(customerOf(request));
  if (entry) response.json(entry.value);
  else response.sendStatus(404);
});

app.delete("/cart", async (request, response) => {
  await carts.delete(customerOf(request));
  response.sendStatus(204);
});

app.listen(Number(process.env.PORT ?? 8000), "127.0.0.1");

function customerOf({ query: { customer } }: Request): string {
  if (typeof customer === "string") return customer;
  throw Object.assign(new Error("name one customer"), { status: 400 });
}
