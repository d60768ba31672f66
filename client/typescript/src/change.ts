/** A change from a feed. It decodes its value on access, so a bad value fails no other change. */

import { resolveObject, type BucketOptions, type Entry } from "./bucket.js";
import { fromWire, type ByteString, type WireBytes } from "./bytes.js";
import { decodeContent } from "./content.js";
import { decodeDataType } from "./data-types.js";
import type { DeferOptions, Delivery, RejectOptions } from "./delivery.js";
import type { WireObject } from "./objects.js";
import type { Sibling } from "./siblings.js";

/** How a feed decodes objects. */
export type FeedOptions<T> = Pick<BucketOptions<T>, "resolver" | "codec" | "raw">;

export interface WireChange extends WireObject {
  type: string;
  bucket: WireBytes;
  key: WireBytes;
  version: string;
  receipt: string;
  attempts?: number;
  /** The value of a CRDT. */
  value?: unknown;
}

/** The state of a key that has changed. */
export class Change<T = unknown> {
  readonly type: string;
  readonly bucket: ByteString;
  readonly key: ByteString;
  /** Identifies this state of the key, for deduplication. Versions have no order. */
  readonly version: string;
  readonly deleted: boolean;
  /** The failed attempts at this version before this delivery. */
  readonly attempts: number;
  readonly #wire: WireChange;
  readonly #delivery: Delivery;
  readonly #options: FeedOptions<T>;
  #entry: Entry<T> | null = null;

  /** @internal */
  constructor(wire: WireChange, delivery: Delivery, options: FeedOptions<T>) {
    this.type = wire.type;
    this.bucket = fromWire(wire.bucket);
    this.key = fromWire(wire.key);
    this.version = wire.version;
    this.deleted = wire.status === 404;
    this.attempts = wire.attempts ?? 0;
    this.#wire = wire;
    this.#delivery = delivery;
    this.#options = options;
  }

  /** The value of the object or CRDT, or undefined if it is deleted. Throws like `entry`. */
  get value(): T | undefined {
    return this.#wire.value === undefined ? this.entry?.value : (decodeDataType(this.#wire.value) as T);
  }

  /**
   * The object as `Bucket.get` returns it. Null for a delete or a CRDT.
   *
   * @throws SiblingsError, or a RondelError with the code `undecodable`.
   */
  get entry(): Entry<T> | null {
    return (this.#entry ??= resolveObject(this.key, this.#wire, this.#options).entry);
  }

  /** The object's one or more stored values, as bytes. Empty for a delete or a CRDT. It never throws. */
  get rawSiblings(): Sibling<Uint8Array>[] {
    return (this.#wire.values ?? []).map((sibling) =>
      "value" in sibling
        ? { ...decodeContent<Uint8Array>(sibling, true, this.key), deleted: false }
        : { deleted: true },
    );
  }

  /**
   * Counts a failed attempt instead of acknowledging the change, which comes again after a delay. The last `defer` or
   * `reject` of a change wins, and goes with the loop's next request.
   *
   * @throws TypeError once the loop has moved on from the change, or has ended.
   */
  defer(options: DeferOptions = {}): void {
    this.#delivery.defer(options);
  }

  /**
   * Moves the change to the feed's dead letters. It is queued, and throws, like `defer`. If the feed has no
   * `deadLetters`, the loop's next request fails, and acknowledges nothing.
   */
  reject(options: RejectOptions = {}): void {
    this.#delivery.reject(options);
  }
}
