import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { inspect } from "node:util";
import { connect } from "rondel";
import { withVariables } from "./cluster.js";

// `connect` sends nothing, so these URLs are never contacted.
describe("connect", () => {
  it("prefers its argument to RONDEL_URL, and that to the default", () => {
    withVariables({ RONDEL_URL: "http://a.invalid:1, https://b.invalid/db/" }, () => {
      assert.deepEqual(connect().urls, ["http://a.invalid:1", "https://b.invalid/db"]);
      assert.deepEqual(connect("http://c.invalid").urls, ["http://c.invalid"]);
    });
    assert.deepEqual(connect({ timeoutMs: 1 }).urls, ["http://127.0.0.1:8098"]);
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

  it("names an invalid setting", () => {
    assert.throws(() => connect("localhost:8098"), /http:\/\/HOST:PORT/);
    assert.throws(() => connect([]), /empty/);
    assert.throws(() => connect({ ca: "ca.pem" }), /not PEM/);
    assert.throws(() => connect({ certificate: "ann.pem" }), /not PEM/);
    assert.throws(() => connect({ timeoutMs: NaN }), /timeoutMs/);
    assert.throws(() => withVariables({ RONDEL_CA: "absent.pem" }, connect), /absent.pem \(RONDEL_CA\)/);
  });
});
