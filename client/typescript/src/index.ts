/** The client for Rondel, a distributed key-value store. Start with {@link connect}. */

export type { AddOptions } from "./add.js";
export type {
  Bucket,
  BucketOptions,
  ContextOptions,
  Entry,
  KeyResult,
  Quorum,
  Quorums,
  Version,
  WriteOptions,
  WriteResult,
} from "./bucket.js";
export type { ByteString } from "./bytes.js";
export type { Change, FeedOptions } from "./change.js";
export { connect, type Client, type MapReduceJob } from "./client.js";
export { dateCodec, type Codec } from "./codec.js";
export type { ConnectOptions } from "./config.js";
export type { Content, ContentOptions, Term } from "./content.js";
export type {
  Counter,
  DataTypeOptions,
  GrowOnlySet,
  HyperLogLog,
  MapChange,
  MapValue,
  ObservedRemoveMap,
  ObservedRemoveSet,
  SetChange,
  Snapshot,
} from "./data-types.js";
export type { CallOptions } from "./deadline.js";
export type { DeferOptions, RejectOptions } from "./delivery.js";
export {
  ConflictError,
  FeedExpiredError,
  OutcomeUnknownError,
  RondelError,
  TransactionCancelledError,
  type FailedCondition,
} from "./errors.js";
export type { FeedReadOptions, Page } from "./feed-reader.js";
export type { FailingKey, Feed, FeedDefinition, FeedStatus, FeedUpdate } from "./feed.js";
export { parseJson, stringifyJson } from "./json.js";
export type { IndexMatch, KeysOptions, PageOptions, QueryOptions, TermRange } from "./listing.js";
export type { Lock, LockOptions } from "./lock.js";
export type { BucketKeys, Entries, Transaction, TransactionPutOptions, TransactOptions } from "./optimistic.js";
export type { BucketRange, RangeEntry, RangeOptions, RangePage, RangePageOptions } from "./range.js";
export {
  quote,
  type FacetCount,
  type FieldStats,
  type Hit,
  type MatchOptions,
  type SearchIndex,
  type SearchOptions,
  type SearchResult,
} from "./search.js";
export { DELETED, newestWins, SiblingsError, type Resolver, type Sibling } from "./siblings.js";
export type { Fetch, FetchInit, FetchResponse } from "./tls-fetch.js";
export type { AnyBucket, CommitOptions, Committed, Condition, TransactionItem } from "./transaction.js";
export type { Logger } from "./health.js";
