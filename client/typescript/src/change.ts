/** A change from a feed. It decodes its value on access, so a bad value fails no other change. */

import { resolveObject, type BucketOptions, type Entry } from "./bucket.js";
import { fromWire, type ByteString, type WireBytes } from "./bytes.js";
import { decodeContent, type Content } from "./content.js";
import { decodeDataType } from "./data-types.js";
import type { WireObject } from "./objects.js";
import type { Sibling } from "./siblings.js";

/** How a feed decodes objects. */
export type FeedOptions<T> = Pick<BucketOptions<T>, "resolver" | "raw">;

export interface WireChange extends WireObject {
  type: string;
  bucket: WireBytes;
  key: WireBytes;
  version: string;
  receipt: string;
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
  readonly #wire: WireChange;
  readonly #options: FeedOptions<T>;
  #entry: Entry<T> | null = null;

  /** @internal */
  constructor(wire: WireChange, options: FeedOptions<T>) {
    this.type = wire.type;
    this.bucket = fromWire(wire.bucket);
    this.key = fromWire(wire.key);
    this.version = wire.version;
    this.deleted = wire.status === 404;
    this.#wire = wire;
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
        ? { ...(decodeContent(sibling, true, this.key) as Content<Uint8Array>), deleted: false }
        : { deleted: true },
    );
  }
}
