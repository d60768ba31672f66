// Fills the cluster with something for every page, and then enforces security.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { directory, environment, rondel, shell } from "./cluster.js";
import { dynamodb, s3 } from "./s3-client.js";

/** Wherever this is parsed as HTML, the page gets an element that the console never creates. */
export const MARKUP = `<img src=x onerror="alert(1)"><b>it's`;
export const BIG_ID = "1234567890123456789";
export const MANY_KEYS = Array.from({ length: 230 }, (_, index) => `key-${String(index).padStart(3, "0")}`);
/** Keys of the bucket `awkward`, each with the text that the console shows for it. */
export const AWKWARD_KEYS = new Map([
  ["--help", Buffer.from("--help")],
  [`it's "$(echo x)" & ?#%+`, Buffer.from(`it's "$(echo x)" & ?#%+`)],
  ["line\\nbreak\\n", Buffer.from("line\nbreak\n")],
  ["gpj.\\u{202e}exe", Buffer.from("gpj.\u202eexe")],
  ["\\xff\\x00binary", Buffer.from("\xff\0binary", "latin1")],
  ["w".repeat(200), Buffer.from("w".repeat(200))],
]);
export const PASSWORD = "rosebud";

await Promise.all([storeObjects(), storeTypedValues(), storeS3Objects(), storeLockedVersions(), addUsers()]);
await Promise.all([indexPeople(), addFailingHook(), storeItems(), addSettings()]);

await shell("rondel security ca > ca.pem && rondel security enable --closed");
Object.assign(environment, { RONDEL_USER: "root", RONDEL_PASSWORD: PASSWORD, RONDEL_CA: "ca.pem" });

async function storeObjects() {
  const json = "application/json";
  const cities = ["York", "New York", `"Quoted" \\ city`];
  const people = Array.from({ length: 24 }, (_, index) => ({
    name: `Person ${index}`,
    city: cities[index % 3],
    born: 1970 + index,
  }));
  const records = [
    ...MANY_KEYS.map(key => ({ bucket: "many", key, value: "x" })),
    ...[...AWKWARD_KEYS].map(([shown, key]) => ({
      bucket: "awkward",
      key_base64: key.toString("base64"),
      value: `value of ${shown}`,
    })),
    ...people.map((value, index) => ({ bucket: "people", key: `p${index}`, value, content_type: json })),
    { bucket: "people", key: "big", value: `{"id":${BIG_ID},"name":"Bignum"}`, content_type: json },
    {
      bucket: "people",
      key: MARKUP,
      value: { name: `Mallory ${MARKUP}`, city: MARKUP, [MARKUP]: 1 },
      content_type: json,
    },
    { bucket: MARKUP, key: MARKUP, value: MARKUP, content_type: "text/html", metadata: { note: MARKUP } },
  ];
  writeFileSync(join(directory, "records.jsonl"), records.map(record => JSON.stringify(record)).join("\n"));

  await rondel("kv", "import", "records.jsonl");
  await shell("rondel kv put carts ann tea && rondel kv put carts ann milk");
}

async function storeTypedValues() {
  const types = { counters: "datatype=counter", sets: "datatype=set", maps: "datatype=map", strong: "consistent=true" };
  for (const [name, property] of Object.entries(types))
    await rondel("bucket-type", "create", name, property, "--activate");

  await rondel("dt", "counter", "add", "visits", "home", BIG_ID);
  await rondel("dt", "set", "add", "tags", "ann", "tea", MARKUP);
  await rondel("dt", "map", "update", "profiles", "ann", "logins_counter=+3", `address_map.city_register=${MARKUP}`);
  await rondel("kv", "set", "--type", "strong", "names", "ada", "user 17");
}

async function storeS3Objects() {
  await s3("PUT", "photos");
  const versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
  await s3("PUT", "photos", { query: "versioning=", body: versioning });

  for (const body of ["first", "the second"]) await s3("PUT", "photos/2026/cat.jpg", { body });
  await s3("PUT", `photos/${MARKUP}/${MARKUP}`, { body: "x" });
}

/** Stores more versions of `vault/state` than fit on a page. The size of each is its number. */
async function storeLockedVersions() {
  const settings = {
    versioning: "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    encryption: `<ServerSideEncryptionConfiguration><Rule>
      <ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>
      </Rule></ServerSideEncryptionConfiguration>`,
    "object-lock": `<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>
      <Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>`,
  };
  await s3("PUT", "vault");
  for (const [name, body] of Object.entries(settings)) await s3("PUT", "vault", { query: `${name}=`, body });

  for (let bytes = 1; bytes <= 102; bytes += 1) await s3("PUT", "vault/state", { body: "x".repeat(bytes) });
  await s3("PUT", "vault/state", { query: "legal-hold=", body: "<LegalHold><Status>ON</Status></LegalHold>" });
}

/** Stores 125 items with one partition key in the table `orders`. */
async function storeItems() {
  await dynamodb("CreateTable", {
    TableName: "orders",
    BillingMode: "PAY_PER_REQUEST",
    KeySchema: [
      { AttributeName: MARKUP, KeyType: "HASH" },
      { AttributeName: "number", KeyType: "RANGE" },
    ],
    AttributeDefinitions: [
      { AttributeName: MARKUP, AttributeType: "S" },
      { AttributeName: "number", AttributeType: "N" },
    ],
  });

  const detail = { M: { [MARKUP]: { L: [{ N: BIG_ID }, { BOOL: false }, { NULL: true }, { SS: ["a"] }] } } };
  for (let number = 0; number < 125; number += 1) {
    const item = { [MARKUP]: { S: MARKUP }, number: { N: String(number) }, detail };
    await dynamodb("PutItem", { TableName: "orders", Item: item });
  }
}

/** Adds `root`, who may do everything, and `ann`, who may read the bucket `carts`. */
async function addUsers() {
  const everything = [
    "rondel.administer,rondel.operate,rondel.view,search.query,search.admin,riak_core.get_bucket,riak_core.set_bucket",
    "riak_kv.get,riak_kv.put,riak_kv.delete,riak_kv.list_keys,riak_kv.list_buckets,riak_kv.index,riak_kv.mapreduce",
  ];
  await rondel("security", "add-group", "web");
  await shell(`echo ${PASSWORD} | rondel security add-user root --password-stdin`);
  await shell(`echo ${PASSWORD} | rondel security add-user ann groups=web --password-stdin`);

  await rondel("security", "grant", everything.join(","), "on", "any", "to", "root");
  await rondel("security", "grant", "riak_kv.get", "on", "default", "carts", "to", "ann");
  await rondel("security", "grant", "riak_kv.get", "on", "default", MARKUP, "to", "web");
}

async function indexPeople() {
  await rondel("search", "create", "people");
  await rondel("search", "attach", "people", "people");
}

async function addFailingHook() {
  writeFileSync(join(directory, "hook.js"), `(object) => { throw new Error(${JSON.stringify(MARKUP)}); }`);
  await shell(`rondel bucket set hooked "precommit=$(rondel hook upload hook.js)" && ! rondel kv set hooked k v`);
}

async function addSettings() {
  await rondel("quota", "set", "--type", "default", "--bucket", MARKUP, "bytes=1MiB", "objects=50");
  await rondel("quota", "set", "--user", "ann", "requests=1000");
  await rondel("link", "offer", "west");
}
