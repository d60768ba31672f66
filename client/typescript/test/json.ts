import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { parseJson, stringifyJson } from "rondel";

const LARGE = "12345678901234567890";
const SCALARS = [
  LARGE,
  `-${LARGE}`,
  `${LARGE}.5`,
  `0.${LARGE}`,
  `${LARGE}e-3`,
  `1E+000000000000000002`,
  "-0",
  "7",
  "null",
];
const STRINGS = [
  '"__proto__"',
  '""',
  `"${LARGE}"`,
  `"\\"${LARGE}"`,
  '"\\\\"',
  `"\\u0031${LARGE}"`,
  '"😀"',
  '"\\ud800"',
];

describe("exact JSON", () => {
  it("keeps integers on both sides of the safe range", () => {
    const values = [2 ** 53 - 1, 2n ** 53n, -(2n ** 63n), 2n ** 64n - 1n, 1e20, -1e300, 0.1];
    assert.deepEqual(parseJson(stringifyJson(values)), values);
    assert.equal(stringifyJson({ id: 2n ** 63n }), '{"id":9223372036854775808}');
  });

  it("treats __proto__ as an ordinary key", () => {
    const text = `{"__proto__":{"id":${LARGE}},"nested":{"__proto__":${LARGE}}}`;
    assert.equal(Object.getPrototypeOf(parseJson(text)), Object.prototype);
    assert.equal(stringifyJson(parseJson(text)), text);
  });

  it("refuses what JSON would lose", () => {
    for (const value of [NaN, [Infinity], undefined, new Map(), { a: new Set() }, [Buffer.from("a")]]) {
      assert.throws(() => stringifyJson(value), /JSON cannot hold/);
    }
  });

  it("agrees with JSON.parse on random and damaged documents", () => {
    let state = 70;
    const random = (bound: number): number => (state = (state * 48_271) % 2_147_483_647) % bound;
    const pick = (choices: string[]): string => choices[random(choices.length)] ?? "";
    const list = (item: () => string): string => Array.from({ length: random(4) }, item).join(pick([",", " ,\n"]));
    const document = (depth: number): string => {
      const kind = random(depth === 0 ? 2 : 5);
      if (kind < 2) return pick(kind === 0 ? SCALARS : STRINGS);
      return kind === 2
        ? `[${list(() => document(depth - 1))}]`
        : `{${list(() => `${pick(STRINGS)}:${document(depth - 1)}`)}}`;
    };

    for (let round = 0; round < 10_000; round += 1) {
      const valid = document(3);
      const at = random(valid.length);
      const text =
        round % 2 ? valid : valid.slice(0, at) + pick(['"', "\\", "", ".", "e", "-", "0", ","]) + valid.slice(at + 1);

      let expected: unknown;
      try {
        expected = JSON.parse(text);
      } catch {
        assert.throws(() => parseJson(text), SyntaxError, text);
        continue;
      }
      assert.deepEqual(rounded(parseJson(text)), expected, text);
    }
  });
});

function rounded(value: unknown): unknown {
  if (typeof value === "bigint") return Number(value);
  if (Array.isArray(value)) return value.map(rounded);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, rounded(item)]));
}
