import { connect, quote } from "rondel";

const client = connect();
const carts = client.bucket("carts");
await carts.set("ann", { items: ["tea"] });
await carts.update("ann", (cart) => ({ items: [...cart.items, "milk"] }));
console.log((await carts.get("ann")).value); // { items: [ 'tea', 'milk' ] }

const users = client.bucket("users");
await users.set("ann", { id: 2n ** 63n - 1n }, { indexes: { born_int: 1984 }, metadata: { source: "signup" }, ttlSeconds: 3600 });
await users.setMany([["bo", { id: 2 }], ["cy", { id: 3 }]]);

const results = await users.getMany(["ann", "nobody"]);
console.log(results.map((result) => (result.ok ? result.entry?.value.id : result.error))); // [ 9223372036854775807n, undefined ]

for await (const key of users.keys({ prefix: "b" })) console.log(key); // bo
for await (const match of users.query("born_int", { from: 1980, to: 1989 })) console.log(match); // { key: 'ann', term: 1984 }
await users.delete("cy");

const photos = client.bucket("photos", {
  resolver: (siblings) => [...new Set(siblings.flatMap((sibling) => sibling.value ?? []))],
});
await Promise.all(["sea", "ship"].map((label) => photos.update("17", (labels) => [...labels, label], { default: [] })));
console.log((await photos.get("17")).value.sort()); // [ 'sea', 'ship' ]

const names = client.bucket("names", { type: "strong" });
await names.compareAndSet("ada", null, "user 17"); // only if absent
const entry = await names.get("ada");
await names.compareAndSet("ada", entry, "user 18");
await names.compareAndDelete("ada", entry).catch((error) => console.log(error.name)); // ConflictError

await client.withLock("nightly-report", async ({ token, signal }) => {
  await carts.get("ann", { signal });
  console.log(typeof token); // bigint
}, { ttlSeconds: 10, waitMs: 60_000 });

await client.counter("pages", "home").increment(5);
console.log(await client.counter("pages", "home").get()); // 5

const tags = client.set("tags", "ann");
await tags.add(["new", "vip"]);
await tags.remove(["new"]);
console.log((await tags.get()).value); // [ 'vip' ]

const profile = client.map("profiles", "ann");
await profile.update({ name_register: "Ann", visits_counter: 1, home_map: { tags_set: { add: ["garden"] } } });
await profile.update({ home_map: null }); // removes the field
console.log((await profile.get()).value); // { name_register: 'Ann', visits_counter: 1 }

const books = client.bucket("books");
await books.set("emma", { author: "Jane Austen", year: 1815 });
const library = client.searchIndex("library");
await library.create();
await library.attach(books);

const found = await library.search(`author:${quote("jane austen")}`, { facets: ["author"], highlight: true });
console.log(found.count, found.hits[0].key, found.facets.author); // 1 emma [ [ 'Jane Austen', 1 ] ]
for await (const hit of library.searchAll("year:<1900")) console.log(hit.fields.year); // 1815

const years = { map: { source: "(book) => [JSON.parse(book.values[0].data).year]" } };
console.log(await client.mapReduce({ inputs: "books", query: [years] })); // [ 1815 ]

const orders = client.bucket("orders");
const feed = client.feed("shipping");
await feed.create(orders); // unless it exists
await orders.set("17", { item: "tea" });

for await (const change of feed.changes({ idleMs: 0 })) {
  console.log(change.key, change.deleted, change.value); // 17 false { item: 'tea' }
}
