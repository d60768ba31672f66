import assert from "node:assert/strict";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { inspect } from "node:util";
import { connect } from "rondel";
import { directory, rondel, urls, withVariables } from "./cluster.js";

// `connect` sends nothing, so the invented URLs are never contacted.
describe("connect", () => {
  it("prefers its argument to RONDEL_URL, and that to the default", () => {
    withVariables({ RONDEL_URL: "http://a.invalid:1, https://b.invalid/db/," }, () => {
      assert.deepEqual(connect().urls, ["http://a.invalid:1", "https://b.invalid/db"]);
      assert.deepEqual(connect("http://c.invalid").urls, ["http://c.invalid"]);
    });
    assert.deepEqual(connect({ timeoutMs: 1 }).urls, ["http://127.0.0.1:8098"]);
  });

  it("prefers a named profile to the local cluster, and that to the default profile", async (test) => {
    const file = join(directory, "rondel/profiles.toml");
    const cwd = process.cwd();
    const url = urls[1] ?? "";
    test.after(() => {
      process.chdir(cwd);
      rmSync(file);
    });
    await rondel("profile", "set", "prod", url);
    await rondel("profile", "use", "prod");
    assert.deepEqual(connect().urls, [url]);

    process.chdir(directory);
    assert.deepEqual(connect().urls, urls);
    assert.deepEqual(connect({ profile: "prod" }).urls, [url]);
    assert.deepEqual(withVariables({ RONDEL_PROFILE: "prod" }, connect).urls, [url]);
    assert.throws(() => withVariables({ RONDEL_PROFILE: "prd" }, connect), /no profile "prd"/);

    writeFileSync(file, 'password = "rosebud');
    assert.throws(
      () => connect({ profile: "prod" }),
      (error) => /line 1/.test(String(error)) && !inspect(error).includes("rosebud"),
    );
  });

  it("asks for RONDEL_URL if only other listeners are named", () => {
    for (const name of ["RONDEL_HOSTS", "RONDEL_ADMIN"]) {
      assert.throws(() => withVariables({ [name]: "a.invalid:1" }, connect), /set RONDEL_URL/);
    }
  });

  it("refuses a password over plain HTTP, and never shows it", () => {
    const login = { user: "ann", password: "rosebud" };
    const isDiscreet = (error: unknown): boolean => !inspect(error).includes("rosebud");

    assert.throws(() => connect("http://a.invalid", login), /plain HTTP/);
    assert.throws(() => connect("https://ann:rosebud@a.invalid"), isDiscreet);
    assert.doesNotMatch(inspect(connect("https://a.invalid", login), { depth: 9, showHidden: true }), /rosebud|Basic/);
  });

  it("recognizes a node's other listeners as a mistake", async () => {
    const clusterFile = readFileSync(join(directory, "rondel-dev/cluster.json"), "utf8");
    const { nodes } = JSON.parse(clusterFile) as { nodes: { admin: string; pb: string }[] };
    const mistaken = connect(nodes.map(({ admin }) => `http://${admin}`));

    await assert.rejects(mistaken.bucket("b").set("k", 1), /not the address of the HTTP API/);
    await assert.rejects(mistaken.counter("b", "k").get(), /not the address of the HTTP API/);
    await assert.rejects(
      connect(nodes.map(({ pb }) => `http://${pb}`))
        .bucket("b")
        .get("k"),
      /speaks Protocol Buffers/,
    );
  });

  it("names an invalid setting", () => {
    assert.throws(() => connect("localhost:8098"), /http:\/\/HOST:PORT/);
    assert.throws(() => connect([]), /empty/);
    assert.throws(() => connect({ ca: "ca.pem" }), /not PEM/);
    assert.throws(() => connect({ certificate: "ann.pem" }), /not PEM/);
    assert.throws(() => connect({ timeoutMs: NaN }), /timeoutMs/);
    assert.throws(() => withVariables({ RONDEL_CA: "absent.pem" }, connect), /absent.pem \(RONDEL_CA\)/);
  });
});
