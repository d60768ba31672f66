// The admin API's responses, as far as the console reads them. The Rust types in `src/api` are the reference.
// An optional field may be absent from an older node's response. Only the type checker reads this file.

type Level = "good" | "warn" | "bad";
type Child = Node | string | false | null | undefined | Child[];
type Attributes = Record<string, string | number | boolean | null | undefined>;
type Query = Record<string, string | number | string[] | null | undefined>;

/** A bucket's name or a key. `base64` has the exact bytes if they are not UTF-8, and `text` is then only for display. */
type Name = { text: string; base64?: string };
type ListedName = { text: string; base64: string };
/** An integer beyond 2^53 arrives as a string of its digits. */
type Json = string | number | boolean | null | Json[] | { [name: string]: Json };

interface Routes {
  "v1/status": Status;
  "v1/history": { nodes: Record<string, NodeHistory> };
  "v1/cluster": { members: { name: string; status: string; capacity: number }[]; staged: Record<string, Json>[] };
  "v1/ring": { partitions: Slot[][] };
  "v1/transfers": { running: Transfer[]; silent: string[]; n_val_changes?: NValChanges };
  "v1/staleness": Staleness;
  "v1/top": Top;
  "v1/log/slow": { requests: SlowRequest[]; missing: string[] };
  "v1/data/types": { types: { name: string; kind: string }[] };
  "v1/data/buckets": { buckets: ListedName[]; next: string | null };
  "v1/data/range": { results: RangeResult[]; count: number; next: string | null };
  "v1/object": StoredObject;
  "v1/data/s3/buckets": { enabled: boolean; buckets: { name: string; created_ms: number }[] };
  "v1/data/s3/objects": { folders: string[]; objects: (S3Content & { key: string })[]; next: string | null };
  "v1/data/s3/versions": { versions: S3Version[]; next: string | null; lost: number };
  "v1/data/s3/settings": { settings: S3Settings | null; backlogs: S3Backlog[] };
  "v1/data/dynamodb/tables": { enabled: boolean; tables: { name: string; created_ms: number }[] };
  "v1/data/dynamodb/table": TableDefinition;
  "v1/data/dynamodb/items": { items: TableItem[]; next: string | null };
  "v1/data/dynamodb/item": { item: TableItem | null };
  "v1/search": { indexes: SearchIndex[]; missing?: string[] };
  "v1/search/query": SearchResults;
  "v1/jobs": { jobs: Job[]; missing?: string[] };
  "v1/hooks": { hooks: Hook[]; failing_buckets?: [string, string][]; missing?: string[] };
  "v1/hooks/failures": { failures: { node: string; hook: string; key: string; message: string }[] };
  "v1/feeds": { feeds: Feed[] };
  "v1/security": Security;
  "v1/security/roles": { roles: Record<string, Role>; without_source?: string[] };
  "v1/security/keys": { keys: { id: string; user: string; created_s: number }[] };
  "v1/quotas": { quotas: Quota[] };
  "v1/usage": { buckets: (Totals & { type: string; bucket: string })[] };
  "v1/backups": { last: ({ finished_ms: number } & Record<string, Json>) | null };
  "v1/links": { links: Link[]; not_carried?: string[] };
}

interface Status {
  node: NodeStatus;
  others?: NodeStatus[];
  cluster: { name?: string | null; epoch?: number | null; partitions: number; replicas: number };
  members: Member[];
  findings?: Finding[];
  capabilities?: Capability[];
  replication?: Replication;
}
interface Replication {
  healthy_min: number;
  degraded_partitions: number;
  causes: { text: string }[];
}
interface Capability {
  name: string;
  state: string;
  reason?: string | null;
}
interface Finding {
  severity: string;
  what: string;
  why: string;
  remedy: string;
  rule: string;
  node?: string | null;
}
interface NetworkPath {
  address: string;
  state: string;
  relay?: string;
  rtt_us: number | null;
  sent_packets: number;
  lost_packets: number;
  error?: string;
}

interface NodeStatus {
  name: string;
  release: string;
  serving: boolean;
  reason?: string | null;
  store: { state: string; file_bytes: number };
  hints?: Hints[];
  connections?: {
    member: string;
    connected: boolean;
    rtt_us?: number | null;
    sent_bytes: number;
    received_bytes: number;
    cluster?: NetworkPath;
    bulk?: NetworkPath;
  }[];
  vitals?: Vitals | null;
}
interface Hints {
  member: string;
  hints: number;
  per_s?: number;
}
interface Member {
  name: string;
  address: string;
  zone: string;
  state: string;
  slots: number;
  down_ms?: number | null;
  slow?: boolean;
  behind?: boolean;
  reluctant?: boolean;
  lacking_ppm?: number;
  votes?: boolean;
  trouble?: string | null;
}
interface Vitals {
  running_s: number;
  reads?: Rate | null;
  writes?: Rate | null;
  apis?: Record<string, Rate>;
  processors: number;
  processors_busy: number;
  memory_bytes: number;
  machine_memory_bytes: number;
  disk_bytes: number;
  disk_free_bytes: number;
}
/** A null percentile of a rate above zero is beyond the longest latency that a node measures. */
interface Rate {
  per_s: number;
  failed: number;
  p50_us?: number | null;
  p99_us?: number | null;
  p999_us?: number | null;
}
interface NodeHistory {
  until_ms: number;
  every_ms: number;
  series: Record<string, (number | null)[]>;
}

interface Slot {
  owner: string;
  next?: string | null;
  phase?: string | null;
}
interface Transfer {
  partition: number;
  slot: number;
  from?: string | null;
  to: string;
  bytes: number;
  done: number;
}
interface NValChanges {
  count: number;
  changes: { subject: string; from: number; to: number }[];
  waits_for: string;
}
interface Staleness {
  n: number;
  window_s: number;
  samples: number;
  hinted_share: number;
  missing?: string[];
  quorums?: Quorum[];
}
interface Quorum {
  r: number;
  w: number;
  dw: number;
  write_p50_us: number;
  visibility_p999_us: number;
  stale: StaleAfter[];
  curve: StaleAfter[];
}
interface StaleAfter {
  after_us: number;
  probability: number;
}
interface Traffic {
  reads_per_s: number;
  writes_per_s: number;
  bytes_per_s: number;
}
interface SlowRequest extends Record<"node" | "api" | "operation" | "outcome" | "cause", string> {
  time_ms: number;
  elapsed_ms: number;
  queue_ms: number;
  error: string | null;
  cause_node: string | null;
  key: string | null;
  traceparent: string | null;
  replicas: SlowReplica[];
}
interface SlowReplica extends Record<"elapsed_ms" | "queue_ms" | "disk_ms" | "network_ms", number | null> {
  node: string;
  error: string | null;
}
interface Top {
  total: Traffic;
  keys: TopKey[];
  partitions: (Traffic & { partition: number; owners: string[] })[];
  missing?: string[];
}
interface TopKey extends Traffic {
  service: string;
  type?: string | null;
  bucket?: string | null;
  key: string;
  key_base64: string;
  truncated?: boolean;
  partition: number;
}

interface StoredObject {
  partition: number | null;
  kind?: string;
  value?: Json;
  siblings: Sibling[];
  copies: Replica[];
}
interface RangeResult {
  key: ListedName;
  term: ListedName | null;
  siblings: Sibling[];
}
interface Sibling {
  value: string;
  bytes: number;
  is_whole: boolean;
  deleted: boolean;
  content_type: string | null;
  last_modified_ms: number;
  expires_at_ms: number | null;
  metadata: [string, string][];
  indexes: [string, string][];
}
interface Replica {
  node: string;
  is_owner: boolean;
  state: string;
  bytes?: number | null;
}
interface TableDefinition {
  keys: KeyAttribute[];
  indexes?: { name: string; keys: KeyAttribute[]; is_global: boolean; is_backfilling: boolean }[];
  ttl_attribute?: string | null;
  has_stream?: boolean;
}
interface KeyAttribute {
  name: string;
  type: "S" | "N" | "B";
}
type TableItem = Record<string, AttributeValue>;
interface AttributeValue extends Partial<Record<"S" | "N" | "B", string> & Record<"SS" | "NS" | "BS", string[]>> {
  BOOL?: boolean;
  L?: AttributeValue[];
  M?: TableItem;
}
interface S3Content {
  bytes: number;
  modified_ms: number;
  etag: string | null;
}
interface S3Version extends S3Content {
  id: string;
  is_latest: boolean;
  is_delete_marker: boolean;
  is_encrypted?: boolean;
  is_replica?: boolean;
  has_legal_hold?: boolean;
  retention?: { mode: string; until_ms: number } | null;
}
interface S3Settings {
  encrypts: boolean;
  has_object_lock: boolean;
  default_retention: { mode: string; period: number; unit: string } | null;
  notifications: { target: string; events: string[]; prefix: string; suffix: string }[];
  replication: {
    target: string;
    bucket: string;
    rules: { prefix: string; tags: [string, string][]; delete_markers: boolean }[];
  } | null;
}
interface S3Backlog {
  target: string;
  is_replication: boolean;
  keys: number;
  lag_s: number;
  is_failing: boolean;
  last_error: string | null;
}

interface SearchIndex {
  name: string;
  schema: string;
  attached: { type?: string; bucket?: string | null }[];
  nodes: {
    node: string;
    documents: number;
    bytes: number;
    unverified_cells: number;
    queued: number;
    lag_ms: number;
    error?: string;
  }[];
}
interface SearchResults {
  found: number;
  exact: boolean;
  partial?: boolean;
  stale?: boolean;
  warnings?: string[];
  documents: SearchDocument[];
  facets?: Facets | null;
}
interface SearchDocument {
  type: string;
  bucket: string;
  key: string;
  score: number;
  fields: Record<string, Json>;
  highlights?: Record<string, string[][]>;
}
interface Facets {
  fields: { field: string; counts: [string, number][]; missing: number }[];
  ranges: RangeFacet[];
  queries: [string, number][];
  stats: ({ field: string } & Record<string, Json>)[];
}
interface RangeFacet {
  field: string;
  counts: [string, number][];
  start: string | number;
  end: string | number;
  before: number;
  after: number;
}

interface Job {
  id: string;
  node: string;
  user?: string | null;
  bucket: string;
  waiting: boolean;
  phases_done: number;
  phases: number;
  keys: number;
  elapsed_ms: number;
}
interface Hook {
  bucket_type: string;
  bucket?: string | null;
  property: string;
  name: string;
}
interface Security {
  security: string;
  node: string;
  would_refuse?: { from?: string | null; user?: string | null; permission: string; on: string; last_ms: number }[];
}
interface Role {
  is_group?: boolean;
  has_password?: boolean;
  groups?: string[];
  grants?: Record<string, string[]>;
  sources?: Record<string, string>;
}
interface Totals {
  objects: number;
  bytes: number;
}
interface Quota {
  user?: string | null;
  type?: string | null;
  bucket?: string | null;
  used?: Totals | null;
  bytes?: number | null;
  objects?: number | null;
  requests?: number | null;
  bandwidth?: number | null;
}
/** A byte string: text, or Base64 if it is not UTF-8. */
type JsonBytes = string | { base64: string };
interface Feed {
  name: string;
  type: string;
  bucket: JsonBytes;
  prefix: JsonBytes;
  retention_s: number;
  owner?: string;
  webhook?: string;
  hook?: string;
  state: string;
  pending: number;
  oldest_s: number;
  last_error?: string;
}
interface Link {
  name: string;
  cluster?: string | null;
  direction: string;
  state: string;
  only?: string[];
  lag_ms?: number | null;
  limit_bytes_per_s?: number | null;
  copied_bytes: number;
  kept_deletes?: number;
  errors?: Record<string, string>;
  remarks?: string[];
}
