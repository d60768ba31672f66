import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { connect } from "rondel";
import { binary, client, directory, rondel, run, runProgram, urls, withVariables } from "./cluster.js";

const PASSWORD = "röse:bud";

describe("security", () => {
  const secureUrls = urls.map((url) => url.replace("http:", "https:"));
  const file = (name: string, content: string): string => {
    writeFileSync(join(directory, name), content);
    return join(directory, name);
  };
  let ca = "";

  before(async () => {
    await run(binary, ["security", "add-user", "ann", "--password-stdin"], PASSWORD);
    await rondel(
      "security",
      "grant",
      "riak_kv.get,riak_kv.put,riak_kv.delete",
      "on",
      "default",
      "private",
      "to",
      "ann",
    );
    await rondel("security", "grant", "riak_kv.get,riak_kv.put,riak_kv.delete", "on", "locks", "to", "ann");
    await rondel("security", "enable", "--closed", "--anyway");
    ca = await rondel("security", "ca");
  });

  it("authenticates with a password from the environment", async () => {
    const variables = {
      RONDEL_URL: secureUrls.join(),
      RONDEL_USER: "ann",
      RONDEL_PASSWORD_FILE: file("password", `${PASSWORD}\r\n`),
      RONDEL_CA: file("ca.pem", ca),
    };
    const secure = withVariables(variables, connect);

    await secure.bucket("private").set("é", "😀");
    assert.equal((await secure.bucket("private").get("é"))?.value, "😀");
    await assert.rejects(secure.bucket("other").get("k"), { code: "permission_denied" });
  });

  it("authenticates with a profile", async () => {
    const profile = { url: urls, user: "ann", password: PASSWORD, ca: file("ca.pem", ca) };
    const lines = Object.entries(profile).map(([name, value]) => `${name} = ${JSON.stringify(value)}`);
    mkdirSync(join(directory, "rondel"), { recursive: true });
    file("rondel/profiles.toml", ["[profiles.prod]", ...lines].join("\n"));

    assert.equal(await connect({ profile: "prod" }).bucket("private").get("absent"), null);
  });

  it("authenticates with a client certificate", async () => {
    const certificate = file("ann.pem", await rondel("security", "certificate", "ann"));
    const bucket = withVariables({ RONDEL_CERTIFICATE: certificate }, () => connect(secureUrls, { ca })).bucket(
      "private",
    );

    await bucket.set("k", 1);
    await bucket.delete("k");
    assert.equal(await bucket.get("k"), null);
  });

  it("authenticates a program with a client certificate from the environment", async () => {
    const variables = {
      RONDEL_URL: secureUrls.join(),
      RONDEL_CA: file("ca.pem", ca),
      RONDEL_CERTIFICATE: file("ann.pem", await rondel("security", "certificate", "ann")),
    };

    assert.equal(await withVariables(variables, () => runProgram("secure-program.js")), "secret\n");
  });

  it("takes a lock without the permission to read properties", async () => {
    const secure = connect(secureUrls, { user: "ann", password: PASSWORD, ca });
    const records = secure.bucket("locks", { type: "locks" });
    await assert.rejects(records.properties(), { code: "permission_denied" });

    assert.ok(await secure.withLock("modest", () => records.get("modest")));
    assert.equal(await records.get("modest"), null);
  });

  it("reports an unverified server as a definite failure", async () => {
    const distrustful = connect(secureUrls, { user: "ann", password: PASSWORD, attempts: 1 });
    await assert.rejects(distrustful.counter("b", "k").increment(), { code: "tls", outcomeUnknown: false });
    await assert.rejects(
      distrustful.withLock("job", () => 1),
      { code: "tls" },
    );
  });

  it("refuses guests and wrong passwords", async () => {
    const mistaken = connect(secureUrls, { user: "ann", password: "wrong", ca });
    const code = "unauthenticated";

    await assert.rejects(client.bucket("private").get("k"), { code, message: /RONDEL_PASSWORD/ });
    await assert.rejects(mistaken.bucket("private").get("k"), { code, message: /is wrong/ });
  });
});
