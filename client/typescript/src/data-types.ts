/**
 * CRDTs: counters, sets, grow-only sets, HyperLogLogs and maps.
 *
 * An update is repeated only if it certainly had no effect. A removal carries a causal context, so it affects only
 * what was read.
 */

import { bucketPath, fromWire, pathSegment, toWire, type ByteString, type WireBytes } from "./bytes.js";
import type { ContextOptions, Quorums } from "./bucket.js";
import type { CallOptions, Deadline } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { hasCode, RondelError } from "./errors.js";
import { stringifyJson } from "./json.js";
import type { Access } from "./key-order.js";
import { checkArgument, checkOptions, CONTEXT_OPTIONS, QUORUMS } from "./options.js";
import type { Transport } from "./transport.js";

export interface DataTypeOptions {
  /** The bucket type. Default: `counters`, `sets`, `gsets`, `hlls` or `maps`. */
  type?: string;
  quorums?: Quorums;
}

/** A CRDT's value, with the context for removals. A missing key has an empty value and no context. */
export interface Snapshot<V> {
  value: V;
  context: string | undefined;
}

export interface SetChange {
  add?: readonly ByteString[];
  remove?: readonly ByteString[];
}

/** The fields of a map. Each name ends in the field's type. */
export interface MapValue {
  [field: `${string}_counter`]: number | bigint;
  [field: `${string}_register`]: ByteString;
  [field: `${string}_flag`]: boolean;
  [field: `${string}_set`]: ByteString[];
  [field: `${string}_map`]: MapValue;
}

/** Changes by field: a counter's increment, a register's or flag's value, or a nested change. `null` removes a field. */
export interface MapChange {
  [field: `${string}_counter`]: number | bigint | null;
  [field: `${string}_register`]: ByteString | null;
  [field: `${string}_flag`]: boolean | null;
  [field: `${string}_set`]: SetChange | null;
  [field: `${string}_map`]: MapChange | null;
}

type Kind = "counter" | "set" | "gset" | "hll" | "map";

/** Builds an operation in the server's JSON, with or without its removals. Undefined means that nothing changes. */
type OperationBuilder = (withRemovals: boolean) => object | undefined;

const FIELD_TYPE = /_(counter|register|flag|set|map)(?:_base64)?$/;

/** The key of a CRDT. */
export abstract class DataType {
  readonly #transport: Transport;
  readonly #kind: Kind;
  readonly #bucketPath: string;
  readonly #keySegment: string;
  readonly #quorums: Quorums;

  /** @internal */
  constructor(transport: Transport, kind: Kind, bucket: ByteString, key: ByteString, options: DataTypeOptions) {
    checkOptions(options, ["type", "quorums"]);
    checkOptions(options.quorums ?? {}, QUORUMS);
    if (options.type === "default") throw new TypeError(`a ${kind} needs a bucket type with datatype=${kind}`);

    this.#transport = transport;
    this.#kind = kind;
    this.#bucketPath = bucketPath(options.type ?? `${kind}s`, bucket);
    this.#keySegment = pathSegment(key, "a key");
    this.#quorums = options.quorums ?? {};
  }

  /** Deletes the whole value. */
  async delete(options: CallOptions = {}): Promise<void> {
    const deadline = this.#transport.checkedDeadline(options);
    try {
      await this.#inOrder("write", deadline, () =>
        this.#transport.request("non-idempotent", this.#request("DELETE", "keys"), deadline),
      );
    } catch (error) {
      if (!hasCode(error, "not_found")) throw error;
    }
  }

  /** @internal */
  protected fetch(options: CallOptions): Promise<Partial<Snapshot<unknown>>> {
    const deadline = this.#transport.checkedDeadline(options);
    return this.#inOrder("read", deadline, () => this.#fetch(deadline));
  }

  /** @internal */
  protected async apply(build: OperationBuilder, options: ContextOptions): Promise<void> {
    checkOptions(options, CONTEXT_OPTIONS);

    const deadline = this.#transport.deadline(options);
    const whole = build(true);
    const additions = build(false);
    const text = stringifyJson([whole]);
    const hasRemovals = text !== stringifyJson([additions]);

    // The assignments of a register don't commute.
    await this.#inOrder(hasRemovals || text.includes('"assign":') ? "write" : "add", deadline, async () => {
      const context = options.context ?? (hasRemovals ? (await this.#fetch(deadline)).context : undefined);

      // A missing key has no context and nothing to remove, and the server would refuse the removals.
      const operation = context === undefined ? additions : whole;
      if (!operation) return;

      const request = { ...this.#request("POST", "datatypes"), body: stringifyJson({ ...operation, context }) };
      await this.#transport.request("non-idempotent", request, deadline);
    });
  }

  /** @internal */
  protected async applyAndFetch(operation: object, options: CallOptions): Promise<unknown> {
    const query = { ...this.#quorums, returnbody: true };
    const request = { ...this.#request("POST", "datatypes"), query, body: stringifyJson(operation) };

    const deadline = this.#transport.checkedDeadline(options);
    const { json } = await this.#inOrder("add", deadline, () =>
      this.#transport.request("non-idempotent", request, deadline),
    );
    return (json as Snapshot<unknown>).value;
  }

  #inOrder<R>(access: Access, deadline: Deadline, call: () => Promise<R>): Promise<R> {
    return this.#transport.keyOrder.run([`${this.#bucketPath}/${this.#keySegment}`], access, deadline, call);
  }

  async #fetch(deadline: Deadline): Promise<Partial<Snapshot<unknown>>> {
    try {
      const { json } = await this.#transport.request("read", this.#request("GET", "datatypes"), deadline);
      const found = json as Snapshot<unknown> & { type: string };
      if (found.type === this.#kind) return found;
      throw new RondelError("wrong_data_type", `the bucket holds the data type ${found.type}, not ${this.#kind}`);
    } catch (error) {
      if (hasCode(error, "not_found")) return {};
      throw error;
    }
  }

  #request(method: HttpRequest["method"], resource: string): HttpRequest {
    return {
      method,
      path: `${this.#bucketPath}/${resource}/${this.#keySegment}`,
      query: this.#quorums,
      typeProperty: `datatype=${this.#kind}`,
    };
  }
}

/** A counter. Concurrent increments all count. */
export class Counter extends DataType {
  /** Returns the count, as a `bigint` if it is beyond ±(2⁵³ − 1). A missing key counts 0. */
  async get(options: CallOptions = {}): Promise<number | bigint> {
    return ((await this.fetch(options)).value ?? 0) as number | bigint;
  }

  /** Adds `amount`, which may be negative. */
  increment(amount: number | bigint = 1, options: CallOptions = {}): Promise<void> {
    return this.apply(() => ({ increment: checkedAmount(amount) }), options);
  }

  /** Adds `amount`, and returns the coordinator's count, which may lack concurrent increments. */
  async incrementAndGet(amount: number | bigint = 1, options: CallOptions = {}): Promise<number | bigint> {
    return (await this.applyAndFetch({ increment: checkedAmount(amount) }, options)) as number | bigint;
  }
}

/** An estimate of the number of distinct elements. */
export class HyperLogLog extends DataType {
  async get(options: CallOptions = {}): Promise<number> {
    return Number((await this.fetch(options)).value ?? 0);
  }

  add(elements: readonly ByteString[], options: CallOptions = {}): Promise<void> {
    return this.apply(() => setOperation({ add: checkedElements(elements) }, false), options);
  }
}

/** A set without removals. */
export class GrowOnlySet extends DataType {
  async get(options: CallOptions = {}): Promise<Snapshot<ByteString[]>> {
    const { value = [], context } = await this.fetch(options);
    return { value: (value as WireBytes[]).map(fromWire), context };
  }

  add(elements: readonly ByteString[], options: CallOptions = {}): Promise<void> {
    return this.apply(() => setOperation({ add: checkedElements(elements) }, false), options);
  }
}

/** A set in which an addition wins over a concurrent removal. */
export class ObservedRemoveSet extends GrowOnlySet {
  /** Removes elements. Absent ones are ignored. */
  async remove(elements: readonly ByteString[], options: ContextOptions = {}): Promise<void> {
    return this.update({ remove: checkedElements(elements) }, options);
  }

  /** Adds and removes elements atomically. */
  update(change: SetChange, options: ContextOptions = {}): Promise<void> {
    return this.apply((withRemovals) => setOperation(change, withRemovals), options);
  }
}

/** A map of counters, registers, flags, sets and maps, in which an update wins over a concurrent removal. */
export class ObservedRemoveMap extends DataType {
  async get(options: CallOptions = {}): Promise<Snapshot<MapValue>> {
    const { value = {}, context } = await this.fetch(options);
    return { value: decodeMap(value), context };
  }

  /** Applies all changes atomically. */
  update(change: MapChange, options: ContextOptions = {}): Promise<void> {
    return this.apply((withRemovals) => mapOperation(change, withRemovals), options);
  }
}

/** Decodes the value of any CRDT. */
export function decodeDataType(wire: unknown): unknown {
  if (Array.isArray(wire)) return (wire as WireBytes[]).map(fromWire);
  return typeof wire === "object" ? decodeMap(wire) : wire;
}

function checkedAmount(amount: unknown): unknown {
  if (typeof amount === "bigint" || Number.isSafeInteger(amount)) return amount;
  throw new RangeError(`an increment must be a safe integer or a bigint, not ${String(amount)}`);
}

function checkedElements(elements: readonly ByteString[]): readonly ByteString[] {
  checkArgument("the elements", elements, "an array");
  return elements;
}

function setOperation(change: SetChange, withRemovals: boolean): object | undefined {
  checkArgument("a set's change", change, "an object");

  const isList = ([name, list]: [string, unknown]): boolean =>
    ["add", "remove"].includes(name) && (list === undefined || Array.isArray(list));
  if (!Object.entries(change).every(isList)) throw new TypeError("a set's change has the arrays `add` and `remove`");

  const added = change.add?.length ? change.add.map(toWire) : undefined;
  const removed = withRemovals && change.remove?.length ? change.remove.map(toWire) : undefined;
  return (added ?? removed) && { add_all: added, remove_all: removed };
}

function mapOperation(change: MapChange, withRemovals: boolean): object | undefined {
  checkArgument("a map's change", change, "an object");

  const updates: [string, unknown][] = [];
  const removals: string[] = [];
  for (const [field, fieldChange] of Object.entries(change) as [string, unknown][]) {
    if (fieldChange === null) {
      if (withRemovals) removals.push(field);
    } else if (fieldChange !== undefined) {
      const operation = fieldOperation(field, fieldChange, withRemovals);
      if (operation !== undefined) updates.push([field, operation]);
    }
  }

  if (updates.length + removals.length === 0) return undefined;
  return {
    update: updates.length > 0 ? Object.fromEntries(updates) : undefined,
    remove: removals.length > 0 ? removals : undefined,
  };
}

function fieldOperation(field: string, change: unknown, withRemovals: boolean): unknown {
  switch (FIELD_TYPE.exec(field)?.[1]) {
    case "counter":
      return checkedAmount(change);
    case "register":
      return { assign: toWire(change as ByteString) };
    case "flag":
      if (typeof change !== "boolean") throw new TypeError(`the flag "${field}" takes true or false`);
      if (change) return "enable";
      return withRemovals ? "disable" : undefined;
    case "set":
      return setOperation(change as SetChange, withRemovals);
    case "map":
      return mapOperation(change as MapChange, withRemovals);
    default:
      throw new TypeError(`the field "${field}" must end in _counter, _register, _flag, _set or _map`);
  }
}

function decodeMap(wire: unknown): MapValue {
  const fields = Object.entries(wire as Record<string, unknown>);
  return Object.fromEntries(fields.map(([field, value]) => [field, decodeField(field, value)])) as MapValue;
}

function decodeField(field: string, wire: unknown): unknown {
  switch (FIELD_TYPE.exec(field)?.[1]) {
    case "register":
      return fromWire(wire as WireBytes);
    case "set":
      return (wire as WireBytes[]).map(fromWire);
    case "map":
      return decodeMap(wire);
    default:
      return wire;
  }
}
